//! Preallocates disk space for the WAL, so that the store stays writable for a while on a full
//! disk. Freeing space requires writes first, such as recording a deletion or a Pod's final status.
//!
//! `WAL_RESERVED_BYTES` past the end of the WAL are allocated on open and after each checkpoint,
//! provided that `MIN_FREE_BYTES` are free. Growth between checkpoints uses up the reservation.
//! This is best effort and leaves the WAL's content and length unchanged. ext4 and XFS honor the
//! reservation; other filesystems may not.

use std::{
    fs::{File, OpenOptions},
    io,
    path::Path,
};

use rustix::fs::{FallocateFlags, fallocate, fstatvfs};

use super::database::wal_path;
use crate::embedded::options::WAL_RESERVED_BYTES;

/// The free disk space required to reserve more. The remainder is left for other uses, including
/// startup.
const MIN_FREE_BYTES: u64 = 64 << 20;

/// A handle to the WAL. The space stays reserved until a clean shutdown deletes the file.
#[derive(Debug)]
pub(crate) struct WalReservation(File);

impl WalReservation {
    /// Reserves space while the store is opening. The WAL must have no writers yet.
    pub(crate) fn reserve(database: &Path) -> Option<Self> {
        let wal = OpenOptions::new().write(true).open(wal_path(database)).ok()?;
        let length = wal.metadata().ok()?.len();
        let reservation = WalReservation(wal);
        if reservation.allocate_after(length).is_err() {
            // ext4 keeps a partial allocation. Truncating to the current length releases it.
            let _ = reservation.0.set_len(length);
        }
        Some(reservation)
    }

    /// Reserves space after `end`. A partial allocation is kept, because concurrent writers may
    /// already use it.
    pub(crate) fn extend(&self, end: u64) {
        if let Err(error) = self.allocate_after(end) {
            tracing::debug!(%error, "failed to preallocate space for the write-ahead log");
        }
    }

    fn allocate_after(&self, end: u64) -> io::Result<()> {
        let disk = fstatvfs(&self.0)?;
        if disk.f_bavail.saturating_mul(disk.f_frsize) >= MIN_FREE_BYTES {
            fallocate(&self.0, FallocateFlags::KEEP_SIZE, end, WAL_RESERVED_BYTES)?;
        }
        Ok(())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;
    use crate::embedded::{
        CommitMode, DATABASE_FILE, EmbeddedOptions, EmbeddedStore,
        sqlite::{checkpoint, database::connect},
    };

    /// Creates a temporary directory, and checks that its filesystem can preallocate a log.
    fn create_checked_tempdir() -> tempfile::TempDir {
        let directory = tempfile::tempdir().unwrap();
        let probe = File::create(directory.path().join("probe")).unwrap();
        let disk = fstatvfs(&probe).unwrap();
        // Require twice the minimum, because other tests use space concurrently.
        let free = disk.f_bavail * disk.f_frsize >= 2 * MIN_FREE_BYTES;
        let allocated = fallocate(&probe, FallocateFlags::KEEP_SIZE, 0, WAL_RESERVED_BYTES);
        std::fs::remove_file(directory.path().join("probe")).unwrap();
        assert!(
            free && allocated.is_ok(),
            "TMPDIR is nearly full or lacks fallocate: {allocated:?}"
        );
        directory
    }

    /// Counts allocated blocks, because preallocation does not change the file length.
    fn allocated_wal_bytes(directory: &Path) -> u64 {
        const BLOCK_BYTES: u64 = 512;
        std::fs::metadata(directory.join(format!("{DATABASE_FILE}-wal"))).unwrap().blocks()
            * BLOCK_BYTES
    }

    #[test]
    #[ignore = "requires fallocate and free disk space"]
    fn reserves_space_only_for_durable_threaded_stores() {
        let rows = [
            (true, CommitMode::Thread, true),
            (false, CommitMode::Thread, false),
            (true, CommitMode::Caller, false),
        ];
        for (synced, commit_mode, reserved) in rows {
            let directory = create_checked_tempdir();
            for opened in ["new", "again"] {
                let options = EmbeddedOptions { synced, commit_mode, ..EmbeddedOptions::default() };
                let store = EmbeddedStore::open(directory.path(), options).unwrap();
                let bytes = allocated_wal_bytes(directory.path());
                assert_eq!(
                    bytes >= WAL_RESERVED_BYTES,
                    reserved,
                    "{opened}, synced: {synced}, {commit_mode:?}: {bytes}"
                );
                drop(store);
            }
        }
    }

    #[test]
    #[ignore = "requires fallocate and free disk space"]
    fn reservation_follows_wal_growth() {
        let directory = create_checked_tempdir();
        let file = directory.path().join(DATABASE_FILE);
        let writer = connect(&file, false).unwrap();
        writer.execute_batch("CREATE TABLE filling (bytes BLOB)").unwrap();
        let reservation = WalReservation::reserve(&file);
        writer
            .execute_batch(&format!("INSERT INTO filling VALUES (zeroblob({WAL_RESERVED_BYTES}))"))
            .unwrap();
        let checkpoints = checkpoint::start(&file, false, reservation).unwrap();
        checkpoints.request();
        // Waits for the checkpoint.
        drop(checkpoints);
        let bytes = allocated_wal_bytes(directory.path());
        assert!(bytes >= 2 * WAL_RESERVED_BYTES, "{bytes}");
    }
}
