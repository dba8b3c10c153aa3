//! Follows each command under faults, and reads it again at quiescence.

use piecework_client::untyped::{ApiClient, Silent, discovery::Resources};
use piecework_history::AttemptQuery;
use piecework_jobs::{
    history::HistoryClient, results::output::reader::OutputOrder, submit::created::CreatedJob,
};
use serde_json::Value;
use tokio::task::JoinHandle;

use super::{Simulation, harness_error};
use crate::{
    audit::{ObservedCommand, Violation, fail_invariant, is_command},
    random::Random,
    readers::{self, Printout, READERS},
};

/// A command that a user follows.
pub(super) struct FollowedCommand {
    job: CreatedJob,
    order: OutputOrder,
    reader: JoinHandle<Printout>,
}

impl Simulation {
    fn connect_reader(&self, has_faults: bool) -> ApiClient {
        ApiClient::new(self.cluster.network.client(READERS, has_faults).0, Silent)
    }

    /// Starts to follow a new Job, if it is a command.
    pub(super) async fn follow_command(&mut self, stored: Value) -> Result<(), Violation> {
        if !is_command(&stored) {
            return Ok(());
        }
        let client = self.connect_reader(false);
        let resources = Resources::discover(&client).await.map_err(harness_error)?;
        let mut job = CreatedJob::new(&resources, stored, None).map_err(harness_error)?;
        let reader = self.connect_reader(true);
        job.history = Some(HistoryClient::on_server(&reader));
        let order = Random::new(0, &job.uid, 0).pick(&[OutputOrder::Finished, OutputOrder::Input]);
        let reader = tokio::spawn(readers::follow(reader, job.clone(), order));
        self.commands.push(FollowedCommand { job, order, reader });
        Ok(())
    }

    /// Audits the records and the readers of all commands.
    pub(super) async fn check_commands(&mut self) -> Result<(), Violation> {
        let Some(archive) = self.cluster.archive.clone() else { return Ok(()) };
        for FollowedCommand { job, order, reader } in std::mem::take(&mut self.commands) {
            if !reader.is_finished() {
                return fail_invariant("a reader ends with its Job", job.object.name);
            }
            let page = archive.list_attempts(&job.uid, &AttemptQuery::default());
            let entries = page.map_err(harness_error)?.items.into_iter();
            let successes = entries
                .filter(|entry| entry.attempt.has_succeeded())
                .map(|entry| (entry.attempt.index.unwrap_or(0), entry.attempt.pod_uid));
            let client = self.connect_reader(false);
            let results = Box::pin(readers::read_results(&client, &job)).await;
            let command = ObservedCommand {
                uid: job.uid,
                successes: successes.collect(),
                followed: reader.await.map_err(harness_error)?,
                keeps_order: order == OutputOrder::Input,
                results: results.map_err(harness_error)?,
                may_have_duplicates: self.cluster.network.has_unconfirmed_pods(),
            };
            self.audit.check_command(&command)?;
            self.verified_results += command.successes.len();
        }
        Ok(())
    }
}
