//! Clock access for this crate. Wall-clock timestamps are for records and logs, and monotonic
//! instants are for timeouts.

use std::time::Instant;

use jiff::Timestamp;

/// Returns the current wall-clock time.
// This is the only place in the crate that may read the wall clock.
#[allow(clippy::disallowed_methods)]
pub(crate) fn now() -> Timestamp {
    Timestamp::now()
}

/// Returns the current monotonic time.
#[allow(clippy::disallowed_methods)] // a shim has no tokio
pub(crate) fn instant() -> Instant {
    Instant::now()
}
