//! The embedded backend: SQLite for durability, memory for every read but those of a past that is some time ago.
//!
//! In: the contract's calls. Out: answers from memory; writes go through one committer thread that syncs whole groups.
//! Never: touches the database to read the present; acknowledges a strict write before its sync.

mod backup;
mod commit;
mod directory_lock;
mod group_sizes;
mod options;
mod outage;
mod sqlite;

#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::sync::Arc;

pub use backup::{Attachment, backup, restore};
pub(crate) use options::monotonic_clock;
pub use options::{
    CHECKPOINT_BYTES, CommitMode, EmbeddedOptions, GROUP_BYTES, GROUP_TRANSACTIONS, HISTORY_AGE, HISTORY_BYTES, HISTORY_CHANGES,
    MonotonicClock, QUEUED_REQUESTS, RELAXED_SYNC_DELAY, RELAXED_UNSYNCED, RESERVED_REVISIONS, RESIDENT_AGE, RESIDENT_BYTES,
    WAL_LIMIT_BYTES, WAL_ROOM_BYTES, WATCH_BUFFER_BATCHES, WATCH_BUFFER_BYTES,
};

use crate::error::Error;
use crate::memory::SharedMemory;
use crate::model::{Committed, Entry, Held, Page, Revision, Transaction};
use crate::store::Store;
use crate::watch::{Earlier, Watch};
use commit::{CommitPath, Committer};
use directory_lock::DirectoryLock;
use group_sizes::GroupSizes;
use outage::Failing;
use sqlite::checkpoint;
use sqlite::database::Database;
use sqlite::history_reader::{PastChanges, PastOfPage};
use sqlite::wal_reservation::WalReservation;

/// Name of the database file inside the store's directory.
pub const DATABASE_FILE: &str = "store.db";

/// A store in one directory of this machine, owned by one process at a time.
pub struct EmbeddedStore {
    memory: SharedMemory,
    /// Dropped (and so closed) before the lock is released.
    commits: CommitPath,
    group_sizes: Arc<GroupSizes>,
    failing: Failing,
    directory: PathBuf,
    _lock: DirectoryLock,
}

impl EmbeddedStore {
    /// Opens (or creates) the store in `directory`, which this process then owns until the store is dropped or the process dies.
    ///
    /// Errors: `InUse` when another process (or another handle in this one) owns it; `InvalidFormat` when the file is of a newer
    /// version; `Backend` when it is unreadable.
    pub fn open(directory: &Path, options: EmbeddedOptions) -> Result<Arc<Self>, Error> {
        directory_lock::create_private(directory, options.synced)?;
        let lock = DirectoryLock::acquire(directory)?;
        backup::refuse_half_restored(directory)?;
        let file = directory.join(DATABASE_FILE);
        let (database, loaded) = Database::open(&file, options.first_revision, (options.clock)(), options.synced)?;
        let (reserved, next_row) = (loaded.reserved, loaded.next_row);
        let memory = SharedMemory::new(loaded.into_memory());
        let mode = options.commit_mode;
        // Simulations leave many stores behind, in memory; and what need not be synced is for one Job only.
        let room = if options.synced && mode == CommitMode::Thread { WalReservation::take(&file) } else { None };
        let checkpoints = checkpoint::start(&file, options.synced, room)?;
        let committer = Committer::new(database, memory.clone(), checkpoints, options, reserved, next_row);
        Ok(Arc::new(EmbeddedStore {
            memory,
            group_sizes: committer.group_sizes(),
            failing: committer.failing(),
            commits: CommitPath::start(committer, mode)?,
            directory: directory.to_path_buf(),
            _lock: lock,
        }))
    }

    /// The directory this store owns.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Changes after `after` that are not in memory any more, up to `through`.
    fn past(&self, prefix: &str, after: Revision, through: Revision) -> PastChanges {
        PastChanges::new(&self.memory, &self.directory.join(DATABASE_FILE), prefix, after, through)
    }

    /// Syncs everything, ends all watches and refuses further calls with `Closed`. Also done on drop, which alone releases the directory.
    pub async fn close(&self) -> Result<(), Error> {
        self.commits.close().await
    }
}

#[async_trait::async_trait]
impl Store for EmbeddedStore {
    async fn revision(&self) -> Result<Revision, Error> {
        self.memory.read().revision()
    }

    async fn get(&self, key: &str) -> Result<(Option<Entry>, Revision), Error> {
        let memory = self.memory.read();
        let revision = memory.revision()?;
        Ok((memory.entry(key).cloned(), revision))
    }

    async fn list(&self, prefix: &str, start: Option<&str>, limit: usize, at: Option<Revision>) -> Result<Page, Error> {
        let (mut past, mut known) = (PastOfPage::new(start, limit), at.unwrap_or(Revision::MAX));
        loop {
            let through = {
                let memory = self.memory.read();
                let through = memory.spilled_through();
                if through <= known {
                    return memory.list(prefix, start, limit, at, &past.past);
                }
                through
            };
            let mut missing = self.past(prefix, known, through);
            while let Some(changes) = missing.read() {
                changes?.into_iter().for_each(|change| past.undo(change));
                tokio::task::yield_now().await;
            }
            known = through;
        }
    }

    async fn commit(&self, transaction: Transaction) -> Result<Committed, Error> {
        self.commits.commit(transaction).await
    }

    fn keeps_order(&self) -> bool {
        true
    }

    async fn watch(&self, prefix: &str, after: Revision) -> Result<Watch, Error> {
        let mut memory = self.memory.write();
        let live = memory.watch(prefix, after)?;
        let through = memory.spilled_through();
        Ok(if after < through { live.after(self.past(prefix, after, through)) } else { live })
    }

    async fn compact(&self, revision: Revision) -> Result<(), Error> {
        self.commits.compact(revision).await
    }

    fn held(&self, directory: &str) -> Held {
        self.memory.read().held(directory)
    }

    fn size(&self, key: &str) -> usize {
        self.memory.read().size(key)
    }

    fn metrics(&self) -> String {
        self.group_sizes.text() + &self.failing.text()
    }
}
