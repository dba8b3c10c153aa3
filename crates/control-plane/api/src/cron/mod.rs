//! Parses CronJob schedules and time zone names (spec/jobs.md 7.1, 7.2).
//!
//! Validation and the controller share this parser. Run times are computed in
//! `piecework-reconcile`.

pub mod annotations;
pub mod crontab;
mod field;
mod zone;

#[cfg(test)]
mod tests;

use field::{DAYS_OF_MONTH, DAYS_OF_WEEK, HOURS, MINUTES, MONTHS};
pub use zone::{ZoneError, find_zone, validate_zone};

use crate::duration;

/// Minimum `@every` interval. Shorter intervals are rounded up to it (spec/jobs.md 7.2).
pub const MIN_INTERVAL_SECONDS: i64 = 1;

/// A parsed schedule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Schedule {
    /// Time zone from a `TZ=` or `CRON_TZ=` prefix. The prefix is unofficial and only accepted in
    /// objects that already have it (spec/jobs.md 7.1).
    pub zone: Option<String>,
    pub pattern: Pattern,
}

/// The times at which a schedule runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pattern {
    /// Five cron fields matched against wall-clock time.
    Fields(Fields),
    /// `@every`: whole seconds between runs.
    Every(i64),
}

/// Bit sets of matching values. Bit 0 of `minutes` is minute 0, bit 1 of `months` is January and
/// bit 0 of `days_of_week` is Sunday.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fields {
    pub minutes: u64,
    pub hours: u64,
    pub days_of_month: u64,
    pub months: u64,
    pub days_of_week: u64,
    /// True if either day field is `*` or `?`. A day must then match both fields instead of just
    /// one.
    pub any_day: bool,
}

impl Fields {
    /// Returns whether the hour field excludes at least one hour of the day.
    pub fn has_fixed_hours(&self) -> bool {
        (0..24).any(|hour| self.hours >> hour & 1 == 0)
    }

    /// Returns true if the schedule runs on `day` (1-31) when it falls on `weekday` (0-6, from
    /// Sunday).
    pub fn day_matches(&self, day: u32, weekday: u32) -> bool {
        let by_month = self.days_of_month >> day & 1 == 1;
        let by_week = self.days_of_week >> weekday & 1 == 1;
        if self.any_day { by_month && by_week } else { by_month || by_week }
    }
}

/// A schedule parse error. Messages match upstream.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ScheduleError {
    #[error("empty spec string")]
    Empty,
    #[error("expected exactly 5 fields, found {0}: [{1}]")]
    Count(usize, String),
    #[error("{message}: {item}")]
    Field { message: String, item: String },
    #[error("unrecognized descriptor: {0}")]
    Macro(String),
    #[error("failed to parse duration @every {0}: {reason}", reason = duration::error_message(.0))]
    Interval(String),
    /// A time zone prefix without a schedule.
    #[error("invalid schedule format: runtime error: slice bounds out of range [:-1]")]
    OnlyZone,
    #[error("provided bad location {name}: {0}", name = (.0).0)]
    Zone(#[from] ZoneError),
}

/// Macros and the five fields they stand for.
const MACROS: &[(&str, &str)] = &[
    ("@yearly", "0 0 1 1 *"),
    ("@annually", "0 0 1 1 *"),
    ("@monthly", "0 0 1 * *"),
    ("@weekly", "0 0 * * 0"),
    ("@daily", "0 0 * * *"),
    ("@midnight", "0 0 * * *"),
    ("@hourly", "0 * * * *"),
];

/// Returns true if the schedule appears to specify a time zone (spec/jobs.md 7.1).
pub fn mentions_zone(schedule: &str) -> bool {
    schedule.contains("TZ")
}

/// Parses a cron schedule.
///
/// # Errors
///
/// Fails if the schedule is empty or has an invalid field, macro, interval or time zone.
pub fn parse(text: &str) -> Result<Schedule, ScheduleError> {
    if text.is_empty() {
        return Err(ScheduleError::Empty);
    }
    let Some(zoned) = text.strip_prefix("CRON_TZ=").or_else(|| text.strip_prefix("TZ=")) else {
        return Ok(Schedule { zone: None, pattern: parse_pattern(text)? });
    };
    let (name, rest) = zoned.split_once(' ').ok_or(ScheduleError::OnlyZone)?;
    find_zone(name)?;
    Ok(Schedule { zone: Some(name.to_owned()), pattern: parse_pattern(rest.trim())? })
}

fn parse_pattern(text: &str) -> Result<Pattern, ScheduleError> {
    if let Some(text) = text.strip_prefix("@every ") {
        // Kubernetes limits the interval to 64 bits of nanoseconds.
        let every = duration::parse(text).filter(|every| i64::try_from(every.as_nanos()).is_ok());
        let every = every.ok_or_else(|| ScheduleError::Interval(text.to_owned()))?;
        return Ok(Pattern::Every(every.as_secs().max(MIN_INTERVAL_SECONDS)));
    }
    if text.starts_with('@') {
        let expansion = MACROS
            .iter()
            .find(|(name, _)| *name == text)
            .ok_or_else(|| ScheduleError::Macro(text.to_owned()))?
            .1;
        return parse_fields(expansion).map(Pattern::Fields);
    }
    parse_fields(text).map(Pattern::Fields)
}

fn parse_fields(text: &str) -> Result<Fields, ScheduleError> {
    let parts: Vec<&str> = text.split_whitespace().collect();
    let [minute, hour, day, month, weekday] = parts[..] else {
        return Err(ScheduleError::Count(parts.len(), parts.join(" ")));
    };
    let minutes = MINUTES.parse(minute)?.bits;
    let hours = HOURS.parse(hour)?.bits;
    let days_of_month = DAYS_OF_MONTH.parse(day)?;
    let months = MONTHS.parse(month)?.bits;
    let days_of_week = DAYS_OF_WEEK.parse(weekday)?;
    let any_day = days_of_month.has_wildcard || days_of_week.has_wildcard;
    Ok(Fields {
        minutes,
        hours,
        days_of_month: days_of_month.bits,
        months,
        days_of_week: days_of_week.bits,
        any_day,
    })
}
