//! Times as typed objects hold them.
//!
//! In: a time. Out: the same as it comes back from the API. Never: a clock.

use jiff::Timestamp;

/// The API keeps no more of most times. To compare anything finer would show changes that are none.
pub fn whole_seconds(at: Timestamp) -> Timestamp {
    Timestamp::from_second(at.as_second()).unwrap_or(at)
}

/// Formats a timestamp as the API stores it: RFC 3339 in UTC, with whole seconds.
pub fn to_rfc3339(now: Timestamp) -> String {
    jiff::fmt::temporal::DateTimePrinter::new().precision(Some(0)).timestamp_to_string(&now)
}
