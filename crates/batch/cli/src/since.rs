//! Ages and the start of a period, as given on the command line.

use std::{str::FromStr, time::Duration};

use jiff::Timestamp;
use piecework_api::InvalidValue;

use crate::options::parse_duration;

const SECONDS_PER_DAY: u64 = 24 * 60 * 60;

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
        time.map(Self::Time).or_else(|_| parse_age(text).map(Self::Age)).map_err(|_| {
            InvalidValue::new(
                "expected a value such as 12h, 30d, 2026-01-31 or 2026-01-31T09:00:00Z",
            )
        })
    }
}

/// Parses a positive duration in Go syntax, which may start with a number of days.
///
/// # Errors
///
/// Returns a message with the expected format.
pub fn parse_age(text: &str) -> Result<Duration, InvalidValue> {
    let parse = || {
        let (days, rest) = text.split_once('d').unwrap_or(("0", text));
        let days = Duration::from_secs(u64::from(days.parse::<u16>().ok()?) * SECONDS_PER_DAY);
        let rest = if rest.is_empty() { Duration::ZERO } else { parse_duration(rest).ok()? };
        Some(days + rest).filter(|age| !age.is_zero())
    };
    parse()
        .ok_or_else(|| InvalidValue::new("expected a positive duration, such as 12h, 30d or 1d12h"))
}
