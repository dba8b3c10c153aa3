//! Timestamps at the precision that the API stores.

use jiff::Timestamp;

/// Truncates a timestamp to whole seconds, as the API stores most times. Comparing finer values
/// would show spurious changes.
pub fn truncate_to_seconds(time: Timestamp) -> Timestamp {
    Timestamp::from_second(time.as_second()).unwrap_or(time)
}

/// Formats a timestamp as the API stores it: RFC 3339 in UTC, with whole seconds.
pub fn to_rfc3339(time: Timestamp) -> String {
    jiff::fmt::temporal::DateTimePrinter::new().precision(Some(0)).timestamp_to_string(&time)
}
