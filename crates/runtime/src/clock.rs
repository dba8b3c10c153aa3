//! The clocks of this crate: start, finish and log times come from the kernel of the node.
//!
//! In: nothing. Out: timestamps, and instants to wait by. Never: a long wait by a timestamp; these are only recorded.

use std::time::Instant;

use jiff::Timestamp;

/// Now, in UTC with nanoseconds.
#[allow(clippy::disallowed_methods)] // the named adapter for this crate: the shim and the agent stamp records and log lines
pub(crate) fn now() -> Timestamp {
    Timestamp::now()
}

/// Of a clock that nobody sets.
#[allow(clippy::disallowed_methods)] // a shim has no tokio
pub(crate) fn instant() -> Instant {
    Instant::now()
}
