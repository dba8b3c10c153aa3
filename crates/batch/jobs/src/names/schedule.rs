//! The runs of a schedule, for commands that need a Job.
//!
//! Each run is a sweep of its own (ADR 0066). The runs of a schedule share only its name.

use futures::TryStreamExt;
use k8s_openapi::api::batch::v1::Job;
use piecework_api::owner::GroupKind;
use piecework_client::{
    path::namespace_path,
    untyped::{ApiClient, Failure},
};
use piecework_reconcile::ownership;

use super::{Kind, Resolved};
use crate::{history::HistoryClient, object::requests::list_typed, suggestion::suggest};

impl Resolved {
    /// Returns the Job whose results a command reads. For a schedule, that is its last run, which is
    /// reported.
    ///
    /// # Errors
    ///
    /// Fails if the schedule has no run, or if a request fails.
    pub async fn select_run(self, client: &ApiClient) -> Result<Self, Failure> {
        if self.kind != Kind::Schedule {
            return Ok(self);
        }
        let Some(run) = find_last_run(client, &self.namespace, &self.name).await? else {
            let trigger = suggest(client, &self.namespace, &["trigger", &self.name]);
            return Err(Failure::usage(format!("{self} has no run yet; `{trigger}` starts one")));
        };
        client.report(&format!("Using {run}, the last run of {self}."));
        Ok(run)
    }

    /// Returns the Job that a command changes.
    ///
    /// # Errors
    ///
    /// Fails for a schedule, because it is unclear whether the user means one run or all.
    pub async fn require_job(self, client: &ApiClient) -> Result<Self, Failure> {
        if self.kind != Kind::Schedule {
            return Ok(self);
        }
        let run = match find_last_run(client, &self.namespace, &self.name).await? {
            Some(run) => format!("; to act on its last run, write {run}"),
            None => " that has no run yet".into(),
        };
        Err(Failure::usage(format!(
            "{} is a schedule{run}. Change it with `piecework update`, or remove it with \
             `piecework delete {self}`",
            self.name
        )))
    }
}

/// Returns the last Job that a CronJob has started, even if either is deleted.
///
/// # Errors
///
/// Fails if a request fails, because an older run could pass for the last.
pub async fn find_last_run(
    client: &ApiClient,
    namespace: &str,
    schedule: &str,
) -> Result<Option<Resolved>, Failure> {
    // Jobs are listed before records. A Job is recorded before it is removed, so this order cannot
    // miss one.
    let jobs = list_typed::<Job>(client, &namespace_path::<Job>(namespace)).await?;
    let existing = jobs.iter().filter_map(|job| {
        let owner = ownership::controller(&job.metadata)?;
        let is_run = GroupKind::CRON_JOB.matches(owner) && owner.name == schedule;
        let created = job.metadata.creation_timestamp.as_ref().filter(|_| is_run)?.0;
        Some((created, Resolved::from_object(Kind::Job, &job.metadata)))
    });
    let recorded = match HistoryClient::discover(client).await? {
        Some(history) => {
            history.list(Some(namespace), "", &format_record_selector(schedule)).try_next().await?
        }
        None => None,
    };
    let recorded =
        recorded.map(|run| (run.metadata.creation_timestamp, Resolved::from_record(&run)));
    // Only the history knows the order within a second, so it wins a tie.
    Ok(existing.chain(recorded).max_by_key(|(created, _)| *created).map(|(_, run)| run))
}

/// Returns the field selector for the records of a schedule's runs.
pub fn format_record_selector(schedule: &str) -> String {
    format!("cronJob={schedule}")
}
