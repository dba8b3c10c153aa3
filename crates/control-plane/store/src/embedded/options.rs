//! Options and limits of the embedded store.

use std::{sync::Arc, time::Duration};

use crate::{
    history::{HistoryLimits, ResidentLimits},
    watchers::{WATCH_BUFFER_BATCHES, WATCH_BUFFER_BYTES},
};

/// The capacity of the commit queue. Further callers wait for a slot.
pub const MAX_QUEUED_REQUESTS: usize = 4096;
/// A transaction takes one extra queue slot per this many bytes. This bounds memory even if callers
/// are cancelled and release their own permits.
pub const SLOT_BYTES: usize = 64 << 10;
/// The maximum number of transactions per group commit.
pub const MAX_GROUP_TRANSACTIONS: usize = 1024;
/// The key and value bytes at which a group stops accepting transactions.
pub const MAX_GROUP_BYTES: usize = 8 << 20;
/// The longest time that a relaxed write stays unsynced.
pub const RELAXED_SYNC_DELAY: Duration = Duration::from_millis(100);
/// The maximum number of unsynced relaxed changes. Above it, relaxed writes wait for a sync like
/// strict ones.
pub const MAX_UNSYNCED_CHANGES: usize = 1024;
/// The number of revisions durably reserved for relaxed writes, so that no published revision is
/// reused after a crash.
pub const RESERVED_REVISIONS: u64 = 10_000;
/// The maximum number of changes kept on disk for watches and for lists at a revision.
pub const HISTORY_CHANGES: usize = 500_000;
/// The maximum size of the history: keys, values and a fixed cost per change.
pub const HISTORY_BYTES: usize = 512 << 20;
/// The age at which changes are pruned regardless of the other limits. The API guarantees 5 minutes
/// (spec/api.md 6.4).
pub const HISTORY_AGE: Duration = Duration::from_secs(600);
/// The maximum number of revisions pruned per step, twice what a group adds. A burst of changes
/// expires all at once, and deleting its rows may need disk reads that stall all writes.
pub const PRUNE_BATCH_REVISIONS: usize = 2 * MAX_GROUP_TRANSACTIONS;
/// The size of the recent history that is also kept in memory. Older changes are read from disk.
pub const RESIDENT_BYTES: usize = 8 << 20;
/// The age after which a change is kept only on disk.
pub const RESIDENT_AGE: Duration = Duration::from_secs(15);
/// The estimated WAL growth that triggers a background checkpoint.
pub const CHECKPOINT_BYTES: usize = 4 << 20;
/// The WAL size at which the committer restarts it between groups. Overwriting a file is cheaper
/// than extending it.
pub const WAL_RESTART_BYTES: u64 = 8 << 20;
/// The number of consecutive checkpoints before a WAL restart. Each copies what was written during
/// the previous one, leaving little to copy while writes are blocked.
pub const CHECKPOINTS_BEFORE_RESTART: usize = 3;
/// The maximum size of the WAL file after a restart.
pub const WAL_LIMIT_BYTES: usize = 64 << 20;
/// Disk space preallocated for the WAL, which remains writable if the disk fills up.
pub const WAL_RESERVED_BYTES: u64 = 16 << 20;

/// The database file is shrunk when its unused space exceeds both this and a quarter of its size.
pub const MAX_UNUSED_BYTES: u64 = 8 << 20;
/// The bytes reclaimed per incremental vacuum step while the store is idle.
pub const VACUUM_STEP_BYTES: u64 = 1 << 20;
/// A database that uses at most this many bytes is rebuilt instead of vacuumed incrementally. The
/// data passes through memory and the WAL while writes are blocked.
pub const MAX_REBUILD_BYTES: u64 = WAL_RESERVED_BYTES;

/// Returns the time since an arbitrary fixed point. Must be monotonic.
pub type MonotonicClock = Arc<dyn Fn() -> Duration + Send + Sync>;

/// Selects the thread that commits transactions.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum CommitMode {
    /// Commit in groups on a dedicated thread. Servers use this mode.
    #[default]
    Thread,
    /// Commit one transaction at a time on the calling task, blocking it during the sync. Relaxed
    /// writes are synced by the next strict commit, or by any commit once overdue.
    ///
    /// This keeps simulations deterministic: tokio's paused clock jumps to the next timer whenever
    /// a task waits for another thread.
    Caller,
}

/// Options for opening an embedded store. Servers use the defaults.
#[derive(Clone)]
pub struct EmbeddedOptions {
    /// See [`HISTORY_CHANGES`].
    pub history_changes: usize,
    /// See [`HISTORY_BYTES`].
    pub history_bytes: usize,
    /// See [`HISTORY_AGE`].
    pub history_age: Duration,
    /// See [`RESIDENT_BYTES`].
    pub resident_bytes: usize,
    /// See [`WATCH_BUFFER_BATCHES`]; at least 1.
    pub watch_buffer_batches: usize,
    /// See [`WATCH_BUFFER_BYTES`].
    pub watch_buffer_bytes: usize,
    /// The initial revision of a new store, or 0 for the default. Lets a copy continue from its
    /// source's revision.
    pub first_revision: u64,
    /// Whether acknowledged writes survive a power loss. Temporary stores can disable this.
    pub synced: bool,
    pub commit_mode: CommitMode,
    /// The time source for history expiry and sync deadlines.
    pub clock: MonotonicClock,
}

impl EmbeddedOptions {
    pub(super) fn history_limits(&self) -> HistoryLimits {
        let resident = Some(ResidentLimits { bytes: self.resident_bytes, age: RESIDENT_AGE });
        HistoryLimits {
            changes: self.history_changes,
            bytes: self.history_bytes,
            age: self.history_age,
            prune_batch: PRUNE_BATCH_REVISIONS,
            resident,
        }
    }
}

impl Default for EmbeddedOptions {
    fn default() -> Self {
        EmbeddedOptions {
            history_changes: HISTORY_CHANGES,
            history_bytes: HISTORY_BYTES,
            history_age: HISTORY_AGE,
            resident_bytes: RESIDENT_BYTES,
            watch_buffer_batches: WATCH_BUFFER_BATCHES,
            watch_buffer_bytes: WATCH_BUFFER_BYTES,
            first_revision: 0,
            synced: true,
            commit_mode: CommitMode::default(),
            clock: monotonic_clock(),
        }
    }
}

/// Returns the system's monotonic clock. This is the only place in the crate that reads it.
#[allow(clippy::disallowed_methods)] // The default for the injectable clock.
pub(crate) fn monotonic_clock() -> MonotonicClock {
    let start = std::time::Instant::now();
    Arc::new(move || start.elapsed())
}
