//! The embedded backend, which persists to SQLite and serves reads from memory.
//!
//! Only older history is read from disk. Writes go through one committer thread, which acknowledges
//! a strict write after syncing its group.

mod backup;
mod commit;
mod directory_lock;
mod group_sizes;
mod options;
mod outage;
mod sqlite;

#[cfg(test)]
mod tests;

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

pub use backup::{Attachment, backup, restore};
use commit::{CommitPath, Committer};
use directory_lock::DirectoryLock;
use group_sizes::GroupSizeHistogram;
pub(crate) use options::monotonic_clock;
pub use options::{
    CommitMode, EmbeddedOptions, HISTORY_AGE, HISTORY_BYTES, HISTORY_CHANGES, MonotonicClock,
    RESIDENT_BYTES,
};
use outage::FailureFlag;
pub use sqlite::vfs::dense_files::prevent_sparse_files;
use sqlite::{
    checkpoint,
    database::Database,
    history_reader::{HistoryReader, PageSnapshot},
    wal_reservation::WalReservation,
};

pub use crate::watchers::{WATCH_BUFFER_BATCHES, WATCH_BUFFER_BYTES};
use crate::{
    cache::SharedCache,
    error::Error,
    model::{Committed, Entry, Page, Revision, StoreUsage, Transaction},
    store::Store,
    term_index::TermExtractor,
    watch::{HistorySource, Watch, WatchFilter},
};

/// Name of the database file inside the store's directory.
pub const DATABASE_FILE: &str = "store.db";

/// A store in a local directory, owned by one process at a time.
pub struct EmbeddedStore {
    cache: SharedCache,
    /// Dropped (and so closed) before the lock is released.
    commits: CommitPath,
    group_sizes: Arc<GroupSizeHistogram>,
    failure_flag: FailureFlag,
    directory: PathBuf,
    _lock: DirectoryLock,
}

impl EmbeddedStore {
    /// Opens or creates the store in `directory`, which stays locked until the store is dropped or
    /// the process exits.
    ///
    /// # Errors
    ///
    /// Returns [`Error::InUse`] if another process or handle has the store open,
    /// [`Error::InvalidFormat`] if the file is not a store or has a newer schema, [`Error::Backup`]
    /// after an interrupted restore, and [`Error::Backend`] on I/O failure.
    pub fn open(directory: &Path, options: EmbeddedOptions) -> Result<Arc<Self>, Error> {
        directory_lock::create_private(directory, options.synced)?;
        let lock = DirectoryLock::acquire(directory)?;
        backup::reject_partial_restore(directory)?;
        let file = directory.join(DATABASE_FILE);
        let (database, loaded) =
            Database::open(&file, options.first_revision, (options.clock)(), options.synced)?;
        let reserved = loaded.reserved;
        let next_row = loaded.next_row;
        let cache = SharedCache::new(loaded.into_cache());
        let mode = options.commit_mode;
        // Do not reserve space for simulations, which keep many stores in memory, or for unsynced
        // stores, which serve a single Job.
        let reservation = if options.synced && mode == CommitMode::Thread {
            WalReservation::reserve(&file)
        } else {
            None
        };
        let checkpoints = checkpoint::start(&file, options.synced, reservation)?;
        let committer =
            Committer::new(database, cache.clone(), checkpoints, options, reserved, next_row);
        Ok(Arc::new(EmbeddedStore {
            cache,
            group_sizes: committer.group_sizes(),
            failure_flag: committer.failure_flag(),
            commits: CommitPath::start(committer, mode)?,
            directory: directory.to_path_buf(),
            _lock: lock,
        }))
    }

    /// Returns a reader for the on-disk changes in `(after, through]`.
    fn history_reader(&self, prefix: &str, after: Revision, through: Revision) -> HistoryReader {
        HistoryReader::new(&self.cache, &self.directory.join(DATABASE_FILE), prefix, after, through)
    }

    /// Syncs all writes, ends all watches and makes further calls fail with [`Error::Closed`].
    /// Dropping the store does the same and also unlocks the directory.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Backend`] if the final sync fails.
    pub async fn close(&self) -> Result<(), Error> {
        self.commits.close().await
    }
}

#[async_trait::async_trait]
impl Store for EmbeddedStore {
    async fn revision(&self) -> Result<Revision, Error> {
        self.cache.read().revision()
    }

    async fn get(&self, key: &str) -> Result<(Option<Entry>, Revision), Error> {
        let cache = self.cache.read();
        let revision = cache.revision()?;
        Ok((cache.entry(key).cloned(), revision))
    }

    async fn list(
        &self,
        prefix: &str,
        start: Option<&str>,
        limit: usize,
        revision: Option<Revision>,
    ) -> Result<Page, Error> {
        let mut snapshot = PageSnapshot::new(start, limit);
        let mut read_through = revision.unwrap_or(Revision::MAX);
        loop {
            let through = {
                let cache = self.cache.read();
                let through = cache.spilled_through();
                if through <= read_through {
                    return cache.list(prefix, start, limit, revision, &snapshot.states);
                }
                through
            };
            let mut reader = self.history_reader(prefix, read_through, through);
            while let Some(changes) = reader.read() {
                changes?.into_iter().for_each(|change| snapshot.undo(change));
                tokio::task::yield_now().await;
            }
            read_through = through;
        }
    }

    fn add_index(&self, prefix: &str, extract: TermExtractor) {
        self.cache.write().add_index(prefix, extract);
    }

    async fn list_by_term(&self, prefix: &str, term: &[u8]) -> Result<Option<Page>, Error> {
        self.cache.read().list_by_term(prefix, term)
    }

    async fn commit(&self, transaction: Transaction) -> Result<Committed, Error> {
        self.commits.commit(transaction).await
    }

    async fn watch_filtered(
        &self,
        prefix: &str,
        filter: Option<&WatchFilter>,
        after: Revision,
    ) -> Result<Watch, Error> {
        let mut cache = self.cache.write();
        let live = cache.watch(prefix, filter, after)?;
        let through = cache.spilled_through();
        Ok(if after < through {
            live.with_history(self.history_reader(prefix, after, through))
        } else {
            live
        })
    }

    async fn compact(&self, revision: Revision) -> Result<(), Error> {
        self.commits.compact(revision).await
    }

    fn usage(&self, directory: &str) -> StoreUsage {
        self.cache.read().usage(directory)
    }

    fn size(&self, key: &str) -> usize {
        self.cache.read().size(key)
    }

    fn metrics(&self) -> String {
        self.group_sizes.encode_metrics() + &self.failure_flag.encode_metrics()
    }
}
