//! A Job with its reruns, and the runs that hold its results (ADR 0066).

mod confirmation;
mod extension;
mod parts;
mod rows;
mod run;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use futures::TryStreamExt;
use k8s_openapi::api::batch::v1::Job;
use piecework_batch_api::{
    history::JobRecord,
    sweep::{Continuation, RERUN_OF_LABEL, SweepStatus, find_original_uid},
};
use piecework_client::{
    path::namespace_path,
    untyped::{ApiClient, Failure, append_query, watcher::list},
};

pub(crate) use self::extension::{Remainder, Survey};
pub use self::{
    confirmation::confirm_successes,
    extension::{ItemSelection, SweepBase, refuse_unfinished},
    parts::{ItemList, SweepPart},
    rows::{SweepJob, SweepRows},
    run::{RunReader, SweepRun, add_archived_successes, recount_successes},
};
use crate::{history::HistoryClient, names::Resolved, results::source::Patience};

/// A Job and its reruns.
pub struct Sweep {
    pub reader: RunReader,
    /// The run that describes the sweep.
    pub newest: SweepRun,
    /// The UID of each known run, by number.
    pub uids: BTreeMap<u32, String>,
}

impl Sweep {
    /// Reads the sweep of a resolved Job.
    ///
    /// # Errors
    ///
    /// Fails with a 404 if the Job is gone. Also fails if the history cannot be read, because an
    /// older result could pass for the newest.
    pub async fn open(client: &ApiClient, job: &Resolved) -> Result<Self, Failure> {
        let reader = RunReader::new(client, &job.namespace, HistoryClient::discover(client).await?);
        // It holds several Jobs, which would enlarge the future of every caller.
        Box::pin(Self::read_resolved(reader, job)).await
    }

    /// Like [`Self::open`], but falls back to the Jobs that exist, so it works with a failing
    /// archive. It then also returns the failure of the history, which may hide a later run.
    ///
    /// # Errors
    ///
    /// Fails like [`Self::open`] if the fallback does not help.
    pub async fn open_available(
        client: &ApiClient,
        job: &Resolved,
    ) -> Result<(Self, Option<Failure>), Failure> {
        match Self::open(client, job).await {
            Err(failure) if failure.code() >= 500 => {
                let reader = RunReader::new(client, &job.namespace, None);
                match Box::pin(Self::read_resolved(reader, job)).await {
                    Ok(sweep) => Ok((sweep, Some(failure))),
                    Err(_) => Err(failure),
                }
            }
            sweep => Ok((sweep?, None)),
        }
    }

    /// Reads the sweep of the Job with a UID, or of the server's last Job of exactly this name, as
    /// the Job controller would. A rerun gives the sweep as of that rerun. What a user's name means
    /// is decided in [`crate::names`].
    ///
    /// # Errors
    ///
    /// See [`Self::open`].
    pub async fn find(
        client: &ApiClient,
        namespace: &str,
        reference: &str,
    ) -> Result<Self, Failure> {
        let reader = RunReader::new(client, namespace, HistoryClient::discover(client).await?);
        Box::pin(Self::read_object(reader, reference)).await
    }

    /// Like [`Self::find`], but sees only the Jobs that exist.
    ///
    /// # Errors
    ///
    /// Fails if there is no such Job, or if a request fails.
    pub async fn find_existing(
        client: &ApiClient,
        namespace: &str,
        reference: &str,
    ) -> Result<Self, Failure> {
        Box::pin(Self::read_object(RunReader::new(client, namespace, None), reference)).await
    }

    async fn read_resolved(reader: RunReader, job: &Resolved) -> Result<Self, Failure> {
        // The API cannot select a UID, so the name saves a search.
        let named = match reader.get_existing(&job.name).await {
            Ok(run) if run.uid() == job.uid => run,
            Err(failure) if !matches!(failure.code(), 403 | 404) => return Err(failure),
            _ => reader.get(&job.uid).await?,
        };
        let is_whole = named.continuation.name == job.name && !job.is_alone;
        Self::read(reader, named, is_whole).await
    }

    async fn read_object(reader: RunReader, reference: &str) -> Result<Self, Failure> {
        let named = reader.get(reference).await?;
        let is_whole = named.continuation.number == 0;
        Self::read(reader, named, is_whole).await
    }

    async fn read(reader: RunReader, named: SweepRun, is_whole: bool) -> Result<Self, Failure> {
        let uids = list_runs(&reader, find_original_uid(&named.job)).await?;
        let mut sweep = Self { reader, newest: named, uids };
        if is_whole {
            sweep = sweep.advance().await?;
        }
        sweep.reader.history.take_if(|history| !history.covers(&sweep.newest.job));
        Ok(sweep)
    }

    /// Moves on to the last run, even if an earlier rerun was named.
    pub async fn advance(mut self) -> Result<Self, Failure> {
        if let Some((&number, uid)) = self.uids.last_key_value()
            && number > self.newest.continuation.number
        {
            self.newest = self.reader.get(uid).await?;
        }
        Ok(self)
    }

    /// Returns the runs whose Jobs are still on the server, newest first.
    pub async fn list_existing(&self) -> Result<Vec<SweepRun>, Failure> {
        let mut runs = Vec::new();
        for uid in self.uids.values().rev() {
            match self.reader.get(uid).await {
                Err(failure) if failure.is_not_found() => {}
                run => runs.extend(Some(run?).filter(|run| run.exists)),
            }
        }
        Ok(runs)
    }

    /// Returns the name of the original Job.
    pub fn name(&self) -> &str {
        &self.newest.continuation.name
    }

    /// Lists the records of all Jobs of this namespace that have had `name`, newest first.
    pub(crate) async fn list_namesakes(&self, name: &str) -> Result<Vec<JobRecord>, Failure> {
        list_records(&self.reader, &format!("metadata.name={name}")).await
    }

    /// Returns the name, total and outcome.
    pub fn status(&self) -> SweepStatus {
        SweepStatus::from_job(&self.newest.job, self.newest.outcome)
    }

    /// Opens the rows of `parts`, which come from [`Self::read_parts`].
    ///
    /// # Errors
    ///
    /// Fails if one of their Jobs cannot be read.
    pub async fn open_rows(
        &self,
        parts: &[SweepPart],
        patience: Patience,
    ) -> Result<SweepRows, Failure> {
        SweepRows::open(&self.reader.client, self.reader.history.as_ref(), parts, patience).await
    }

    /// Returns the runs whose results can count, newest first.
    pub async fn read_chain(&self) -> Result<Vec<SweepRun>, Failure> {
        let mut chain = vec![self.newest.clone()];
        let mut previous = self.newest.continuation.previous;
        // A missing run may have superseded the results of those before it.
        while let Some(uid) = previous.and_then(|number| self.uids.get(&number)) {
            let run = match self.reader.get(uid).await {
                Err(failure) if failure.is_not_found() => break,
                result => result?,
            };
            previous = run.continuation.previous.filter(|number| Some(*number) < previous);
            chain.push(run);
        }
        Ok(chain)
    }
}

async fn list_runs(
    reader: &RunReader,
    original_uid: &str,
) -> Result<BTreeMap<u32, String>, Failure> {
    let selector = format!("{RERUN_OF_LABEL}={original_uid}");
    let path =
        append_query(&namespace_path::<Job>(&reader.namespace), &[("labelSelector", &selector)]);
    // Jobs come first, because each is recorded before it is removed.
    let existing = ignore_denial(list(&reader.client, &path).await.map(|(jobs, _)| jobs))?;
    let records = list_records(reader, &format!("rerunOf={original_uid}")).await?;
    let mut uids = BTreeMap::new();
    for record in records.into_iter().rev() {
        uids.insert(Continuation::from_record(&record).number, record.metadata.uid);
    }
    for manifest in existing {
        let rerun = reader.add_existing(manifest).await?;
        if find_original_uid(&rerun.job) == original_uid {
            uids.insert(rerun.continuation.number, rerun.uid().to_owned());
        }
    }
    uids.insert(0, original_uid.to_owned());
    Ok(uids)
}

/// Lists the records that match a field selector, newest first.
async fn list_records(reader: &RunReader, fields: &str) -> Result<Vec<JobRecord>, Failure> {
    let Some(history) = &reader.history else { return Ok(Vec::new()) };
    ignore_denial(history.list(Some(&reader.namespace), "", fields).try_collect().await)
}

/// A user may have access to only Jobs, or only their records.
fn ignore_denial<T>(listed: Result<Vec<T>, Failure>) -> Result<Vec<T>, Failure> {
    listed.or_else(|failure| if failure.code() == 403 { Ok(Vec::new()) } else { Err(failure) })
}
