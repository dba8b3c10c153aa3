//! Room on the disk that the write-ahead log has before it needs it. Who makes room on a full disk has to write first: that something is to
//! go, or how it ended. Without this the disk would stay full.
//!
//! In: the log's file, and where the log ends. Out: up to `WAL_ROOM_BYTES` behind that end which nobody else gets: taken when the store is
//! opened and after each checkpoint, while `LEAST_FREE_BYTES` are free. ext4 and XFS keep them for the log; other filesystems may not. What
//! the log grows by between two checkpoints comes out of the room.
//! Never: a change of what is in the log, or of its length; an error: without the room, writes only end sooner.

use std::fs::{File, OpenOptions};
use std::io;
use std::path::Path;

use rustix::fs::{FallocateFlags, fallocate, fstatvfs};

use super::database::log_of;
use crate::embedded::options::WAL_ROOM_BYTES;

/// Bytes of the disk that must be free for the write-ahead log to take its room. The last ones are for everybody: a start needs some too.
const LEAST_FREE_BYTES: u64 = 64 << 20;

/// The open log. What was taken is the log's for as long as that exists: until the store is closed in good order.
#[derive(Debug)]
pub(crate) struct WalReservation(File);

impl WalReservation {
    /// For a store that is being opened: nobody may write to the log yet.
    pub(crate) fn take(database: &Path) -> Option<Self> {
        let log = OpenOptions::new().write(true).open(log_of(database)).ok()?;
        let length = log.metadata().ok()?.len();
        let room = WalReservation(log);
        if room.take_behind(length).is_err() {
            // ext4 keeps what it found before the disk was full. The same length again gives that back.
            let _ = room.0.set_len(length);
        }
        Some(room)
    }

    /// Beside writers, so a part that an error leaves stays: its first bytes may be written to already.
    pub(crate) fn follow(&self, end: u64) {
        if let Err(error) = self.take_behind(end) {
            tracing::debug!(%error, "the write-ahead log has no further room of its own");
        }
    }

    fn take_behind(&self, end: u64) -> io::Result<()> {
        let disk = fstatvfs(&self.0)?;
        if disk.f_bavail.saturating_mul(disk.f_frsize) >= LEAST_FREE_BYTES {
            fallocate(&self.0, FallocateFlags::KEEP_SIZE, end, WAL_ROOM_BYTES)?;
        }
        Ok(())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;
    use crate::embedded::sqlite::{checkpoint, database::connect};
    use crate::embedded::{CommitMode, DATABASE_FILE, EmbeddedOptions, EmbeddedStore};

    /// Creates a temporary directory, and checks that its filesystem can preallocate a log.
    fn directory() -> tempfile::TempDir {
        let directory = tempfile::tempdir().unwrap();
        let probe = File::create(directory.path().join("probe")).unwrap();
        let disk = fstatvfs(&probe).unwrap();
        // Twice: other tests take room at the same time.
        let free = disk.f_bavail * disk.f_frsize >= 2 * LEAST_FREE_BYTES;
        let given = fallocate(&probe, FallocateFlags::KEEP_SIZE, 0, WAL_ROOM_BYTES);
        std::fs::remove_file(directory.path().join("probe")).unwrap();
        assert!(free && given.is_ok(), "TMPDIR is nearly full or lacks fallocate: {given:?}");
        directory
    }

    /// Blocks are counted: the length grows only as the log is written.
    fn log_bytes(directory: &Path) -> u64 {
        const BLOCK_BYTES: u64 = 512;
        std::fs::metadata(directory.join(format!("{DATABASE_FILE}-wal"))).unwrap().blocks() * BLOCK_BYTES
    }

    #[test]
    #[ignore = "requires fallocate and free disk space"]
    fn an_open_store_has_it_where_writes_matter() {
        let rows = [(true, CommitMode::Thread, true), (false, CommitMode::Thread, false), (true, CommitMode::Caller, false)];
        for (synced, commit_mode, taken) in rows {
            let directory = directory();
            for opened in ["new", "again"] {
                let options = EmbeddedOptions { synced, commit_mode, ..EmbeddedOptions::default() };
                let store = EmbeddedStore::open(directory.path(), options).unwrap();
                let bytes = log_bytes(directory.path());
                assert_eq!(bytes >= WAL_ROOM_BYTES, taken, "{opened}, synced: {synced}, {commit_mode:?}: {bytes}");
                drop(store);
            }
        }
    }

    #[test]
    #[ignore = "requires fallocate and free disk space"]
    fn it_stays_ahead_of_a_log_that_grows() {
        let directory = directory();
        let file = directory.path().join(DATABASE_FILE);
        let writer = connect(&file, false).unwrap();
        writer.execute_batch("CREATE TABLE filling (bytes BLOB)").unwrap();
        let room = WalReservation::take(&file);
        writer.execute_batch(&format!("INSERT INTO filling VALUES (zeroblob({WAL_ROOM_BYTES}))")).unwrap();
        let checkpoints = checkpoint::start(&file, false, room).unwrap();
        checkpoints.nudge();
        // Waits for the checkpoint.
        drop(checkpoints);
        let bytes = log_bytes(directory.path());
        assert!(bytes >= 2 * WAL_ROOM_BYTES, "{bytes}");
    }
}
