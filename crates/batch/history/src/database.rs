//! Transactions over one write connection and a pool of read connections.

use std::{
    collections::BTreeSet,
    fs::File,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use parking_lot::Mutex;
use rusqlite::TransactionBehavior::{Deferred, Immediate};

use crate::{
    Error, Result, SharedStorage,
    connection::Connection,
    directory::{self, Generation},
    salvage,
};

const MAX_IDLE_READERS: usize = 4;
/// Each new connection starts a process in PostgreSQL.
const MAX_IDLE_SHARED_READERS: usize = 16;

#[derive(Default)]
pub(crate) struct Database {
    /// At most one of these two is set, and neither in memory.
    pub(crate) directory: Option<PathBuf>,
    pub(crate) shared: Option<Arc<SharedStorage>>,
    /// The Jobs in which this handle has skipped an undecodable row.
    pub(crate) skipped_jobs: Mutex<BTreeSet<i64>>,
    /// Held while waiting for `writer`, so that a loop of transactions cannot starve other threads.
    turnstile: Mutex<()>,
    writer: Mutex<Option<Connection>>,
    readers: Mutex<Vec<Connection>>,
    /// The number of write transactions, and its value at the start of the last sync.
    writes: AtomicU64,
    synced_writes: Mutex<u64>,
}

impl Database {
    pub(crate) fn new(directory: Option<PathBuf>) -> Self {
        Database { directory, ..Database::default() }
    }

    pub(crate) fn from_shared(storage: SharedStorage) -> Self {
        Database { shared: Some(Arc::new(storage)), ..Database::default() }
    }

    pub(crate) fn is_in_memory(&self) -> bool {
        self.directory.is_none() && self.shared.is_none()
    }

    pub(crate) fn write<T>(&self, operation: impl Fn(&Connection) -> Result<T>) -> Result<T> {
        self.with_writer(|db| {
            self.writes.fetch_add(1, Ordering::SeqCst);
            db.transact(Immediate, |db| {
                if !db.is_current() {
                    return Err(Error::Damaged("it was replaced while a write waited".to_owned()));
                }
                operation(db)
            })
        })
    }

    /// Runs `operation` on a snapshot, which blocks writers only if hosts share the directory.
    pub(crate) fn read<T>(&self, operation: impl Fn(&Connection) -> Result<T>) -> Result<T> {
        if self.is_in_memory() {
            return self.with_writer(operation);
        }
        let mut reader = self.readers.lock().pop();
        let result = self.run(&mut reader, |db| db.transact(Deferred, &operation));
        let mut readers = self.readers.lock();
        let limit = if self.shared.is_some() { MAX_IDLE_SHARED_READERS } else { MAX_IDLE_READERS };
        if readers.len() < limit {
            readers.extend(reader);
        }
        result
    }

    /// Uses the write connection outside a transaction.
    pub(crate) fn with_writer<T>(&self, operation: impl Fn(&Connection) -> Result<T>) -> Result<T> {
        let turn = self.turnstile.lock();
        let mut writer = self.writer.lock();
        drop(turn);
        self.run(&mut writer, operation)
    }

    /// Runs `operation`, which Ctrl-Z does not interrupt, because other processes wait for its locks.
    fn run<T>(
        &self,
        slot: &mut Option<Connection>,
        operation: impl Fn(&Connection) -> Result<T>,
    ) -> Result<T> {
        let _unpaused = piecework_fs::pause::defer();
        let result = self.run_or_repair(slot, operation);
        if let Err(Error::Unavailable(_)) = result
            && let Some(pid) = self.directory.as_deref().and_then(directory::find_stopped_holder)
        {
            return Err(Error::Unavailable(format!(
                "the stopped process {pid} keeps it locked; continue it with `fg` or `kill -CONT {pid}`"
            )));
        }
        result
    }

    /// Runs `operation`, and again after replacing a damaged database.
    fn run_or_repair<T>(
        &self,
        slot: &mut Option<Connection>,
        operation: impl Fn(&Connection) -> Result<T>,
    ) -> Result<T> {
        let root = self.directory.as_deref();
        let db = match (slot.take().filter(|db| db.is_reusable() && db.is_current()), &self.shared)
        {
            (Some(db), _) => slot.insert(db),
            (None, Some(storage)) => slot.insert(Connection::open_postgres(storage)?),
            (None, None) => slot.insert(open(root)?),
        };
        let result = db.run(&operation);
        self.skipped_jobs.lock().extend(db.skipped_jobs.take());
        let generation = db.generation.clone();
        slot.take_if(|db| !db.is_reusable());
        match (result, root, &generation) {
            (Err(Error::Damaged(cause)), Some(root), Some(generation)) => {
                let lock = directory::lock(root)?;
                salvage::replace(generation, &cause)?;
                drop(lock);
                let result = slot.insert(open(Some(root))?).run(operation);
                slot.take_if(|db| !db.is_reusable());
                result
            }
            (result, ..) => result,
        }
    }

    /// Callers that wait for a sync in progress share the next one.
    pub(crate) fn sync(&self) -> Result<()> {
        let needed = self.writes.load(Ordering::SeqCst);
        let mut synced = self.synced_writes.lock();
        // PostgreSQL syncs each commit.
        if *synced < needed && self.shared.is_none() {
            let covered = self.writes.load(Ordering::SeqCst);
            // Taking the write connection waits for a commit that is in progress.
            sync_file(self.with_writer(|db| Ok(locate_wal(db)))?)?;
            *synced = covered;
        }
        Ok(())
    }

    /// Like [`Self::read`], but returns only what a power failure cannot take back. Any process can
    /// see a commit before its writer has synced it.
    pub(crate) fn read_durable<T>(
        &self,
        operation: impl Fn(&Connection) -> Result<T>,
    ) -> Result<T> {
        let (value, wal) = self.read(|db| Ok((operation(db)?, locate_wal(db))))?;
        sync_file(wal).map(|()| value)
    }
}

/// Connects to the archive in `root`, replacing it if it is damaged, or creates one in memory.
fn open(root: Option<&Path>) -> Result<Connection> {
    let Some(root) = root else { return Connection::open_in_memory() };
    let _lock = directory::lock(root)?;
    let generation = Generation::find_current(root)?;
    match Connection::open_generation(&generation) {
        Err(Error::Damaged(cause)) => {
            Connection::open_generation(&salvage::replace(&generation, &cause)?)
        }
        // Even a reader needs room for the index of the WAL, unless it is the only connection.
        Err(Error::Full) => Connection::open_exclusive(&generation),
        other => other,
    }
}

fn locate_wal(db: &Connection) -> Option<PathBuf> {
    db.generation.as_ref().map(Generation::wal)
}

fn sync_file(wal: Option<PathBuf>) -> Result<()> {
    if let Some(wal) = wal {
        // Closing a file releases the process's POSIX locks, but SQLite holds none on the WAL.
        directory::ignore_missing(File::open(wal).and_then(|file| file.sync_data()))?;
    }
    Ok(())
}
