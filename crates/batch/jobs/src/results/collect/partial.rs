//! Temporary directories for unfinished downloads. Everything here blocks.
//!
//! Each is locked while in use, so that a later download can remove those of a killed one.

use std::{
    fs::{self, File, Permissions},
    io,
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::{Path, PathBuf},
};

use parking_lot::Mutex;
use tempfile::TempDir;

use super::staging::ignore_contents;

const PREFIX: &str = ".partial-";
const LOCK_FILE: &str = "piecework.lock";
/// More files are synced with their whole filesystem, which also waits for other programs' writes.
const MAX_SINGLE_SYNCS: usize = 64;

/// A private directory that is kept out of commits and uploads. Dropping it removes it.
pub struct PartialDirectory {
    /// Closed first, because NFS cannot remove a directory with an open file.
    lock: File,
    directory: TempDir,
    /// `syncfs` reports a failed write only once, but the file may be that of a later caller.
    synced: Mutex<rustix::io::Result<()>>,
}

impl PartialDirectory {
    /// Creates one in `parent`.
    pub fn create(parent: &Path) -> io::Result<Self> {
        let directory = tempfile::Builder::new()
            .prefix(PREFIX)
            .permissions(Permissions::from_mode(0o700))
            .tempdir_in(parent)?;
        // The file gets its name only if it is locked, which not every filesystem supports.
        let unlocked = directory.path().join("unlocked");
        let lock = File::create(&unlocked)?;
        if lock.try_lock().is_ok() {
            fs::rename(unlocked, directory.path().join(LOCK_FILE))?;
        }
        ignore_contents(directory.path())?;
        Ok(Self { lock, directory, synced: Mutex::new(Ok(())) })
    }

    /// Returns the directory's path.
    pub fn path(&self) -> &Path {
        self.directory.path()
    }

    /// Creates a directory in it with the default mode.
    pub fn create_child(&self) -> io::Result<TempDir> {
        tempfile::Builder::new().permissions(Permissions::from_mode(0o777)).tempdir_in(self.path())
    }

    /// Makes the contents of `files` in it durable.
    pub fn sync(&self, files: &[PathBuf]) -> io::Result<()> {
        // Not every network filesystem passes `syncfs` on to its server.
        if files.len() > MAX_SINGLE_SYNCS && !piecework_fs::is_network_file(&self.lock) {
            // It reports the failed writes since this descriptor was opened.
            let mut synced = self.synced.lock();
            *synced = synced.and_then(|()| rustix::fs::syncfs(&self.lock));
            return Ok((*synced)?);
        }
        files.iter().try_for_each(|path| File::open(path)?.sync_data())
    }

    /// Removes those that this user's killed downloads have left in `parent`, as far as possible.
    pub fn remove_abandoned(parent: &Path) {
        let user = rustix::process::geteuid().as_raw();
        let is_unlocked = |directory: &Path| {
            let lock = File::options().read(true).write(true).open(directory.join(LOCK_FILE));
            lock.is_ok_and(|lock| lock.try_lock().is_ok())
        };
        for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
            if entry.file_name().to_string_lossy().starts_with(PREFIX)
                && entry.metadata().is_ok_and(|found| found.is_dir() && found.uid() == user)
                && is_unlocked(&entry.path())
            {
                let _ = fs::remove_dir_all(entry.path());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_sync_also_fails_the_later_ones() {
        let parent = tempfile::tempdir().unwrap();
        let partial = PartialDirectory::create(parent.path()).unwrap();
        let files = vec![PathBuf::new(); MAX_SINGLE_SYNCS + 1];
        *partial.synced.lock() = Err(rustix::io::Errno::IO);
        assert!(partial.sync(&files).is_err() && partial.sync(&files).is_err());
    }
}
