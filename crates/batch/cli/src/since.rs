//! The start of a period, as given on the command line.

use std::{str::FromStr, time::Duration};

use jiff::Timestamp;
use piecework_api::InvalidValue;
use piecework_jobs::command::duration::parse_positive;

/// The value of `--since` in `history` and `usage`.
#[derive(Debug, Clone, Copy)]
pub enum Since {
    Age(Duration),
    Time(Timestamp),
}

impl Since {
    /// Returns the start of the period that ends at `now`.
    pub fn resolve(self, now: Timestamp) -> Timestamp {
        match self {
            Self::Age(age) => now.checked_sub(age).unwrap_or_default(),
            Self::Time(time) => time,
        }
    }
}

impl FromStr for Since {
    type Err = InvalidValue;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let time = text.parse::<Timestamp>().or_else(|_| format!("{text}T00:00:00Z").parse());
        time.map(Self::Time).or_else(|_| parse_positive(text).map(Self::Age)).map_err(|_| {
            InvalidValue::new(
                "expected a value such as 12h, 30d, 2026-01-31 or 2026-01-31T09:00:00Z",
            )
        })
    }
}
