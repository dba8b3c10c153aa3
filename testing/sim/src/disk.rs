//! The simulated disk: a tmpfs directory in which only synced data survives a crash.
//!
//! With `CommitMode::Caller`, a strict commit is in SQLite's log when it returns, while unsynced
//! relaxed commits (Events, Leases) are only in memory. A copy of the files is therefore the state
//! after a power loss.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use piecework_store::{
    CommitMode, EmbeddedOptions, EmbeddedStore,
    embedded::{DATABASE_FILE, MonotonicClock},
};
use tempfile::TempDir;
use tokio::time::Instant;

/// How many batches the auditor may lag behind. It runs after all other tasks.
const AUDIT_BUFFER_BATCHES: usize = 1 << 20;

/// The files of one simulation, which are removed on drop.
pub struct Disk {
    directory: TempDir,
    generation: u32,
}

impl Disk {
    /// Creates an empty disk, in `/dev/shm` if it exists.
    pub fn new() -> io::Result<Self> {
        let tmpfs = Path::new("/dev/shm");
        let parent = if tmpfs.is_dir() { tmpfs.to_path_buf() } else { std::env::temp_dir() };
        Ok(Disk {
            directory: tempfile::Builder::new().prefix("piecework-sim-").tempdir_in(parent)?,
            generation: 0,
        })
    }

    /// Returns a path for files that survive crashes.
    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn store_path(&self) -> PathBuf {
        self.path(&format!("store-{}", self.generation))
    }

    /// Opens the store as the last crash left it.
    pub fn open(&self, history_changes: usize) -> Result<Arc<EmbeddedStore>, String> {
        let start = Instant::now();
        let clock: MonotonicClock = Arc::new(move || -> Duration { start.elapsed() });
        let options = EmbeddedOptions {
            commit_mode: CommitMode::Caller,
            clock,
            history_changes,
            watch_buffer_batches: AUDIT_BUFFER_BATCHES,
            watch_buffer_bytes: usize::MAX,
            ..EmbeddedOptions::default()
        };
        EmbeddedStore::open(&self.store_path(), options).map_err(|error| error.to_string())
    }

    /// Discards unsynced data by copying the files to a new directory. The open store keeps the old
    /// directory, which is never read again.
    pub fn crash(&mut self) -> io::Result<()> {
        let before = self.store_path();
        self.generation += 1;
        let after = self.store_path();
        fs::create_dir(&after)?;
        for name in [DATABASE_FILE.to_owned(), format!("{DATABASE_FILE}-wal")] {
            match fs::copy(before.join(&name), after.join(&name)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    /// Returns the number of crashes so far.
    pub fn generation(&self) -> u32 {
        self.generation
    }
}
