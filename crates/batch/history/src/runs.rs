//! File locks that show which `piecework run` processes are alive.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    path::{Path, PathBuf},
};

use parking_lot::Mutex;
use piecework_content::Digest;

use crate::{Result, database::Database, directory, lock};

const DIRECTORY: &str = "runs";

/// The locks that one archive handle holds, by run ID.
#[derive(Default)]
pub(crate) struct RunLocks(Mutex<BTreeMap<String, File>>);

fn lock_path(root: &Path, run: &str) -> PathBuf {
    root.join(DIRECTORY).join(Digest::of(run.as_bytes()).hex())
}

impl RunLocks {
    pub(crate) fn hold(&self, database: &Database, run: &str) -> Result<()> {
        let Some(root) = &database.directory else { return Ok(()) };
        let mut held = self.0.lock();
        if !held.contains_key(run) {
            let _lock = directory::lock(root)?;
            piecework_fs::private::make_directory(&root.join(DIRECTORY))?;
            let file = lock::open(&lock_path(root, run), lock::Mode::Shared)?;
            held.insert(run.to_owned(), file);
        }
        Ok(())
    }

    /// Returns the dead runs that have active records, and removes unused lock files.
    pub(crate) fn list_abandoned(database: &Database) -> Result<Vec<String>> {
        let Some(root) = &database.directory else { return Ok(Vec::new()) };
        let sql = "SELECT DISTINCT run FROM jobs WHERE ended IS NULL AND run IS NOT NULL";
        let mut runs: Vec<String> = database.read(|db| db.query_all(sql, [], |row| row.get(0)))?;
        let _lock = directory::lock(root)?;
        for entry in fs::read_dir(root.join(DIRECTORY)).into_iter().flatten() {
            let path = entry?.path();
            if lock::claim_unused(&path).is_some() {
                fs::remove_file(path)?;
            }
        }
        runs.retain(|run| !lock_path(root, run).exists());
        Ok(runs)
    }
}
