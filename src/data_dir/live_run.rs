//! Lets the user's other commands find the temporary server of a `piecework run`.
//!
//! The credentials are in the run's kubeconfig, which only its user can read. A command holds a
//! shared lock on the run's directory, so that the server waits for it before it stops.

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    time::Duration,
};

use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use super::ephemeral;

/// Holds the [`RunInfo`] as JSON.
const INFO_FILE: &str = "run.json";
/// How long a run that has ended waits for the commands that use its server.
const READER_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// What other commands know about a run without asking its server, which may be stopped.
#[derive(Serialize, Deserialize)]
pub struct RunInfo {
    pub pid: u32,
    /// The origin of its records in the history.
    pub id: String,
    /// Whether its only item reads the run's standard input directly, and so cannot start again.
    pub shares_stdin: bool,
}

impl RunInfo {
    /// Announces the run in its working directory. A failure does not stop the run.
    pub fn publish(&self, directory: &Path) {
        if let Err(error) =
            fs::write(directory.join(INFO_FILE), serde_json::json!(self).to_string())
        {
            tracing::warn!(%error, "other commands cannot reach this run");
        }
    }
}

/// Waits a moment for the commands that use the server in `directory`. The result keeps new ones
/// away.
pub async fn wait_for_readers(directory: &Path) -> Option<File> {
    let lock = File::open(directory).ok()?;
    let locking = async {
        while lock.try_lock().is_err() {
            sleep(POLL_INTERVAL).await;
        }
    };
    timeout(READER_TIMEOUT, locking).await.ok().map(|()| lock)
}

/// A `piecework run` of this user that is in progress on this host.
pub struct LiveRun {
    pub directory: PathBuf,
    pub info: RunInfo,
    reader_lock: File,
}

impl LiveRun {
    /// Lists the runs of a data directory, newest first.
    pub fn list(data_dir: &Path) -> Vec<Self> {
        if super::check(data_dir).is_err() {
            return Vec::new();
        }
        let mut runs = Vec::from_iter(ephemeral::list_locked(data_dir).filter_map(Self::open));
        runs.sort_by_cached_key(|run| {
            let file = run.directory.join(INFO_FILE).metadata();
            std::cmp::Reverse(file.and_then(|file| file.modified()).ok())
        });
        runs
    }

    fn open(directory: PathBuf) -> Option<Self> {
        let info = serde_json::from_slice(&fs::read(directory.join(INFO_FILE)).ok()?).ok()?;
        let reader_lock = File::open(&directory).ok()?;
        reader_lock.try_lock_shared().ok()?;
        Some(Self { directory, info, reader_lock })
    }

    /// Returns whether its process is stopped, as by Ctrl-Z, so that its server cannot answer.
    pub fn is_stopped(&self) -> bool {
        crate::client::silence::is_stopped(self.info.pid.cast_signed())
    }

    /// Names the run in a message.
    pub fn describe(&self) -> String {
        format!("the `piecework run` with PID {}", self.info.pid)
    }

    /// Says how to make a stopped run answer again.
    pub fn describe_stop(&self) -> String {
        let run = self.describe();
        let pid = self.info.pid;
        format!("{run} is stopped; continue it with `fg` or `kill -CONT {pid}`")
    }

    /// Lets the run end without waiting for this command.
    pub fn release(&self) {
        let _ = self.reader_lock.unlock();
    }

    /// Resolves when the run has ended or was killed.
    pub async fn wait_for_end(&self) {
        while ephemeral::is_locked(&self.directory) {
            sleep(POLL_INTERVAL).await;
        }
    }
}
