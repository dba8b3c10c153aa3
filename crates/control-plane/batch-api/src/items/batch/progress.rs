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
    /// The item that has started and has no result. An item that is interrupted because its Pod is
    /// being stopped stays here, and fails unless [`crate::attempts::is_interrupted`].
    pub running: Option<u32>,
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
                ("running", value) => progress.running = Some(value.parse().ok()?),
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

    /// Returns the item without a result that fails when the Pod ends without being interrupted.
    ///
    /// That is the running item. If no item has started, it is the first of `assigned`, so that a
    /// Pod that cannot start is not replaced forever.
    pub fn find_interrupted(&self, assigned: &ItemIndexes) -> Option<u32> {
        self.running.or_else(|| assigned.iter().next().filter(|_| self.count_finished() == 0))
    }
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (key, indexes) in
            [("succeeded", &self.succeeded), ("failed", &self.failed), ("released", &self.released)]
        {
            if !indexes.is_empty() {
                write!(f, "{key}={indexes} ")?;
            }
        }
        if let Some(index) = self.running {
            write!(f, "running={index} ")?;
        }
        write!(f, "elapsedMs={}", self.elapsed.as_millis())
    }
}
