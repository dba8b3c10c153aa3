//! The results of a batch so far, stored in a condition of its Pod.

use std::{fmt, time::Duration};

use k8s_openapi::api::core::v1::Pod;
use piecework_api::pod::condition;

use super::{PROGRESS_CONDITION, assignment::parse_indexes};
use crate::items::ItemIndexes;

/// What the agent has recorded about a batch. The sets only grow, and are final once the Pod has a
/// terminal phase.
///
/// ```
/// use piecework_batch_api::items::batch::Progress;
///
/// let progress = Progress::parse("succeeded=0-5,7 failed=6 running=8 elapsedMs=40").unwrap();
/// assert_eq!(progress.count_finished(), 8);
/// ```
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Progress {
    pub succeeded: ItemIndexes,
    /// Items that exited with an error, timed out, could not start or died with the container.
    pub failed: ItemIndexes,
    /// The items that have started and have no result. One that is interrupted because its Pod is
    /// being stopped stays here, and fails unless [`crate::attempts::is_interrupted`].
    pub running: ItemIndexes,
    /// Items that this Pod will never start, so that others can run them before it has ended.
    pub released: ItemIndexes,
    /// The total run time of the finished items, stored in whole milliseconds.
    pub elapsed: Duration,
}

impl Progress {
    /// Reads a Pod's progress. Returns `None` if it is absent or malformed.
    pub fn from_pod(pod: &Pod) -> Option<Self> {
        Self::parse(condition(pod, PROGRESS_CONDITION)?.message.as_deref()?)
    }

    /// Parses the message of the condition, skipping unknown keys.
    pub fn parse(message: &str) -> Option<Self> {
        let mut progress = Progress::default();
        for term in message.split(' ') {
            match term.split_once('=')? {
                ("succeeded", value) => progress.succeeded = parse_indexes(value)?,
                ("failed", value) => progress.failed = parse_indexes(value)?,
                ("released", value) => progress.released = parse_indexes(value)?,
                ("running", value) => progress.running = parse_indexes(value)?,
                ("elapsedMs", value) => {
                    progress.elapsed = Duration::from_millis(value.parse().ok()?);
                }
                _ => {}
            }
        }
        Some(progress)
    }

    /// Returns the number of items that have a result.
    pub fn count_finished(&self) -> u32 {
        self.succeeded.len() + self.failed.len()
    }

    /// Returns the items without a result that fail when the Pod ends without being interrupted.
    ///
    /// Those are the running items. If no item has started, it is the first of `assigned`, so that
    /// a Pod that cannot start is not replaced forever.
    pub fn find_interrupted(&self, assigned: &ItemIndexes) -> ItemIndexes {
        match self.running.is_empty() && self.count_finished() == 0 {
            true => assigned.iter().take(1).collect(),
            false => self.running.clone(),
        }
    }

    /// Adds what a later report says, which takes nothing back.
    pub fn merge(&self, later: &Self) -> Self {
        let join = |a: &ItemIndexes, b: &ItemIndexes| -> ItemIndexes {
            a.iter().chain(b.iter()).collect()
        };
        let succeeded = join(&self.succeeded, &later.succeeded).difference(&self.failed);
        let failed = join(&self.failed, &later.failed).difference(&succeeded);
        Progress {
            running: join(&self.running, &later.running).difference(&succeeded).difference(&failed),
            succeeded,
            failed,
            released: join(&self.released, &later.released),
            elapsed: self.elapsed.max(later.elapsed),
        }
    }
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (key, indexes) in [
            ("succeeded", &self.succeeded),
            ("failed", &self.failed),
            ("released", &self.released),
            ("running", &self.running),
        ] {
            if !indexes.is_empty() {
                write!(f, "{key}={indexes} ")?;
            }
        }
        write!(f, "elapsedMs={}", self.elapsed.as_millis())
    }
}
