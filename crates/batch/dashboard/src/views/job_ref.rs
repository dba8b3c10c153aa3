//! Resolves the name or UID in a request path to a sweep, as the commands do.

use std::sync::Arc;

use piecework_batch_api::history::JobRecord;
use piecework_client::untyped::Failure;
use piecework_explain::JobSnapshot;
use piecework_jobs::{
    history::HistoryClient,
    names::{self, Access, JobName},
    results::source::{JobSource, Patience},
    sweep::{Sweep, SweepRun},
};

use super::warnings::Warnings;
use crate::{ApiError, Gateway, blocking::run_on_thread};

/// One run of a sweep, with its record.
pub struct ResolvedJob {
    pub sweep: Arc<Sweep>,
    pub run: SweepRun,
    /// `None` if there is no record that the user can read. The record's `job` is unset.
    pub archive: Option<(HistoryClient, JobRecord)>,
    /// Why `archive` is missing.
    pub warnings: Warnings,
}

impl ResolvedJob {
    /// Reads the record of `run`, which is optional while its Job exists.
    pub(super) async fn open(sweep: Arc<Sweep>, run: SweepRun) -> Result<Self, Failure> {
        let mut warnings = Warnings::default();
        let mut archive = None;
        if let Some(history) = sweep.reader.history.clone() {
            match history.get(&sweep.reader.namespace, run.uid()).await {
                Ok(record) => archive = Some((history, JobRecord { job: None, ..record })),
                Err(failure) if run.exists => warnings.add_history_failure(Some(failure.into())),
                Err(failure) => return Err(failure),
            }
        }
        Ok(Self { sweep, run, archive, warnings })
    }

    /// Returns a snapshot of only the Job and its record.
    pub(super) fn to_snapshot(&self) -> JobSnapshot {
        JobSnapshot {
            job: self.run.job.clone(),
            is_archived: !self.run.exists,
            record: self.archive.as_ref().map(|(_, record)| record.clone()),
            ..JobSnapshot::default()
        }
    }

    /// Opens the source of its results. It does not wait for an outage, because a browser retries.
    pub(super) async fn open_source(&self) -> Result<JobSource, Failure> {
        let client = &self.sweep.reader.client;
        let history = self.archive.as_ref().map(|(history, _)| history);
        JobSource::open(client, history, &self.run.job, self.run.is_active(), Patience::None).await
    }

    /// Returns a text that changes whenever the items of a run that has ended can have.
    pub(super) fn format_version(&self) -> String {
        let record = self.archive.as_ref().map(|(_, record)| (&record.totals, &record.dropped));
        format!("{:?}/{record:?}", self.run.job.metadata.resource_version)
    }
}

/// Returns the newest run of the sweep that `reference` means. With `as_of`, returns the run with
/// that UID instead, and the sweep as it was then.
pub async fn resolve(
    gateway: &Gateway,
    (namespace, reference): (String, String),
    as_of: Option<String>,
) -> Result<ResolvedJob, ApiError> {
    let name = JobName::of_job(&reference);
    let key = name.is_uid().then(|| format!("{namespace}/{reference}"));
    let client = gateway.api();
    let lookup = run_on_thread(async move || {
        Ok(names::resolve(&client, &namespace, &name, Access::Read).await?)
    });
    let target = match key {
        // What a UID means never changes, and without a history only a list of all Jobs tells.
        Some(key) => gateway.caches.throttle().read_once(key, lookup).await?,
        None => lookup.await?.into(),
    };
    let client = gateway.api();
    run_on_thread(async move || {
        let (sweep, failure) = Sweep::open_available(&client, &target).await?;
        let mut sweep = sweep.advance().await?;
        if let Some(uid) = as_of.filter(|uid| uid != sweep.newest.uid()) {
            if !sweep.uids.values().any(|known| *known == uid) {
                return Err(ApiError::not_found(format!("job/{} has no run {uid}", sweep.name())));
            }
            sweep.newest = sweep.reader.get(&uid).await?;
        }
        let run = sweep.newest.clone();
        let mut job = ResolvedJob::open(sweep.into(), run).await?;
        if job.sweep.reader.history.is_none() {
            job.warnings.add_history_failure(failure.map(ApiError::from));
        }
        Ok(job)
    })
    .await
}
