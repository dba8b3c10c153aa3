//! Removes the log directories of Pods that had already finished when they were deleted.
//!
//! Such Pods leave only logs behind and are deleted by the thousand, so removals are batched on one
//! thread. Failures are not retried; the next agent start cleans up leftovers.

use std::path::PathBuf;

use tokio::task::JoinSet;

use crate::host::disk;

/// A queue of log directories to remove.
#[derive(Default)]
pub struct LogRemovalQueue {
    /// At most one entry per Pod.
    queued: Vec<PathBuf>,
    in_flight: JoinSet<()>,
}

impl LogRemovalQueue {
    /// Queues a directory for removal by [`Self::finish`].
    pub fn add(&mut self, directory: PathBuf) {
        self.queued.push(directory);
    }

    /// Removes all queued directories. Cancel safe.
    pub async fn finish(&mut self) {
        while !self.is_idle() {
            if self.in_flight.is_empty() {
                self.in_flight.spawn(disk::remove_directories(std::mem::take(&mut self.queued)));
            }
            self.in_flight.join_next().await;
        }
    }

    /// Returns `true` if no removal is queued or running.
    pub fn is_idle(&self) -> bool {
        self.queued.is_empty() && self.in_flight.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn removal_survives_errors_and_cancellation() {
        let logs = tempfile::tempdir().unwrap();
        let log_dir = |pod: &str| logs.path().join(pod);
        for pod in ["first", "later", "kept"] {
            std::fs::create_dir_all(log_dir(pod).join("main")).unwrap();
            std::fs::write(log_dir(pod).join("main/0.log"), "a line").unwrap();
        }
        let mut removal = LogRemovalQueue::default();
        ["missing", "kept/main/0.log/no-directory", "first"]
            .into_iter()
            .for_each(|pod| removal.add(log_dir(pod)));
        assert!(removal.finish().now_or_never().is_none() && !removal.is_idle());
        removal.add(log_dir("later"));
        removal.finish().await;
        assert!(removal.is_idle());
        assert_eq!(disk::list_names(logs.path().to_owned()).await, ["kept"]);
    }
}
