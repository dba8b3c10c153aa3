//! Removes the logs of Pods that were over when they were deleted. Nothing else is left of those, and they go by the thousand.
//!
//! In: directories. Out: nothing. Never: more than one thread; a failure that anybody waits for: the next agent finds what has stayed.

use std::path::PathBuf;

use tokio::task::JoinSet;

use super::disk;

#[derive(Default)]
pub struct LogRemoval {
    /// At most one for each Pod that the node had.
    waiting: Vec<PathBuf>,
    under_way: JoinSet<()>,
}

impl LogRemoval {
    pub fn add(&mut self, directory: PathBuf) {
        self.waiting.push(directory);
    }

    /// Ends when all are removed. Dropping it loses nothing.
    pub async fn finish(&mut self) {
        while !self.is_idle() {
            if self.under_way.is_empty() {
                self.under_way.spawn(disk::remove_directories(std::mem::take(&mut self.waiting)));
            }
            self.under_way.join_next().await;
        }
    }

    pub fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.under_way.is_empty()
    }
}
