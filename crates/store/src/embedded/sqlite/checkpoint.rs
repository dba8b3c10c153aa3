//! Copies the write-ahead log into the database beside the commit path.
//!
//! In: a nudge from the committer. Out: a shorter log, or the wish that the committer restart it (writers never leave a gap by themselves);
//! room behind the log's end.
//! Never: blocks a commit; the passive checkpoint takes no lock that writers need.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::JoinHandle;

use rusqlite::Connection;

use super::database::{PAGE_BYTES, connect};
use super::wal_reservation::WalReservation;
use crate::embedded::options::{CHECKPOINTS_IN_A_ROW, WAL_RESTART_BYTES};
use crate::error::Error;

/// The committer's end. Dropping it ends the thread.
#[derive(Debug)]
pub(crate) struct Checkpoints {
    nudges: Option<SyncSender<()>>,
    log_too_long: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

pub(crate) fn start(file: &Path, synced: bool, room: Option<WalReservation>) -> Result<Checkpoints, Error> {
    let copier = Copier::open(file, synced, room)?;
    // One nudge may wait: what it asks for covers all that came later.
    let (nudges, inbox) = sync_channel(1);
    let log_too_long = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&log_too_long);
    let thread = std::thread::Builder::new()
        .name("store-checkpoint".into())
        .spawn(move || copier.run(&inbox, &flag))
        .map_err(|cause| Error::backend("start the checkpoint thread", cause))?;
    Ok(Checkpoints { nudges: Some(nudges), log_too_long, thread: Some(thread) })
}

/// The thread's end.
struct Copier {
    connection: Connection,
    page_bytes: u64,
    room: Option<WalReservation>,
}

impl Copier {
    fn open(file: &Path, synced: bool, room: Option<WalReservation>) -> Result<Self, Error> {
        let connection = connect(file, synced)?;
        // A file that an older version made keeps its own.
        let page_bytes = connection.pragma_query_value(None, "page_size", |row| row.get(0)).map_or(PAGE_BYTES as u64, i64::cast_unsigned);
        Ok(Copier { connection, page_bytes, room })
    }

    fn run(self, inbox: &Receiver<()>, log_too_long: &AtomicBool) {
        // After a fault the log only grows; the next nudge tries again.
        let copy = || self.copy().inspect_err(|error| tracing::warn!(%error, "checkpoint failed"));
        // The restart copies all, and would fail if it met a checkpoint.
        for () in inbox.iter().filter(|()| !log_too_long.load(Ordering::Acquire)) {
            if (0..CHECKPOINTS_IN_A_ROW).all(|_| copy().is_ok_and(|log_bytes| log_bytes > WAL_RESTART_BYTES)) {
                log_too_long.store(true, Ordering::Release);
            }
        }
    }

    /// What is copied is synced too (`vfs`). Out: the bytes of the log.
    fn copy(&self) -> Result<u64, Error> {
        let frames = self.connection.query_row("PRAGMA wal_checkpoint(PASSIVE)", [], |row| row.get::<_, i64>(1));
        // Negative: the committer is restarting it.
        let frames = u64::try_from(frames.map_err(|cause| Error::backend("copy the write-ahead log", cause))?).unwrap_or(0);
        let log_bytes = frames.saturating_mul(self.page_bytes);
        if let Some(room) = &self.room {
            room.follow(log_bytes);
        }
        Ok(log_bytes)
    }
}

impl Checkpoints {
    /// Asks for a checkpoint; never waits.
    pub(crate) fn nudge(&self) {
        if let Some(nudges) = &self.nudges {
            // Full: one is pending already.
            let _ = nudges.try_send(());
        }
    }

    /// Whether the log has outgrown its limit. Then no checkpoint begins before `go_on`.
    pub(crate) fn is_log_too_long(&self) -> bool {
        self.log_too_long.load(Ordering::Acquire)
    }

    pub(crate) fn go_on(&self) {
        self.log_too_long.store(false, Ordering::Release);
    }
}

impl Drop for Checkpoints {
    fn drop(&mut self) {
        self.nudges = None;
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("the store's checkpoint thread panicked");
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn any_log_is_copied_and_only_a_long_one_is_to_be_restarted() {
        // (bytes in the log, whether a restart is awaited before; whether they are copied, and whether one is awaited then)
        let (short, long) = (WAL_RESTART_BYTES / 2, WAL_RESTART_BYTES);
        for (bytes, awaited, expected) in [(short, false, (true, false)), (long, false, (true, true)), (long, true, (false, true))] {
            let directory = tempfile::tempdir().unwrap();
            let file = directory.path().join("store.db");
            let writer = connect(&file, false).unwrap();
            writer.execute_batch(&format!("CREATE TABLE filling (bytes BLOB); INSERT INTO filling VALUES (zeroblob({bytes}))")).unwrap();
            let mut checkpoints = start(&file, true, None).unwrap();
            checkpoints.log_too_long.store(awaited, Ordering::Release);
            checkpoints.nudge();
            checkpoints.nudges = None;
            checkpoints.thread.take().unwrap().join().unwrap();
            assert_eq!((file.metadata().unwrap().len() > bytes, checkpoints.is_log_too_long()), expected, "{bytes}");
        }
    }
}
