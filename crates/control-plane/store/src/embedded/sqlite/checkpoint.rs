//! Checkpoints the WAL on a background thread.
//!
//! Passive checkpoints take no lock that writers need. Under continuous writes SQLite never
//! restarts the WAL itself, so the thread asks the committer to do that. It also keeps disk space
//! reserved past the end of the WAL.

use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc::{Receiver, SyncSender, sync_channel},
    },
    thread::JoinHandle,
};

use rusqlite::Connection;

use super::{
    database::{PAGE_BYTES, connect},
    wal_reservation::WalReservation,
};
use crate::{
    embedded::options::{CHECKPOINTS_BEFORE_RESTART, WAL_RESTART_BYTES},
    error::Error,
};

/// The committer's handle to the checkpoint thread, which exits when this is dropped.
#[derive(Debug)]
pub(crate) struct CheckpointHandle {
    requests: Option<SyncSender<()>>,
    restart_needed: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

/// Starts the checkpoint thread for the database in `file`.
pub(crate) fn start(
    file: &Path,
    synced: bool,
    reservation: Option<WalReservation>,
) -> Result<CheckpointHandle, Error> {
    let worker = CheckpointWorker::open(file, synced, reservation)?;
    // One pending request covers all later ones.
    let (requests, receiver) = sync_channel(1);
    let restart_needed = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&restart_needed);
    let thread = std::thread::Builder::new()
        .name("store-checkpoint".into())
        .spawn(move || worker.run(&receiver, &flag))
        .map_err(|cause| Error::backend("start the checkpoint thread", cause))?;
    Ok(CheckpointHandle { requests: Some(requests), restart_needed, thread: Some(thread) })
}

/// The state of the checkpoint thread.
struct CheckpointWorker {
    connection: Connection,
    reservation: Option<WalReservation>,
}

impl CheckpointWorker {
    fn open(file: &Path, synced: bool, reservation: Option<WalReservation>) -> Result<Self, Error> {
        Ok(CheckpointWorker { connection: connect(file, synced)?, reservation })
    }

    fn run(self, receiver: &Receiver<()>, restart_needed: &AtomicBool) {
        // A failure only lets the WAL grow until the next request.
        let checkpoint =
            || self.checkpoint().inspect_err(|error| tracing::warn!(%error, "checkpoint failed"));
        // A pending restart copies everything itself, and would fail during a concurrent
        // checkpoint.
        for () in receiver.iter().filter(|()| !restart_needed.load(Ordering::Acquire)) {
            if (0..CHECKPOINTS_BEFORE_RESTART)
                .all(|_| checkpoint().is_ok_and(|wal_bytes| wal_bytes > WAL_RESTART_BYTES))
            {
                restart_needed.store(true, Ordering::Release);
            }
        }
    }

    /// Runs a passive checkpoint, which `vfs` also syncs. Returns the WAL size in bytes.
    fn checkpoint(&self) -> Result<u64, Error> {
        let frames = self
            .connection
            .query_row("PRAGMA wal_checkpoint(PASSIVE)", [], |row| row.get::<_, i64>(1));
        // The count is negative while the committer restarts the WAL.
        let frames = u64::try_from(
            frames.map_err(|cause| Error::backend("checkpoint the write-ahead log", cause))?,
        )
        .unwrap_or(0);
        let wal_bytes = frames.saturating_mul(PAGE_BYTES as u64);
        if let Some(reservation) = &self.reservation {
            reservation.extend(wal_bytes);
        }
        Ok(wal_bytes)
    }
}

impl CheckpointHandle {
    /// Requests a checkpoint without blocking.
    pub(crate) fn request(&self) {
        if let Some(requests) = &self.requests {
            // A full channel means that a request is already pending.
            let _ = requests.try_send(());
        }
    }

    /// Returns whether the WAL has exceeded its limit. If so, checkpoints pause until `resume` is
    /// called.
    pub(crate) fn is_restart_needed(&self) -> bool {
        self.restart_needed.load(Ordering::Acquire)
    }

    pub(crate) fn resume(&self) {
        self.restart_needed.store(false, Ordering::Release);
    }
}

impl Drop for CheckpointHandle {
    fn drop(&mut self) {
        self.requests = None;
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
    fn requests_restart_only_for_large_wal() {
        // (WAL bytes, restart already pending, (checkpointed, restart needed afterwards))
        let short = WAL_RESTART_BYTES / 2;
        let long = WAL_RESTART_BYTES;
        for (bytes, restart_pending, expected) in [
            (short, false, (true, false)),
            (long, false, (true, true)),
            (long, true, (false, true)),
        ] {
            let directory = tempfile::tempdir().unwrap();
            let file = directory.path().join("store.db");
            let writer = connect(&file, false).unwrap();
            writer
                .execute_batch(&format!(
                    "CREATE TABLE filling (bytes BLOB); \
                 INSERT INTO filling VALUES (zeroblob({bytes}))"
                ))
                .unwrap();
            let mut checkpoints = start(&file, true, None).unwrap();
            checkpoints.restart_needed.store(restart_pending, Ordering::Release);
            checkpoints.request();
            checkpoints.requests = None;
            checkpoints.thread.take().unwrap().join().unwrap();
            assert_eq!(
                (file.metadata().unwrap().len() > bytes, checkpoints.is_restart_needed()),
                expected,
                "{bytes}"
            );
        }
    }
}
