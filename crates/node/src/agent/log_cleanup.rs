//! Removes the logs of Pods that were over when they were deleted. Nothing else is left of those, and they go by the thousand.
//!
//! In: directories. Out: nothing. Never: more than one thread; a failure that anybody waits for: the next agent finds what has stayed.

use std::path::PathBuf;

use tokio::task::JoinSet;

use crate::host::disk;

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

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn all_go_although_one_cannot_and_the_wait_is_given_up() {
        let logs = tempfile::tempdir().unwrap();
        let of = |pod: &str| logs.path().join(pod);
        for pod in ["first", "later", "kept"] {
            std::fs::create_dir_all(of(pod).join("main")).unwrap();
            std::fs::write(of(pod).join("main/0.log"), "a line").unwrap();
        }
        let mut removal = LogRemoval::default();
        ["missing", "kept/main/0.log/no-directory", "first"].into_iter().for_each(|pod| removal.add(of(pod)));
        assert!(removal.finish().now_or_never().is_none() && !removal.is_idle());
        removal.add(of("later"));
        removal.finish().await;
        assert!(removal.is_idle());
        assert_eq!(disk::names(logs.path().to_owned()).await, ["kept"]);
    }
}
