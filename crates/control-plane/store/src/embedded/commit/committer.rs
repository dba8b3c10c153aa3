//! The single writer of the embedded store, which commits transactions in groups.
//!
//! Each group is synced in one SQLite transaction, then published to memory and watchers, then
//! acknowledged. Relaxed writes are published before their sync, but only at durably reserved
//! revisions, which a crash cannot cause to be reused.

use std::{
    sync::{
        Arc,
        mpsc::{Receiver, RecvTimeoutError},
    },
    time::Duration,
};

use tokio::sync::{OwnedSemaphorePermit, oneshot};

use super::staging::{GroupStager, StagedGroup};
use crate::{
    cache::SharedCache,
    embedded::{
        group_sizes::GroupSizeHistogram,
        options::{
            CHECKPOINT_BYTES, EmbeddedOptions, MAX_GROUP_BYTES, MAX_GROUP_TRANSACTIONS,
            MAX_UNSYNCED_CHANGES, RELAXED_SYNC_DELAY, RESERVED_REVISIONS,
        },
        outage::{FailureFlag, OutageReporter},
        sqlite::{
            checkpoint::CheckpointHandle,
            database::{Database, WriteGroup},
        },
    },
    error::Error,
    model::{Committed, Op, Revision, Transaction},
    record::RecordedChange,
};

/// The number of obsolete rows to accumulate before deleting them.
const DELETE_BATCH_ROWS: usize = 512;
/// Estimated WAL growth per group in addition to its values: the minimum pages that a transaction
/// touches.
const GROUP_OVERHEAD_BYTES: usize = 16 << 10;
/// Estimated WAL growth per deleted row. Its page is rewritten, and a page holds two or three rows.
const DELETED_ROW_BYTES: usize = 4 << 10;
/// The delay before retrying a WAL restart that a reader blocked. Each attempt briefly stalls all
/// writes.
const WAL_RESTART_BACKOFF: Duration = Duration::from_secs(5);
/// The idle time required before each pruning or vacuum step, so that maintenance does not delay a
/// sequential writer.
const MAINTENANCE_IDLE_DELAY: Duration = Duration::from_millis(20);

pub(super) type Reply<T> = oneshot::Sender<Result<T, Error>>;

#[derive(Debug)]
pub(super) enum CommitterRequest {
    Commit {
        transaction: Transaction,
        reply: Reply<Committed>,
        _slot: OwnedSemaphorePermit,
    },
    Compact {
        revision: Revision,
        reply: Reply<()>,
        _slot: OwnedSemaphorePermit,
    },
    /// Needs no permit, so a full queue cannot block closing.
    Close {
        reply: Reply<()>,
    },
}

/// A transaction that waits for its acknowledgement.
struct PendingCommit {
    transaction: Transaction,
    reply: Reply<Committed>,
}

/// Outcomes that wait for the group's sync.
type PendingReplies = Vec<(Reply<Committed>, Result<Committed, Error>)>;

pub(crate) struct Committer {
    database: Database,
    cache: SharedCache,
    /// Dropped after the database.
    checkpoints: CheckpointHandle,
    options: EmbeddedOptions,
    group_sizes: Arc<GroupSizeHistogram>,
    outage: OutageReporter,
    /// Revisions up to this one are durably reserved and are not reused after a crash.
    reserved: Revision,
    next_row: i64,
    /// Relaxed changes that are visible but not yet written.
    unsynced: Vec<RecordedChange>,
    unsynced_since: Option<Duration>,
    obsolete_rows: Vec<i64>,
    /// Set when rows are deleted, and cleared when a vacuum reclaims nothing.
    may_vacuum: bool,
    wal_growth: usize,
    /// The earliest time for the next WAL restart.
    next_wal_restart: Duration,
}

impl Committer {
    pub(in crate::embedded) fn new(
        database: Database,
        cache: SharedCache,
        checkpoints: CheckpointHandle,
        options: EmbeddedOptions,
        reserved: Revision,
        next_row: i64,
    ) -> Self {
        cache.write().set_watch_buffer(options.watch_buffer_batches, options.watch_buffer_bytes);
        Committer {
            database,
            cache,
            checkpoints,
            options,
            group_sizes: Arc::default(),
            outage: OutageReporter::default(),
            reserved,
            next_row,
            unsynced: Vec::new(),
            unsynced_since: None,
            obsolete_rows: Vec::new(),
            may_vacuum: true,
            wal_growth: 0,
            next_wal_restart: Duration::ZERO,
        }
    }

    pub(in crate::embedded) fn group_sizes(&self) -> Arc<GroupSizeHistogram> {
        Arc::clone(&self.group_sizes)
    }

    pub(in crate::embedded) fn failure_flag(&self) -> FailureFlag {
        self.outage.failure_flag.clone()
    }

    /// Processes requests until the store is closed or all handles are dropped.
    pub(super) fn run(mut self, queue: &Receiver<CommitterRequest>) {
        loop {
            let Ok(request) = self.next_request(queue) else {
                // There is no caller left to receive the error.
                let _ = self.close();
                return;
            };
            let mut commits = Vec::new();
            let control_request = self.collect_group(request, queue, &mut commits);
            if !commits.is_empty() {
                self.commit(commits);
            }
            match control_request {
                Some(CommitterRequest::Close { reply }) => {
                    let outcome = self.close();
                    let _ = reply.send(outcome);
                    return;
                }
                Some(CommitterRequest::Compact { revision, reply, .. }) => {
                    let outcome = self.compact(revision);
                    let _ = reply.send(outcome);
                }
                Some(CommitterRequest::Commit { .. }) | None => {}
            }
            self.sync_overdue();
            self.maintain_wal();
        }
    }

    /// Commits on the calling thread. A strict transaction is synced before this returns; a relaxed
    /// one with the next strict one, or when overdue.
    pub(super) fn commit_now(&mut self, transaction: Transaction) -> Result<Committed, Error> {
        let (reply, mut response) = oneshot::channel();
        self.commit(vec![PendingCommit { transaction, reply }]);
        self.sync_overdue();
        self.maintain_wal();
        response.try_recv().unwrap_or(Err(Error::Closed))
    }

    /// Waits for a request, running maintenance while idle. Returns `None` when relaxed writes are
    /// due to be synced.
    fn next_request(
        &mut self,
        queue: &Receiver<CommitterRequest>,
    ) -> Result<Option<CommitterRequest>, ()> {
        while let Some(task) = self.next_maintenance_task() {
            match queue.recv_timeout(MAINTENANCE_IDLE_DELAY) {
                Ok(request) => return Ok(Some(request)),
                Err(RecvTimeoutError::Timeout) => task(self),
                Err(RecvTimeoutError::Disconnected) => return Err(()),
            }
        }
        let Some(since) = self.unsynced_since else {
            return queue.recv().map(Some).map_err(|_| ());
        };
        let waited = self.now().saturating_sub(since);
        match queue.recv_timeout(RELAXED_SYNC_DELAY.saturating_sub(waited)) {
            Ok(request) => Ok(Some(request)),
            Err(RecvTimeoutError::Timeout) => Ok(None),
            Err(RecvTimeoutError::Disconnected) => Err(()),
        }
    }

    /// Returns the next maintenance step to run while idle, if any.
    fn next_maintenance_task(&self) -> Option<fn(&mut Self)> {
        let now = self.now();
        if !self.unsynced.is_empty() || now < self.next_wal_restart {
            return None;
        }
        // Obsolete rows are deleted with the next write. A full batch here means that the last
        // write failed.
        if self.obsolete_rows.len() < DELETE_BATCH_ROWS
            && self.cache.read().needs_pruning(&self.options.history_limits(), now)
        {
            return Some(Self::prune_history);
        }
        self.may_vacuum.then_some(Self::vacuum)
    }

    fn prune_history(&mut self) {
        self.evict();
        self.sync_unsynced();
        self.maintain_wal();
    }

    /// Collects queued commits up to the group limits. Stops at any other request and returns it.
    fn collect_group(
        &mut self,
        first: Option<CommitterRequest>,
        queue: &Receiver<CommitterRequest>,
        commits: &mut Vec<PendingCommit>,
    ) -> Option<CommitterRequest> {
        if first.is_none() {
            self.sync_unsynced();
        }
        let mut bytes = 0;
        let mut next = first;
        loop {
            match next? {
                // Skip cancelled requests. After a disk stall, all of a controller's retries would
                // otherwise be applied and create duplicate Pods.
                CommitterRequest::Commit { reply, .. } if reply.is_closed() => {}
                CommitterRequest::Commit { transaction, reply, .. } => {
                    bytes += transaction_bytes(&transaction);
                    commits.push(PendingCommit { transaction, reply });
                }
                other => return Some(other),
            }
            if commits.len() >= MAX_GROUP_TRANSACTIONS || bytes >= MAX_GROUP_BYTES {
                return None;
            }
            next = queue.try_recv().ok();
        }
    }

    fn commit(&mut self, commits: Vec<PendingCommit>) {
        let (relaxed, strict): (Vec<PendingCommit>, Vec<PendingCommit>) =
            commits.into_iter().partition(|commit| commit.transaction.relaxed);
        let mut waiting = strict;
        let has_relaxed = !relaxed.is_empty();
        if has_relaxed {
            if self.can_publish_unsynced(&relaxed) {
                self.commit_relaxed(relaxed);
            } else {
                waiting.splice(0..0, relaxed);
            }
        }
        if !waiting.is_empty() {
            self.commit_synced(waiting, has_relaxed);
        }
    }

    fn can_publish_unsynced(&self, relaxed: &[PendingCommit]) -> bool {
        let changes: usize = relaxed.iter().map(|commit| commit.transaction.ops.len()).sum();
        let last = self.cache.read().latest_revision() + relaxed.len() as Revision;
        last <= self.reserved && self.unsynced.len() + changes <= MAX_UNSYNCED_CHANGES
    }

    fn stage(&self, commits: Vec<PendingCommit>) -> (StagedGroup, PendingReplies) {
        let cache = self.cache.read();
        let mut staging = GroupStager::new(&cache, self.next_row);
        let outcomes = commits
            .into_iter()
            .map(|commit| {
                let outcome = staging.apply(&commit.transaction);
                (commit.reply, outcome)
            })
            .collect();
        (staging.finish(), outcomes)
    }

    fn commit_relaxed(&mut self, commits: Vec<PendingCommit>) {
        let (staged, outcomes) = self.stage(commits);
        if !staged.changes.is_empty() {
            self.unsynced.extend(staged.changes.iter().cloned());
            let now = self.now();
            self.unsynced_since.get_or_insert(now);
        }
        self.publish(staged);
        acknowledge(outcomes);
    }

    fn commit_synced(&mut self, commits: Vec<PendingCommit>, has_relaxed: bool) {
        self.group_sizes.observe(commits.len());
        let (staged, outcomes) = self.stage(commits);
        let reserve = has_relaxed || !self.unsynced.is_empty();
        match self.write(&staged.changes, staged.revision, reserve) {
            Ok(()) => {
                self.publish(staged);
                acknowledge(outcomes);
            }
            // Any outcome may depend on a discarded change, so fail the whole group.
            Err(error) => {
                for (reply, _) in outcomes {
                    // The caller may have been cancelled.
                    let _ = reply.send(Err(error.clone()));
                }
            }
        }
    }

    fn publish(&mut self, staged: StagedGroup) {
        self.next_row = staged.next_row;
        if staged.changes.is_empty() {
            return;
        }
        let now = self.now();
        self.cache.write().publish(staged.changes, staged.revision, now);
        self.evict();
    }

    fn evict(&mut self) {
        let now = self.now();
        let synced = self.unsynced.first().map_or(self.next_row, |recorded| recorded.row);
        let obsolete = self.cache.write().evict(&self.options.history_limits(), now, synced);
        self.obsolete_rows.extend(obsolete);
    }

    /// Makes `changes` durable, together with all relaxed changes published so far. With `reserve`,
    /// also extends the reserved revisions if fewer than half of them remain.
    fn write(
        &mut self,
        changes: &[RecordedChange],
        newest: Revision,
        reserve: bool,
    ) -> Result<(), Error> {
        let reserved = (reserve && self.reserved < newest + RESERVED_REVISIONS / 2)
            .then_some(newest + RESERVED_REVISIONS);
        let delete = self.obsolete_rows.len() >= DELETE_BATCH_ROWS;
        self.write_group(changes, delete, reserved)
    }

    fn write_group(
        &mut self,
        changes: &[RecordedChange],
        delete: bool,
        reserved: Option<Revision>,
    ) -> Result<(), Error> {
        if delete {
            // Sort to touch each page once, because the pages do not all fit in SQLite's cache.
            self.obsolete_rows.sort_unstable();
        }
        let all_changes = || self.unsynced.iter().chain(changes);
        let group = WriteGroup {
            changes: all_changes().collect(),
            obsolete_rows: if delete { &self.obsolete_rows } else { &[] },
            compacted: delete.then(|| self.cache.read().compacted()),
            reserved,
        };
        if group.is_empty() {
            return Ok(());
        }
        let bytes = all_changes().map(recorded_bytes).sum::<usize>()
            + group.obsolete_rows.len() * DELETED_ROW_BYTES;
        let result = self.database.write(&group);
        self.outage.record(&result);
        // On a full disk, the WAL may be out of space while the database still has free pages.
        if result.is_err()
            && self.now() >= self.next_wal_restart
            && !self.database.restart_wal().unwrap_or(false)
        {
            self.next_wal_restart = self.now() + WAL_RESTART_BACKOFF;
        }
        result?;
        self.wal_growth += bytes + GROUP_OVERHEAD_BYTES;
        self.unsynced.clear();
        self.unsynced_since = None;
        if delete {
            self.obsolete_rows = Vec::new();
            self.may_vacuum = true;
        }
        self.reserved = reserved.unwrap_or(self.reserved);
        Ok(())
    }

    fn sync_overdue(&mut self) {
        let overdue = self
            .unsynced_since
            .is_some_and(|since| self.now().saturating_sub(since) >= RELAXED_SYNC_DELAY);
        if overdue {
            self.sync_unsynced();
        }
    }

    fn sync_unsynced(&mut self) {
        let newest = self.cache.read().latest_revision();
        // On failure, retry after another full delay.
        if self.write(&[], newest, true).is_err() {
            self.unsynced_since = Some(self.now());
        }
    }

    pub(super) fn compact(&mut self, revision: Revision) -> Result<(), Error> {
        let obsolete = self.cache.write().compact(revision);
        self.obsolete_rows.extend(obsolete);
        self.write_group(&[], true, None)
    }

    pub(super) fn close(&mut self) -> Result<(), Error> {
        let newest = {
            let mut cache = self.cache.write();
            cache.close();
            cache.latest_revision()
        };
        // Nothing after `newest` was published, so release the remaining reservation.
        let outcome = self.write_group(&[], true, Some(newest));
        if let Err(error) = &outcome {
            tracing::error!(%error, "failed to sync the store while closing");
        }
        outcome
    }

    /// Runs one vacuum step. After an error, the next row deletion triggers a retry.
    fn vacuum(&mut self) {
        let retained_bytes = self.cache.read().projected_bytes(&self.options.history_limits());
        self.may_vacuum = self
            .database
            .vacuum(retained_bytes as u64)
            .inspect_err(|error| tracing::warn!(%error, "failed to shrink the database file"))
            .unwrap_or(false);
        // The file only shrinks on a checkpoint, and repeated steps would grow the WAL on a disk
        // that may be full.
        if self.may_vacuum {
            self.restart_wal();
        } else {
            self.database.release_cache();
        }
    }

    fn maintain_wal(&mut self) {
        if self.wal_growth >= CHECKPOINT_BYTES {
            self.wal_growth = 0;
            self.checkpoints.request();
        }
        if self.checkpoints.is_restart_needed() {
            if self.now() >= self.next_wal_restart {
                self.restart_wal();
            }
            self.checkpoints.resume();
        }
    }

    fn restart_wal(&mut self) {
        let restarted = self
            .database
            .restart_wal()
            .inspect_err(|error| tracing::warn!(%error, "failed to restart the write-ahead log"));
        if !restarted.unwrap_or(false) {
            // The next checkpoint requests another restart.
            self.next_wal_restart = self.now() + WAL_RESTART_BACKOFF;
        }
    }

    fn now(&self) -> Duration {
        (self.options.clock)()
    }
}

fn acknowledge(outcomes: PendingReplies) {
    for (reply, outcome) in outcomes {
        // The caller may have been cancelled; its write stays committed.
        let _ = reply.send(outcome);
    }
}

pub(super) fn transaction_bytes(transaction: &Transaction) -> usize {
    transaction
        .ops
        .iter()
        .map(|op| match op {
            Op::Put { key, value, .. } => key.len() + value.len(),
            Op::Delete { key, .. } | Op::Check { key, .. } => key.len(),
        })
        .sum()
}

fn recorded_bytes(recorded: &RecordedChange) -> usize {
    let change = &recorded.change;
    change.key.len() + change.entry.as_ref().map_or(0, |entry| entry.value.len())
}
