//! The injectable wall clock.
//!
//! The rest of the crate gets the time from here, so that tests and simulation can control it.

use std::sync::Arc;

use jiff::Timestamp;

/// A source of the current time: the system clock in production, a fake one in tests and
/// simulation.
pub type Clock = Arc<dyn Fn() -> Timestamp + Send + Sync>;

/// Returns the system clock.
#[must_use]
pub fn system_clock() -> Clock {
    Arc::new(now)
}

/// Reads the wall clock. No other function in this crate does so directly.
#[allow(clippy::disallowed_methods)] // All other code receives this as a `Clock`.
pub(crate) fn now() -> Timestamp {
    Timestamp::now()
}
