//! Tracks the Jobs whose entry in a list of records may be outdated.
//!
//! Most changes to a Job are already recorded by a hook, or do not affect a list. A background task
//! forgets those. A list request then has to record only the remaining Jobs first, however many
//! Jobs exist.

use std::{collections::BTreeMap, sync::Arc};

use piecework_api::meta;
use piecework_batch_api::history::{JobOutcome, JobRecord, JobTotals};
use piecework_history::{Archive, Error, Scope};
use piecework_store::{Change, Entry, Revision, Watch};

use piecework_batch_api::job_record::build_summary;

use super::{History, executor::Pool, find_kind};
use crate::{error::ApiResult, storage::changes};

#[derive(Default)]
pub(super) struct ChangedJobs {
    /// `None` if changes may have been missed.
    watch: Option<Watch>,
    /// By key and creation revision, which tells apart Jobs with the same name.
    jobs: BTreeMap<(Arc<str>, Revision), ChangedJob>,
}

#[derive(Clone)]
struct ChangedJob {
    /// The last version.
    entry: Entry,
    is_removed: bool,
    /// The number of background passes since the change.
    passes: u64,
}

impl ChangedJobs {
    pub(super) fn new(watch: Option<Watch>) -> Self {
        ChangedJobs { watch, jobs: BTreeMap::new() }
    }

    /// Adds the changes that have arrived, and returns whether all are known.
    fn collect(&mut self) -> bool {
        let Some(changes) = self.watch.as_mut().and_then(changes::drain) else {
            *self = ChangedJobs::default();
            return false;
        };
        for Change { key, entry, previous, .. } in changes {
            let is_removed = entry.is_none();
            if let Some(entry) = entry.or(previous) {
                self.jobs.insert(
                    (key, entry.create_revision),
                    ChangedJob { entry, is_removed, passes: 0 },
                );
            }
        }
        true
    }
}

impl History {
    /// Like [`History::catch_up`], but skips the changes that a list of records does not show.
    pub(crate) async fn prepare_list(&self) -> ApiResult<()> {
        if self.record_changed_jobs().await? { Ok(()) } else { self.catch_up().await }
    }

    /// Records the changed Jobs. Returns false if changes may have been missed, in which case the
    /// caller must record all Jobs.
    async fn record_changed_jobs(&self) -> ApiResult<bool> {
        // With a shared store, this waits for the writes of other servers.
        self.storage.store.revision().await?;
        let mut state = self.caught_up.lock().await;
        if !state.changed.collect() || self.backlog.count() > 0 {
            return Ok(false);
        }
        self.interrupt_abandoned_runs().await;
        let all = Vec::from_iter(state.changed.jobs.values().cloned());
        self.forget_current(&mut state.changed, all).await?;
        let notices = self.read_notices().await?;
        if state.failures != self.executor.failures.get() || state.notices != notices {
            return Ok(false);
        }
        let kind = find_kind("batch/v1", "Job")?;
        while let Some(first) = state.changed.jobs.first_entry() {
            let job = self.storage.cache.peek(kind, &first.get().entry)?;
            if !first.get().is_removed {
                self.refresh_job(&job).await?;
            } else if let Some(record) = self.find_stored(&Scope::ALL, meta::uid(&job)).await? {
                self.record_missed_removal(record).await?;
            }
            first.remove();
        }
        Ok(true)
    }

    /// Forgets the changed Jobs whose records are current. It records nothing itself, because
    /// running Jobs change all the time.
    pub(super) async fn review_changed_jobs(self: Arc<Self>) {
        let mut state = self.caught_up.lock().await;
        state.changed.collect();
        let mut due = Vec::new();
        for job in state.changed.jobs.values_mut() {
            job.passes += 1;
            // A hook or another server may still deliver the record, so look again with a back-off.
            if job.passes.is_power_of_two() {
                due.push(job.clone());
            }
        }
        let _ = self.forget_current(&mut state.changed, due).await;
    }

    /// Removes from `changed` each of `jobs` whose record is current.
    async fn forget_current(
        &self,
        changed: &mut ChangedJobs,
        mut jobs: Vec<ChangedJob>,
    ) -> ApiResult<()> {
        if jobs.is_empty() {
            return Ok(());
        }
        let kind = find_kind("batch/v1", "Job")?;
        let storage = self.storage.clone();
        let select = move |archive: &Archive| {
            jobs.retain(|job| match storage.cache.peek(kind, &job.entry) {
                Ok(object) => is_current(archive, job, build_summary(&object)),
                Err(_) => true,
            });
            Ok(jobs)
        };
        for ChangedJob { entry, .. } in self.executor.run(Pool::Read, select).await? {
            changed.jobs.remove(&(entry.key, entry.create_revision));
        }
        Ok(())
    }
}

/// Returns whether recording `job`, which `summary` describes, would leave lists as they are.
fn is_current(archive: &Archive, job: &ChangedJob, summary: JobRecord) -> bool {
    match archive.get_summary(&summary.metadata.uid) {
        Ok(stored) if job.is_removed => stored.record.outcome != JobOutcome::Active,
        Ok(stored) => {
            let JobTotals { items, succeeded_items, .. } = summary.totals;
            let totals = JobTotals { items, succeeded_items, ..stored.record.totals };
            stored.revision >= job.entry.mod_revision
                || stored.record == JobRecord { totals, dropped: stored.record.dropped, ..summary }
        }
        Err(Error::Gone(_)) => true,
        Err(Error::NotFound(_)) => job.is_removed,
        Err(_) => false,
    }
}
