//! Records Jobs, and brings their records up to date before they are read.

use std::collections::BTreeSet;

use jiff::Timestamp;
use piecework_api::meta;
use piecework_batch_api::{
    history::{JobOutcome, JobRecord, RecordMetadata},
    job_record::{build_record, find_outcome},
};
use piecework_history::{Archive, JobSnapshot, RecordQuery, Scope};
use piecework_json::Value;
use piecework_store::Revision;

use super::{
    CatchUpState, History, HistoryMode, changed_jobs::ChangedJobs, executor::Pool, find_kind,
    has_code, parse_time,
};
use crate::{error::ApiResult, storage::keys};

const OUTCOME_CONDITIONS: [&str; 4] = ["Complete", "Failed", "FailureTarget", "SuccessCriteriaMet"];

impl History {
    /// Records the current state of a Job, and its inputs.
    pub(super) async fn record_job(&self, job: &Value) -> ApiResult<()> {
        let inputs = self.read_new_inputs(job).await?;
        self.store_record(self.prepare_record(job).await, inputs, parse_revision(job)).await
    }

    /// Records that a Job was removed at `revision`.
    pub(super) async fn record_removal(
        &self,
        job: &Value,
        revision: Revision,
        time: Timestamp,
    ) -> ApiResult<()> {
        let record = mark_deleted(self.prepare_record(job).await, time);
        self.store_record(record, self.read_new_inputs(job).await?, revision).await
    }

    /// Builds a record without any outcome that the Job reached after its deletion began. The Job
    /// controller counts the deleted Pods as failures.
    async fn prepare_record(&self, job: &Value) -> JobRecord {
        let Some(deleted_at) = parse_time(&job["metadata"]["deletionTimestamp"]) else {
            return build_record(job);
        };
        // Times are whole seconds, so only the archive knows the order within one.
        let recorded = self.get_summary(meta::uid(job)).await.map(|summary| summary.record.outcome);
        let mut job = job.clone();
        if !matches!(recorded, Ok(JobOutcome::Complete | JobOutcome::Failed))
            && job["status"]["conditions"].is_array()
            && let Some(conditions) = job["status"]["conditions"].as_array_mut()
        {
            conditions.retain(|condition| {
                !OUTCOME_CONDITIONS.iter().any(|type_| condition["type"] == *type_)
                    || parse_time(&condition["lastTransitionTime"]) < Some(deleted_at)
            });
        }
        build_record(&job)
    }

    /// Ends the records of unfinished Jobs, which disappear with a temporary store.
    pub(super) async fn interrupt_unfinished_jobs(&self) -> ApiResult<()> {
        let kind = find_kind("batch/v1", "Job")?;
        let jobs = self.storage.store.list(&keys::build_prefix(kind, None), None, 0, None).await?;
        for entry in jobs.entries.iter() {
            if let Ok(job) = self.storage.cache.peek(kind, entry)
                && (meta::is_deleting(&job) || find_outcome(&job).0 == JobOutcome::Active)
            {
                // A purged record must not hide the others. The executor logs real failures.
                let _ = self.record_removal(&job, jobs.revision + 1, self.storage.now()).await;
            }
        }
        Ok(())
    }

    /// Writes both at once, because a record without its inputs makes its sweep unreadable.
    async fn store_record(
        &self,
        mut record: JobRecord,
        inputs: Vec<(u32, Value)>,
        revision: Revision,
    ) -> ApiResult<()> {
        if self.mode == HistoryMode::Temporary {
            // Other processes read the record of a local run without refreshing it, so its first
            // moment of waiting would last until its end.
            record.is_suspended = false;
            record.is_waiting = false;
        }
        let origin = self.resolve_origin(&record.metadata.namespace).await?;
        let ends_with_job = self.executor.archive.retention().ends_with_job;
        let snapshot = JobSnapshot { record, origin, revision, ends_with_job };
        let now = self.storage.now();
        let write = move |archive: &Archive| {
            let chunks = inputs.into_iter().map(|(chunk, object)| (chunk, object.to_string()));
            archive.record_job_with_inputs(&snapshot, chunks, now)
        };
        self.executor.run(Pool::Write, write).await
    }

    pub(crate) async fn get_summary(&self, uid: &str) -> ApiResult<JobSnapshot> {
        let uid = uid.to_owned();
        self.executor.run(Pool::Read, move |archive| archive.get_summary(&uid)).await
    }

    /// Records a Job unless its record is current, was purged or cannot be decoded.
    pub(super) async fn refresh_job(&self, job: &Value) -> ApiResult<()> {
        let result = match self.get_summary(meta::uid(job)).await {
            Ok(summary) if summary.revision >= parse_revision(job) => self.record_inputs(job).await,
            _ => self.record_job(job).await,
        };
        if has_code(&result, 410) || has_code(&result, 422) { Ok(()) } else { result }
    }

    pub(super) async fn find_stored(
        &self,
        scope: &Scope,
        reference: &str,
    ) -> ApiResult<Option<JobRecord>> {
        let scope = scope.clone();
        let reference = reference.to_owned();
        self.executor.run(Pool::Read, move |archive| archive.find_record(&scope, &reference)).await
    }

    /// Returns the record for a Job UID or name, after updating it from the store. An archive that
    /// rejects the update stays readable, and the executor warns about it.
    pub(crate) async fn find_record(
        &self,
        scope: &Scope,
        reference: &str,
    ) -> ApiResult<Option<JobRecord>> {
        let namespace = scope.namespace.as_deref().unwrap_or_default();
        let stored = self.find_stored(scope, reference).await?;
        let name = stored.as_ref().map_or(reference, |record| &record.metadata.name);
        let job = self.find_job(namespace, name).await?;
        // An existing Job takes precedence over other records with its name.
        if let Some(job) = job.filter(|job| name == reference || meta::uid(job) == reference) {
            let refreshed = self.refresh_job(&job).await;
            return match self.find_stored(scope, meta::uid(&job)).await? {
                None => refreshed.map(|()| stored),
                current => Ok(current),
            };
        }
        match stored {
            Some(record) if record.deleted_at.is_none() => {
                self.interrupt_abandoned_runs().await;
                let _ = self.record_missed_removal(record).await;
            }
            None if uuid::Uuid::try_parse(reference).is_ok() => drop(self.catch_up().await),
            stored => return Ok(stored),
        }
        self.find_stored(scope, reference).await
    }

    /// Returns the Job of a visible record if it still exists, and whether it is unfinished. Unlike
    /// [`Self::find_record`], this writes nothing.
    pub(crate) async fn find_live_job(
        &self,
        scope: &Scope,
        uid: &str,
    ) -> ApiResult<Option<(Value, bool)>> {
        let Some(record) = self.find_stored(scope, uid).await? else { return Ok(None) };
        let job = self.find_job(&record.metadata.namespace, &record.metadata.name).await?;
        Ok(job.filter(|job| meta::uid(job) == uid).map(|job| {
            let is_active = find_outcome(&job).0 == JobOutcome::Active;
            (job, is_active)
        }))
    }

    /// Marks a record as deleted if it is this server's. Its Job must not be in the store.
    pub(super) async fn record_missed_removal(&self, record: JobRecord) -> ApiResult<()> {
        let summary = self.get_summary(&record.metadata.uid).await?;
        if self.backlog.affects(&record.metadata.uid)
            || summary.origin != self.resolve_origin(&record.metadata.namespace).await?
        {
            return Ok(());
        }
        let record = mark_deleted(record, self.storage.now());
        // The lowest possible revision, so that it cannot hide a later state from another server.
        self.store_record(record, Vec::new(), summary.revision + 1).await
    }

    pub(super) async fn interrupt_abandoned_runs(&self) {
        let now = self.storage.now();
        let _ = self
            .executor
            .run(Pool::Read, move |archive| archive.interrupt_abandoned_runs(now))
            .await;
    }

    /// Records the Jobs that have changed since the last call, and ends the active records of Jobs
    /// that no longer exist.
    pub(crate) async fn catch_up(&self) -> ApiResult<()> {
        self.interrupt_abandoned_runs().await;
        if self.mode == HistoryMode::Offline {
            return Ok(());
        }
        // A failure leaves the backlog to the maintenance task.
        let _ = self.retry_backlog().await;
        let mut caught_up = self.caught_up.lock().await;
        let failures = self.executor.failures.get();
        // A killed server can also have missed the removal of a finished Job, which retention
        // would then keep.
        let is_first = self.mode == HistoryMode::Server && caught_up.revision == 0;
        // Read before the store, so that a Job that is missing there must have been removed.
        let existing = self.list_existing((!is_first).then_some(JobOutcome::Active)).await?;
        let notices = self.read_notices().await?;
        let is_intact = caught_up.failures == failures && caught_up.notices == notices;
        let since = if is_intact { caught_up.revision } else { 0 };
        let kind = find_kind("batch/v1", "Job")?;
        let jobs = self.storage.store.list(&keys::build_prefix(kind, None), None, 0, None).await?;
        let watch = match self.mode {
            HistoryMode::Server => self.storage.store.watch(keys::JOBS, jobs.revision).await.ok(),
            _ => None,
        };
        let mut unchanged_keys = BTreeSet::new();
        let mut changed_uids = BTreeSet::new();
        for entry in jobs.entries.iter() {
            if entry.mod_revision <= since {
                unchanged_keys.insert(&*entry.key);
            } else if let Ok(job) = self.storage.cache.peek(kind, entry) {
                self.refresh_job(&job).await?;
                changed_uids.insert(meta::uid(&job).to_owned());
            }
        }
        for RecordMetadata { name, namespace, uid, .. } in existing {
            if !changed_uids.contains(&uid)
                && !unchanged_keys.contains(&*keys::build_key(kind, Some(&namespace), &name))
                && let Some(record) = self.find_stored(&Scope::ALL, &uid).await?
            {
                self.record_missed_removal(record).await?;
            }
        }
        let changed = ChangedJobs::new(watch);
        *caught_up = CatchUpState { revision: jobs.revision, failures, notices, changed };
        Ok(())
    }

    pub(super) async fn read_notices(&self) -> ApiResult<[Option<String>; 2]> {
        let read =
            |archive: &Archive| Ok([archive.damage_notice(), archive.loss_notice(Timestamp::MIN)]);
        self.executor.run(Pool::Read, read).await
    }

    /// Lists the records of Jobs that are not known to be deleted, in the namespaces of this store.
    async fn list_existing(&self, outcome: Option<JobOutcome>) -> ApiResult<Vec<RecordMetadata>> {
        let namespace_uids = Some(self.list_namespace_uids(None).await?);
        let scope = Scope { namespace: None, namespace_uids, local: false };
        let mut query = RecordQuery { outcome, ..RecordQuery::default() };
        let listed = self.executor.run(Pool::Read, move |archive| {
            let mut existing = Vec::new();
            loop {
                let page =
                    archive.list_records(&scope, &query, |record| record.deleted_at.is_none())?;
                existing.extend(page.items.into_iter().map(|record| record.metadata));
                query.page.continue_token = page.metadata.continue_token;
                if query.page.continue_token.is_none() {
                    return Ok(existing);
                }
            }
        });
        listed.await
    }
}

fn parse_revision(job: &Value) -> Revision {
    meta::resource_version(job).parse().unwrap_or_default()
}

fn mark_deleted(mut record: JobRecord, now: Timestamp) -> JobRecord {
    record.deleted_at = Some(now);
    record.finished_at.get_or_insert(now);
    if record.outcome == JobOutcome::Active {
        record.outcome = JobOutcome::Interrupted;
    }
    record
}
