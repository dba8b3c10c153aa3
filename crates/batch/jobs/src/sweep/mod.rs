//! Finds the sweep that a name means, and the runs that hold its results (ADR 0066).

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
use kube::ResourceExt;
use piecework_batch_api::{
    history::JobRecord,
    items::raw_bytes,
    sweep::{Continuation, NAME_INFIX, RERUN_OF_LABEL, SweepStatus, find_original_uid},
};
use piecework_client::{
    path::namespace_path,
    untyped::{ApiClient, Failure, append_query, watcher::list},
};
use piecework_explain::text::neutralize;

pub(crate) use self::extension::{Remainder, Survey};
pub use self::{
    confirmation::confirm_successes,
    extension::{ItemSelection, SweepBase, refuse_unfinished},
    parts::{ItemList, SweepPart},
    rows::{SweepJob, SweepRows},
    run::{RunReader, SweepRun, add_archived_successes, recount_successes},
};
use crate::{history::HistoryClient, results::source::Patience};

/// A Job and its reruns.
pub struct Sweep {
    pub reader: RunReader,
    /// The run that describes the sweep.
    pub newest: SweepRun,
    /// The UID of each known run, by number.
    pub uids: BTreeMap<u32, String>,
}

impl Sweep {
    /// Looks up a name or UID. That of a rerun gives the sweep as of that rerun.
    ///
    /// A name means the last Job that was started under it in the current directory, or else
    /// anywhere. Another directory is reported.
    ///
    /// # Errors
    ///
    /// Fails with a 404 if there is no such Job. Also fails if the history cannot be read, because
    /// an older result could pass for the newest.
    pub async fn find(
        client: &ApiClient,
        namespace: &str,
        reference: &str,
    ) -> Result<Self, Failure> {
        let history = HistoryClient::discover(client).await?;
        // It holds several Jobs, which would enlarge the future of every caller.
        let reader = RunReader::new(client, namespace, history);
        let mut sweep = Box::pin(Self::read(reader, reference)).await?;
        sweep.reader.history.take_if(|history| !history.covers(&sweep.newest.job));
        Ok(sweep)
    }

    /// Like [`Self::find`], but sees only the Jobs that exist, so it works with a failing archive.
    ///
    /// # Errors
    ///
    /// Fails if there is no such Job, or if a request fails.
    pub async fn find_existing(
        client: &ApiClient,
        namespace: &str,
        reference: &str,
    ) -> Result<Self, Failure> {
        Box::pin(Self::read(RunReader::new(client, namespace, None), reference)).await
    }

    /// Like [`Self::find`], but falls back to [`Self::find_existing`]. It then also returns the
    /// failure of the history, which may hide a later run.
    ///
    /// # Errors
    ///
    /// Fails like [`Self::find`] if the fallback does not help.
    pub async fn find_available(
        client: &ApiClient,
        namespace: &str,
        reference: &str,
    ) -> Result<(Self, Option<Failure>), Failure> {
        match Self::find(client, namespace, reference).await {
            Err(failure) if failure.code() >= 500 => {
                match Self::find_existing(client, namespace, reference).await {
                    Ok(sweep) => Ok((sweep, Some(failure))),
                    Err(_) => Err(failure),
                }
            }
            sweep => Ok((sweep?, None)),
        }
    }

    async fn read(reader: RunReader, reference: &str) -> Result<Self, Failure> {
        // The name of the original means the whole sweep, so it needs another one for itself.
        let original = reference.strip_suffix(&format!("{NAME_INFIX}0"));
        let reference = original.unwrap_or(reference);
        let mut named = match reader.get(reference).await {
            Err(failure) if failure.is_not_found() => find_by_reruns(&reader, reference)
                .await?
                .ok_or_else(|| describe_missing(reference, &failure)),
            result => result,
        }?;
        if named.job.name_any() == reference {
            named = prefer_current_directory(&reader, named).await?;
        }
        let uids = list_runs(&reader, find_original_uid(&named.job)).await?;
        let sweep = Self { reader, newest: named, uids };
        if sweep.newest.continuation.number == 0 && original.is_none() {
            sweep.advance().await
        } else {
            Ok(sweep)
        }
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

    /// Returns the name of the original Job.
    pub fn name(&self) -> &str {
        &self.newest.continuation.name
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

/// Returns whether a Job that was started in `directory` can be meant in the current one. Only
/// commands have a directory.
pub fn is_here(directory: Option<&str>) -> bool {
    let here = std::env::current_dir().unwrap_or_default();
    directory.is_none_or(|path| raw_bytes::encode(here.as_os_str().as_encoded_bytes()) == path)
}

/// Returns whether a record is that of a command from the current directory.
pub fn was_started_here(record: &JobRecord) -> bool {
    record.directory.is_some() && is_here(record.directory.as_deref())
}

/// Replaces the last Job of a name with the last one from the current directory, if there is one.
async fn prefer_current_directory(reader: &RunReader, last: SweepRun) -> Result<SweepRun, Failure> {
    let Some(directory) = last.directory().filter(|path| !is_here(Some(path))) else {
        return Ok(last);
    };
    let name = last.job.name_any();
    let directory = neutralize(directory);
    let records = list_records(reader, &format!("metadata.name={name}")).await?;

    let Some(record) = records.iter().find(|record| was_started_here(record)) else {
        reader.client.report(&format!("job/{name} was started in {directory}"));
        return Ok(last);
    };
    reader.client.report(&format!(
        "Using the job/{name} of this directory. A later one from {directory} has the UID {}.",
        last.uid()
    ));
    reader.get(&record.metadata.uid).await
}

/// Finds a sweep of the current directory whose original is gone.
async fn find_by_reruns(reader: &RunReader, name: &str) -> Result<Option<SweepRun>, Failure> {
    let Some(history) = &reader.history else {
        let path = append_query(
            &namespace_path::<Job>(&reader.namespace),
            &[("labelSelector", RERUN_OF_LABEL)],
        );
        let (jobs, _) = list(&reader.client, &path).await.unwrap_or_default();
        let reruns = jobs.into_iter().filter_map(|job| reader.add_existing(job).ok());
        let reruns =
            reruns.filter(|rerun| rerun.continuation.name == name && is_here(rerun.directory()));
        return Ok(
            reruns.max_by_key(|rerun| (rerun.job.creation_timestamp(), rerun.continuation.number))
        );
    };
    let mut reruns = history.list(Some(&reader.namespace), RERUN_OF_LABEL, "");
    while let Ok(Some(record)) = reruns.try_next().await {
        if Continuation::from_record(&record).name == name && is_here(record.directory.as_deref()) {
            return reader.get(&record.metadata.uid).await.map(Some);
        }
    }
    Ok(None)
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
        let rerun = reader.add_existing(manifest)?;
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

/// Rewords a 404, and keeps what the history has added about dropped records.
fn describe_missing(reference: &str, failure: &Failure) -> Failure {
    let missing = format!("job/{reference} was not found");
    Failure::NotFound([vec![missing], failure.causes()].concat().join("; "))
}
