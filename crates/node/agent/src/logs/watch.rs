//! Waits for a log file to grow or be replaced.
//!
//! Closing an inotify instance takes 10 to 20 ms, which even an exiting process waits for. Many
//! logs end sooner, so a log is polled at first. It is also polled while inotify is unavailable:
//! the limits are per user and shared with other processes.

use std::{
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use piecework_runtime::host::watch::DirectoryWatch;
use tokio::time::{Instant, sleep_until};

use crate::limits::{LOG_POLL_PERIOD, LOG_RETAIN_PERIOD};

/// How long a log is polled before it is watched.
const INOTIFY_DELAY: Duration = Duration::from_millis(50);

/// A watch on the directory of one log.
pub(crate) struct LogWatch {
    directory: PathBuf,
    inotify: Option<DirectoryWatch>,
    started: Instant,
    next_poll: Instant,
}

impl LogWatch {
    pub(crate) fn new(log: &Path) -> Self {
        let directory = log.parent().unwrap_or(Path::new(".")).to_owned();
        let now = Instant::now();
        Self { directory, inotify: None, started: now, next_poll: now }
    }

    /// Resolves when the log may have changed since the last call. Cancel safe.
    pub(crate) async fn changed(&mut self) -> io::Result<()> {
        if let Some(inotify) = &self.inotify {
            return inotify.changed().await;
        }
        sleep_until(self.next_poll).await;
        let mut period = LOG_RETAIN_PERIOD;
        if self.started.elapsed() >= INOTIFY_DELAY {
            // The caller reads again after this, so no change is missed.
            let mask = libc::IN_MODIFY | libc::IN_CLOSE_WRITE | libc::IN_MOVED_TO;
            self.inotify = DirectoryWatch::new(&self.directory, mask).ok();
            period = LOG_POLL_PERIOD;
        }
        self.next_poll = Instant::now() + period;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{sleep, timeout};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn polls_until_inotify_is_available() {
        let root = tempfile::tempdir().unwrap();
        let log = root.path().join("main/0.log");
        let mut watch = LogWatch::new(&log);
        let mut wakes = async || timeout(10 * LOG_POLL_PERIOD, watch.changed()).await.is_ok();
        sleep(INOTIFY_DELAY).await;
        assert!(wakes().await && wakes().await, "a missing directory cannot be watched");
        std::fs::create_dir(root.path().join("main")).unwrap();
        assert!(wakes().await);
        assert!(!wakes().await, "nothing has changed");
        tokio::time::resume();
        std::fs::write(&log, "line").unwrap();
        assert!(wakes().await);
    }
}
