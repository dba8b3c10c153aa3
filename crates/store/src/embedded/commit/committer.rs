//! The one thread that writes: group commit.
//!
//! In: requests from a bounded queue. Out: one synced SQLite transaction per group, then memory and watchers, then the acknowledgements, in
//! this order.
//! Never: shows or acknowledges a strict write before its sync; lets a relaxed write see a revision that a crash could give out again.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, oneshot};

use super::group_commit::GroupCommit;
use super::staging::{Staged, Staging};
use crate::embedded::group_sizes::GroupSizes;
use crate::embedded::options::{
    CHECKPOINT_BYTES, EmbeddedOptions, GROUP_BYTES, GROUP_TRANSACTIONS, RELAXED_SYNC_DELAY, RELAXED_UNSYNCED, RESERVED_REVISIONS,
};
use crate::embedded::outage::{Failing, Outage};
use crate::embedded::sqlite::checkpoint::Checkpoints;
use crate::embedded::sqlite::database::{Database, Group};
use crate::error::Error;
use crate::memory::SharedMemory;
use crate::model::{Committed, Op, Revision, Transaction};
use crate::record::Recorded;

/// Needless rows that are collected before a group deletes them.
const NEEDLESS_ROWS: usize = 512;
/// Growth of the log per group beside the values: the pages a transaction touches at least.
const GROUP_OVERHEAD_BYTES: usize = 16 << 10;
/// Growth of the log for each row that is deleted: its page is written, and has two or three of them.
const DELETED_ROW_BYTES: usize = 4 << 10;
/// Pause before the log is restarted again when a reader was in the way: each try holds up all writes for a moment.
const LOG_RESTART_PAUSE: Duration = Duration::from_secs(5);
/// Time without a write before each step that deletes old history or makes the file shorter: who writes one thing after the other does not
/// wait for one.
const CHORE_QUIET: Duration = Duration::from_millis(20);

pub(super) type Reply<T> = oneshot::Sender<Result<T, Error>>;

#[derive(Debug)]
pub(super) enum Request {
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
    /// Takes no slot: closing never waits behind a full queue of callers.
    Close {
        reply: Reply<()>,
    },
}

/// A transaction that waits for its acknowledgement.
struct Commit {
    transaction: Transaction,
    reply: Reply<Committed>,
}

/// Outcomes that wait for the group's sync.
type Outcomes = Vec<(Reply<Committed>, Result<Committed, Error>)>;

pub(crate) struct Committer {
    database: Database,
    memory: SharedMemory,
    /// Dropped after the database.
    checkpoints: Checkpoints,
    options: EmbeddedOptions,
    group_sizes: Arc<GroupSizes>,
    outage: Outage,
    /// Durable promise: no revision up to this one is given out again after a crash.
    reserved: Revision,
    next_row: i64,
    /// Relaxed changes that are visible but not yet written.
    unsynced: Vec<Recorded>,
    unsynced_since: Option<Duration>,
    needless_rows: Vec<i64>,
    /// Rows were deleted since the file was last found short enough.
    may_vacuum: bool,
    log_growth: usize,
    /// The log is not restarted before.
    log_restart_at: Duration,
}

impl Committer {
    pub(in crate::embedded) fn new(
        database: Database,
        memory: SharedMemory,
        checkpoints: Checkpoints,
        options: EmbeddedOptions,
        reserved: Revision,
        next_row: i64,
    ) -> Self {
        memory.write().set_watch_buffer(options.watch_buffer_batches, options.watch_buffer_bytes);
        Committer {
            database,
            memory,
            checkpoints,
            options,
            group_sizes: Arc::default(),
            outage: Outage::default(),
            reserved,
            next_row,
            unsynced: Vec::new(),
            unsynced_since: None,
            needless_rows: Vec::new(),
            may_vacuum: true,
            log_growth: 0,
            log_restart_at: Duration::ZERO,
        }
    }

    pub(in crate::embedded) fn group_sizes(&self) -> Arc<GroupSizes> {
        Arc::clone(&self.group_sizes)
    }

    pub(in crate::embedded) fn failing(&self) -> Failing {
        self.outage.failing.clone()
    }

    /// Works until told to close, or until every handle is gone.
    pub(super) fn run(mut self, queue: &Receiver<Request>, mut group_commit: GroupCommit) {
        loop {
            let Ok(request) = self.next_request(queue) else {
                // No handle is left, so nobody is there to tell.
                let _ = self.close();
                return;
            };
            if matches!(request, Some(Request::Commit { .. })) {
                group_commit.wait();
            }
            let mut commits = Vec::new();
            let last = self.collect_group(request, queue, &mut commits);
            if !commits.is_empty() {
                self.commit(commits);
            }
            match last {
                Some(Request::Close { reply }) => {
                    let outcome = self.close();
                    let _ = reply.send(outcome);
                    return;
                }
                Some(Request::Compact { revision, reply, .. }) => {
                    let outcome = self.compact(revision);
                    let _ = reply.send(outcome);
                }
                Some(Request::Commit { .. }) | None => {}
            }
            self.sync_overdue();
            self.tend_log();
        }
    }

    /// One transaction in the caller's own time; a strict one is synced before it returns, a relaxed one with the next strict one (or when
    /// overdue).
    pub(super) fn commit_now(&mut self, transaction: Transaction) -> Result<Committed, Error> {
        let (reply, mut answer) = oneshot::channel();
        self.commit(vec![Commit { transaction, reply }]);
        self.sync_overdue();
        self.tend_log();
        answer.try_recv().unwrap_or(Err(Error::Closed))
    }

    /// None: the time for unsynced relaxed writes has come.
    fn next_request(&mut self, queue: &Receiver<Request>) -> Result<Option<Request>, ()> {
        while let Some(chore) = self.chore() {
            match queue.recv_timeout(CHORE_QUIET) {
                Ok(request) => return Ok(Some(request)),
                Err(RecvTimeoutError::Timeout) => chore(self),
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

    /// The next step of what is done while nobody writes.
    fn chore(&self) -> Option<fn(&mut Self)> {
        let now = self.now();
        if !self.unsynced.is_empty() || now < self.log_restart_at {
            return None;
        }
        // Rows that are still to be deleted go with the next write. If there are many, the disk has just refused that.
        if self.needless_rows.len() < NEEDLESS_ROWS && self.memory.read().has_surplus(&self.options.history(), now) {
            return Some(Self::forget);
        }
        self.may_vacuum.then_some(Self::vacuum)
    }

    fn forget(&mut self) {
        self.evict();
        self.sync_unsynced();
        self.tend_log();
    }

    /// Takes what is queued, up to a group's limits or to a request of another kind, which is returned.
    fn collect_group(&mut self, first: Option<Request>, queue: &Receiver<Request>, commits: &mut Vec<Commit>) -> Option<Request> {
        if first.is_none() {
            self.sync_unsynced();
        }
        let mut bytes = 0;
        let mut next = first;
        loop {
            match next? {
                // After the disk stood still, all that a controller has tried meanwhile would happen, one Pod many times.
                Request::Commit { reply, .. } if reply.is_closed() => {}
                Request::Commit { transaction, reply, .. } => {
                    bytes += transaction_bytes(&transaction);
                    commits.push(Commit { transaction, reply });
                }
                other => return Some(other),
            }
            if commits.len() >= GROUP_TRANSACTIONS || bytes >= GROUP_BYTES {
                return None;
            }
            next = queue.try_recv().ok();
        }
    }

    fn commit(&mut self, commits: Vec<Commit>) {
        let (relaxed, strict): (Vec<Commit>, Vec<Commit>) = commits.into_iter().partition(|commit| commit.transaction.relaxed);
        let mut waiting = strict;
        let has_relaxed = !relaxed.is_empty();
        if has_relaxed {
            if self.may_show_unsynced(&relaxed) {
                self.commit_relaxed(relaxed);
            } else {
                waiting.splice(0..0, relaxed);
            }
        }
        if !waiting.is_empty() {
            self.commit_synced(waiting, has_relaxed);
        }
    }

    fn may_show_unsynced(&self, relaxed: &[Commit]) -> bool {
        let changes: usize = relaxed.iter().map(|commit| commit.transaction.ops.len()).sum();
        let last = self.memory.read().newest() + relaxed.len() as Revision;
        last <= self.reserved && self.unsynced.len() + changes <= RELAXED_UNSYNCED
    }

    fn stage(&self, commits: Vec<Commit>) -> (Staged, Outcomes) {
        let memory = self.memory.read();
        let mut staging = Staging::new(&memory, self.next_row);
        let outcomes = commits
            .into_iter()
            .map(|commit| {
                let outcome = staging.apply(&commit.transaction);
                (commit.reply, outcome)
            })
            .collect();
        (staging.finish(), outcomes)
    }

    fn commit_relaxed(&mut self, commits: Vec<Commit>) {
        let (staged, outcomes) = self.stage(commits);
        if !staged.changes.is_empty() {
            self.unsynced.extend(staged.changes.iter().cloned());
            let now = self.now();
            self.unsynced_since.get_or_insert(now);
        }
        self.show(staged);
        acknowledge(outcomes);
    }

    fn commit_synced(&mut self, commits: Vec<Commit>, has_relaxed: bool) {
        self.group_sizes.observe(commits.len());
        let (staged, outcomes) = self.stage(commits);
        let reserve = has_relaxed || !self.unsynced.is_empty();
        match self.write(&staged.changes, staged.revision, reserve) {
            Ok(()) => {
                self.show(staged);
                acknowledge(outcomes);
            }
            // Outcomes may rest on changes of this group that now don't exist, so all of it failed.
            Err(error) => {
                for (reply, _) in outcomes {
                    // A caller that went away needs no answer.
                    let _ = reply.send(Err(error.clone()));
                }
            }
        }
    }

    fn show(&mut self, staged: Staged) {
        self.next_row = staged.next_row;
        if staged.changes.is_empty() {
            return;
        }
        let now = self.now();
        self.memory.write().publish(staged.changes, staged.revision, now);
        self.evict();
    }

    fn evict(&mut self) {
        let (now, synced) = (self.now(), self.unsynced.first().map_or(self.next_row, |recorded| recorded.row));
        let needless = self.memory.write().evict(&self.options.history(), now, synced);
        self.needless_rows.extend(needless);
    }

    /// Makes `changes` durable together with everything that was shown before.
    fn write(&mut self, changes: &[Recorded], newest: Revision, reserve: bool) -> Result<(), Error> {
        let reserved = (reserve && self.reserved < newest + RESERVED_REVISIONS / 2).then_some(newest + RESERVED_REVISIONS);
        let delete = self.needless_rows.len() >= NEEDLESS_ROWS;
        self.write_group(changes, delete, reserved)
    }

    fn write_group(&mut self, changes: &[Recorded], delete: bool, reserved: Option<Revision>) -> Result<(), Error> {
        if delete {
            // So each page is read and written once: they are more than SQLite's cache holds.
            self.needless_rows.sort_unstable();
        }
        let all = || self.unsynced.iter().chain(changes);
        let group = Group {
            changes: all().collect(),
            needless_rows: if delete { &self.needless_rows } else { &[] },
            compacted: delete.then(|| self.memory.read().compacted()),
            reserved,
        };
        if group.is_empty() {
            return Ok(());
        }
        let bytes = all().map(recorded_bytes).sum::<usize>() + group.needless_rows.len() * DELETED_ROW_BYTES;
        let written = self.database.write(&group);
        self.outage.tell(&written);
        // On a full disk the log may be what has no more room, while the database has.
        if written.is_err() && self.now() >= self.log_restart_at && !self.database.restart_log().unwrap_or(false) {
            self.log_restart_at = self.now() + LOG_RESTART_PAUSE;
        }
        written?;
        self.log_growth += bytes + GROUP_OVERHEAD_BYTES;
        self.unsynced.clear();
        self.unsynced_since = None;
        if delete {
            self.needless_rows = Vec::new();
            self.may_vacuum = true;
        }
        self.reserved = reserved.unwrap_or(self.reserved);
        Ok(())
    }

    fn sync_overdue(&mut self) {
        let overdue = self.unsynced_since.is_some_and(|since| self.now().saturating_sub(since) >= RELAXED_SYNC_DELAY);
        if overdue {
            self.sync_unsynced();
        }
    }

    fn sync_unsynced(&mut self) {
        let newest = self.memory.read().newest();
        // The next try comes as if they had been written just now.
        if self.write(&[], newest, true).is_err() {
            self.unsynced_since = Some(self.now());
        }
    }

    pub(super) fn compact(&mut self, revision: Revision) -> Result<(), Error> {
        let needless = self.memory.write().compact(revision);
        self.needless_rows.extend(needless);
        self.write_group(&[], true, None)
    }

    pub(super) fn close(&mut self) -> Result<(), Error> {
        let newest = {
            let mut memory = self.memory.write();
            memory.close();
            memory.newest()
        };
        // Nothing beyond `newest` was shown, so the next opening goes on right there.
        let outcome = self.write_group(&[], true, Some(newest));
        if let Err(error) = &outcome {
            tracing::error!(%error, "the last sync failed");
        }
        outcome
    }

    /// One step. After a fault the next deletion of rows leads to another try.
    fn vacuum(&mut self) {
        let lasting = self.memory.read().lasting_bytes(&self.options.history());
        self.may_vacuum = self
            .database
            .vacuum(lasting as u64)
            .inspect_err(|error| tracing::warn!(%error, "the store's file stays long"))
            .unwrap_or(false);
        // Only this makes the file shorter, and step after step would fill the log, on a disk that may be full.
        if self.may_vacuum {
            self.restart_log();
        } else {
            self.database.forget_pages();
        }
    }

    fn tend_log(&mut self) {
        if self.log_growth >= CHECKPOINT_BYTES {
            self.log_growth = 0;
            self.checkpoints.nudge();
        }
        if self.checkpoints.is_log_too_long() {
            if self.now() >= self.log_restart_at {
                self.restart_log();
            }
            self.checkpoints.go_on();
        }
    }

    fn restart_log(&mut self) {
        let restarted = self.database.restart_log().inspect_err(|error| tracing::warn!(%error, "the write-ahead log stays long"));
        if !restarted.unwrap_or(false) {
            // The next checkpoint finds it too long again.
            self.log_restart_at = self.now() + LOG_RESTART_PAUSE;
        }
    }

    fn now(&self) -> Duration {
        (self.options.clock)()
    }
}

fn acknowledge(outcomes: Outcomes) {
    for (reply, outcome) in outcomes {
        // A caller that went away needs no answer; its write stays.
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

fn recorded_bytes(recorded: &Recorded) -> usize {
    let change = &recorded.change;
    change.key.len() + change.entry.as_ref().map_or(0, |entry| entry.value.len())
}
