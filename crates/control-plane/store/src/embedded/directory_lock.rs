//! Restricts a store directory to one process.
//!
//! The kernel releases the file lock when the process exits, so a crash needs no cleanup.

use std::{
    fs::{DirBuilder, File, OpenOptions, TryLockError},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::Path,
    time::Duration,
};

use crate::error::Error;

/// Name of the lock file inside the store's directory.
const LOCK_FILE: &str = "store.lock";
/// Retries before a held lock is attributed to another server. If a process is killed while
/// spawning a child, the child holds the lock until it calls `exec`.
pub const LOCK_RETRIES: u32 = 40;
/// The delay between attempts.
pub const LOCK_RETRY_DELAY: Duration = Duration::from_millis(25);

/// An exclusive lock, released on drop. The file is close-on-exec, so child processes do not keep
/// it.
#[derive(Debug)]
pub(super) struct DirectoryLock {
    _file: File,
}

/// Creates the directory and its parents with mode 0700, if missing. With `synced`, also syncs the
/// new directory entry.
pub(super) fn create_private(directory: &Path, synced: bool) -> Result<(), Error> {
    let is_new = !directory.exists();
    let created = DirBuilder::new().recursive(true).mode(0o700).create(directory);
    created
        .and_then(|()| {
            if is_new && synced { File::open(directory.join(".."))?.sync_all() } else { Ok(()) }
        })
        .map_err(|cause| Error::backend(&format!("create {}", directory.display()), cause))
}

impl DirectoryLock {
    // Sleeping is fine: opening is synchronous, happens before serving, and has to poll for the
    // lock.
    #[allow(clippy::disallowed_methods)]
    pub(super) fn acquire(directory: &Path) -> Result<Self, Error> {
        Self::acquire_with_retries(directory, || std::thread::sleep(LOCK_RETRY_DELAY))
    }

    /// Acquires the lock, calling `pause` between attempts.
    fn acquire_with_retries(directory: &Path, mut pause: impl FnMut()) -> Result<Self, Error> {
        let path = directory.join(LOCK_FILE);
        let context = || format!("lock {}", path.display());
        let file = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .mode(0o600)
            .open(&path)
            .map_err(|cause| Error::backend(&context(), cause))?;
        for retry in 0..=LOCK_RETRIES {
            match file.try_lock() {
                Ok(()) => return Ok(DirectoryLock { _file: file }),
                Err(TryLockError::WouldBlock) if retry < LOCK_RETRIES => pause(),
                Err(TryLockError::WouldBlock) => break,
                Err(TryLockError::Error(cause)) => return Err(Error::backend(&context(), cause)),
            }
        }
        Err(Error::InUse(directory.to_path_buf()))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn waits_for_briefly_held_lock() {
        let directory = tempfile::tempdir().unwrap();
        let mut held = Some(DirectoryLock::acquire(directory.path()).unwrap());
        let mut pauses = 0;
        let lock = DirectoryLock::acquire_with_retries(directory.path(), || {
            pauses += 1;
            if pauses == 3 {
                held = None;
            }
        });
        assert!(lock.is_ok());
        assert_eq!(pauses, 3);
    }

    #[test]
    fn reports_in_use_after_retries() {
        let directory = tempfile::tempdir().unwrap();
        let _held = DirectoryLock::acquire(directory.path()).unwrap();
        let mut pauses = 0;
        assert!(matches!(
            DirectoryLock::acquire_with_retries(directory.path(), || pauses += 1),
            Err(Error::InUse(_))
        ));
        assert_eq!(pauses, LOCK_RETRIES);
    }
}
