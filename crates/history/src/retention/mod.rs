//! Limits on the age and size of the archive.

mod applier;
mod policy;

use std::time::Duration;

pub(crate) use applier::apply;

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// How much history to keep.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Retention {
    /// How long a record is kept after its Job ended.
    pub max_age: Duration,
    /// Replaces `max_age`, if it is longer, for Jobs that failed or have a failed attempt.
    pub max_failure_age: Duration,
    /// The size of the whole archive, in bytes.
    pub max_bytes: u64,
}

impl Default for Retention {
    fn default() -> Self {
        Retention { max_age: 30 * DAY, max_failure_age: 90 * DAY, max_bytes: 10 << 30 }
    }
}
