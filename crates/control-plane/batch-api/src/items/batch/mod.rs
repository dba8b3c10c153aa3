//! Batches: Pods that run several items (docs/spec/extensions.md).
//!
//! The Job controller gives each Pod an [`Assignment`], and the agent answers with [`Progress`].
//! Both use item indexes, never completion indexes. In all other respects, including its name and
//! its index and input annotations, a batch's Pod is that of its first item.

mod assignment;
mod conflicts;
mod progress;
pub mod slots;
#[cfg(test)]
mod tests;

use std::{fmt, str::FromStr};

pub use assignment::{Assignment, AssignmentError, Item};
pub use conflicts::{Conflict, find_conflicts};
use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
pub use progress::Progress;

/// On an Indexed Job: its [`BatchSize`].
pub const BATCH_ANNOTATION: &str = "piecework.dev/batch";
/// On a Pod: the indexes of its items, such as `0-99`.
pub const BATCH_INDEXES_ANNOTATION: &str = "piecework.dev/batch-indexes";
/// On a Pod: the input lines of its items, each followed by a newline.
pub const BATCH_INPUTS_ANNOTATION: &str = "piecework.dev/batch-inputs";
/// On a Job or its Pod: the seconds that each item may run. It replaces the Pod's
/// `activeDeadlineSeconds`, which cannot grow.
pub const ITEM_TIMEOUT_ANNOTATION: &str = "piecework.dev/item-timeout-seconds";
/// On a Pod: the number of failed items after which its batch ends.
pub const BATCH_MAX_FAILS_ANNOTATION: &str = "piecework.dev/batch-max-fails";
/// On a Pod: the milliseconds after which its batch releases the items that have not started.
pub const BATCH_SLICE_ANNOTATION: &str = "piecework.dev/batch-slice-ms";
/// The Pod condition whose message is the batch's [`Progress`].
pub const PROGRESS_CONDITION: &str = "piecework.dev/BatchProgress";
/// The Job condition that lists the items that have failed and are being retried.
pub const RETRIES_CONDITION: &str = "piecework.dev/RetryingItems";

/// The maximum number of items in a batch.
pub const MAX_BATCH_ITEMS: u32 = 10_000;
/// The maximum size of a batch's indexes and input lines.
pub const MAX_BATCH_BYTES: usize = 64 << 10;

/// How many items each Pod of a Job runs. `Display` gives the annotation value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum BatchSize {
    /// Up to this many, from 1 to [`MAX_BATCH_ITEMS`].
    Fixed(u32),
    /// Chosen for each Pod from the durations of earlier items.
    Auto,
}

/// An error from parsing a [`BatchSize`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("must be \"auto\" or a number of items from 1 to {MAX_BATCH_ITEMS}")]
pub struct BatchSizeError;

impl BatchSize {
    /// Returns the size of a Job's batches, or `None` if its annotation is absent or invalid.
    pub fn from_job(job: &Job) -> Option<Self> {
        job.metadata.annotations.as_ref()?.get(BATCH_ANNOTATION)?.parse().ok()
    }
}

impl FromStr for BatchSize {
    type Err = BatchSizeError;

    fn from_str(text: &str) -> Result<Self, BatchSizeError> {
        match text.parse() {
            Ok(count @ 1..=MAX_BATCH_ITEMS) => Ok(Self::Fixed(count)),
            _ if text == "auto" => Ok(Self::Auto),
            _ => Err(BatchSizeError),
        }
    }
}

impl fmt::Display for BatchSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Fixed(count) => write!(f, "{count}"),
            Self::Auto => f.write_str("auto"),
        }
    }
}

/// Returns whether the Pod runs a batch. Its assignment may still be invalid.
pub fn is_batch(pod: &Pod) -> bool {
    pod.metadata.annotations.as_ref().is_some_and(|all| all.contains_key(BATCH_INDEXES_ANNOTATION))
}
