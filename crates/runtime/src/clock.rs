//! Clock access for this crate. Wall-clock timestamps are for records and logs, and monotonic
//! instants are for timeouts.

use std::time::Instant;

use jiff::Timestamp;

/// Now, in UTC with nanoseconds.
// the named adapter for this crate: the shim and the agent stamp records and log lines
#[allow(clippy::disallowed_methods)]
pub(crate) fn now() -> Timestamp {
    Timestamp::now()
}

/// Returns the current monotonic time.
#[allow(clippy::disallowed_methods)] // a shim has no tokio
pub(crate) fn instant() -> Instant {
    Instant::now()
}
