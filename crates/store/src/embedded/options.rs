//! Limits of the embedded store, and the clock that it is given.
//!
//! In: choices of the opener. Out: named numbers. Never: a limit written down elsewhere.

use std::sync::Arc;
use std::time::Duration;

use crate::history::{HistoryLimits, ResidentLimits};

/// Requests that wait for the committer before further callers wait for a slot.
pub const QUEUED_REQUESTS: usize = 4096;
/// A transaction takes one more of these slots for every so many bytes: its caller may have gone, and with it all that held others back.
pub const SLOT_BYTES: usize = 64 << 10;
/// Transactions that one group commit (one sync) takes at most.
pub const GROUP_TRANSACTIONS: usize = 1024;
/// Bytes of keys and values after which a group takes no further transaction.
pub const GROUP_BYTES: usize = 8 << 20;
/// Transactions that get their sync although every processor has other work: less than half of the API server's seats for writes, so that
/// some are prepared while the others are synced.
pub const SMALL_GROUP_TRANSACTIONS: usize = 24;
/// How long fewer wait for more, or for a processor that is idle.
pub const SMALL_GROUP_TIMEOUT: Duration = Duration::from_millis(8);
/// A group of so many shows that many write: a few more than those seats, so controllers and nodes are among them.
pub const MANY_WRITERS: usize = 68;
/// Transactions that a sync waits for where many write.
pub const LARGE_GROUP_TRANSACTIONS: usize = 96;
/// How long fewer wait then.
pub const LARGE_GROUP_TIMEOUT: Duration = Duration::from_millis(24);
/// Syncs that wait for a large group after many were seen to write.
pub const LARGE_GROUP_SYNCS: usize = 32;
/// Syncs in a row that wait for one to find that out.
pub const TRIAL_SYNCS: usize = 2;
/// Full small groups between two such trials.
pub const SMALL_GROUPS_BETWEEN_TRIALS: usize = 128;
/// How long a relaxed write that nobody else's sync carries along may stay unsynced.
pub const RELAXED_SYNC_DELAY: Duration = Duration::from_millis(100);
/// Relaxed changes that may be unsynced; beyond, relaxed writes wait for the sync like all others.
pub const RELAXED_UNSYNCED: usize = 1024;
/// Revisions reserved durably ahead of relaxed writes, so that after a crash none that was shown is given out again.
pub const RESERVED_REVISIONS: u64 = 10_000;
/// Batches a watcher may be behind before it is told `Compacted` and dropped. A batch holds what one sync made visible.
pub const WATCH_BUFFER_BATCHES: usize = 4096;
/// Bytes of keys and values (plus a fixed cost per change) that may wait for a watcher before the next batch drops it in the same way.
pub const WATCH_BUFFER_BYTES: usize = 64 << 20;
/// Changes kept for watches and for lists at a revision, on disk.
pub const HISTORY_CHANGES: usize = 500_000;
/// Bytes of keys and values (plus a fixed cost per change) kept as history.
pub const HISTORY_BYTES: usize = 512 << 20;
/// Age from which a change is forgotten although the other limits have room. The promise is 5 minutes (spec/api.md 6.4).
pub const HISTORY_AGE: Duration = Duration::from_secs(600);
/// Revisions whose rows are deleted at a time, twice what a group adds. A busy minute grows old all at once, and its rows may have to be
/// read from the disk first: all writes would wait for that.
pub const FORGOTTEN_AT_ONCE: usize = 2 * GROUP_TRANSACTIONS;
/// Bytes of the newest history that are also in memory, counted in the same way: who watches from further back is served from disk.
pub const RESIDENT_BYTES: usize = 8 << 20;
/// Age from which a change is on disk only.
pub const RESIDENT_AGE: Duration = Duration::from_secs(15);
/// Estimated growth of the write-ahead log after which it is copied into the database, beside the commit path.
pub const CHECKPOINT_BYTES: usize = 4 << 20;
/// Size of the write-ahead log from which the committer itself restarts it between two groups. To write over a file costs less than to make
/// it longer.
pub const WAL_RESTART_BYTES: u64 = 8 << 20;
/// Checkpoints before such a restart. Each copies what came during the one before, so little is left for the time in which writes wait.
pub const CHECKPOINTS_IN_A_ROW: usize = 3;
/// Bytes that the file of the write-ahead log keeps when that is restarted.
pub const WAL_LIMIT_BYTES: usize = 64 << 20;
/// Bytes of the disk that the write-ahead log has before it needs them: so much can still be written when something else has filled it.
pub const WAL_ROOM_BYTES: u64 = 16 << 20;

/// Bytes of the file that may be unused, or a quarter of it if that is more: new changes go there. Beyond, it is made shorter.
pub const UNUSED_BYTES: u64 = 8 << 20;
/// Bytes by which the file is made shorter at a time, while no write waits.
pub const VACUUM_BYTES: u64 = 1 << 20;
/// Bytes in use up to which the file is rebuilt at once instead. They pass through memory and the write-ahead log, and writes wait.
pub const REBUILT_BYTES: u64 = WAL_ROOM_BYTES;

/// Time since some fixed moment; must never go back.
pub type MonotonicClock = Arc<dyn Fn() -> Duration + Send + Sync>;

/// Where commits are done.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum CommitMode {
    /// In a thread of their own, in groups. What a server uses.
    #[default]
    Thread,
    /// In the caller, one at a time; relaxed ones are synced by the next strict commit, or when a later commit finds them overdue. For
    /// simulations on tokio's paused clock: that clock runs away to the next timer whenever a task waits for another thread, and runs would
    /// not replay. A commit then blocks its task for the sync.
    Caller,
}

/// How an embedded store is opened. `default()` is what a server uses.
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
    /// A new store begins at this revision (0: where new stores begin), so that a copy goes on where its source was.
    pub first_revision: u64,
    /// Whether acknowledged writes survive the machine's end. They need not where nobody opens the store again.
    pub synced: bool,
    pub commit_mode: CommitMode,
    pub clock: MonotonicClock,
}

impl EmbeddedOptions {
    pub(super) fn history(&self) -> HistoryLimits {
        let resident = Some(ResidentLimits { bytes: self.resident_bytes, age: RESIDENT_AGE });
        HistoryLimits {
            changes: self.history_changes,
            bytes: self.history_bytes,
            age: self.history_age,
            at_once: FORGOTTEN_AT_ONCE,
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

/// The machine's monotonic clock as a value: the only place in this crate that reads one.
#[allow(clippy::disallowed_methods)] // Named adapter: the age of history is real time unless the opener passes its own clock.
pub(crate) fn monotonic_clock() -> MonotonicClock {
    let start = std::time::Instant::now();
    Arc::new(move || start.elapsed())
}
