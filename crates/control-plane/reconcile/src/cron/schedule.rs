//! Computes the run times of a schedule in a time zone's wall-clock time (spec/jobs.md 7.2).
//!
//! The search splits time at zone transitions into periods of constant offset, where local time is
//! simple arithmetic. A local time skipped by a transition therefore never matches, and a repeated
//! one matches twice. [`DaylightSaving::OnceADay`] corrects both cases afterwards.

use jiff::{
    Timestamp, ToSpan,
    civil::{Date, DateTime, date},
    tz::TimeZone,
};
use piecework_api::cron::{Fields, Pattern, annotations::DaylightSaving};

/// How many years ahead to search for a match (spec/jobs.md 7.2).
pub const SEARCH_YEARS: i16 = 5;

const MINUTE: i64 = 60;
const DAY_MINUTES: i64 = 24 * 60;

/// The scheduled run times of one CronJob.
#[derive(Debug, Clone)]
pub struct RunTimes {
    pub pattern: Pattern,
    pub zone: TimeZone,
    /// The last run, the last edit or the creation. Runs and `@every` intervals count from here.
    pub anchor: Timestamp,
    pub daylight_saving: DaylightSaving,
}

/// The direction in which a zone's clocks are changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClockChange {
    Forward,
    Back,
}

/// A scheduled local time that a clock change skips or repeats.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AffectedTime {
    pub change: ClockChange,
    pub local: DateTime,
    /// The moment of the change for a skipped time; the second occurrence of a repeated time.
    pub at: Timestamp,
}

impl RunTimes {
    /// Returns the first run time after `after`, or `None` if there is none within
    /// [`SEARCH_YEARS`].
    pub fn next(&self, after: Timestamp) -> Option<Timestamp> {
        match self.pattern {
            Pattern::Fields(fields) if self.daylight_saving == DaylightSaving::OnceADay => {
                self.find_next_once_a_day(&fields, after)
            }
            Pattern::Fields(fields) => find_next_match(&fields, &self.zone, after),
            Pattern::Every(seconds) => self.compute_interval_boundary(seconds, after, 1),
        }
    }

    /// Yields the times after `now` at which a run becomes due. None does up to the anchor, which is
    /// in the future if the clock has been set back.
    pub fn list_upcoming(&self, now: Timestamp) -> impl Iterator<Item = Timestamp> {
        std::iter::successors(self.next(now.max(self.anchor)), |run| self.next(*run))
    }

    /// Returns the last run time in `(after, until]`.
    pub fn latest(&self, after: Timestamp, until: Timestamp) -> Option<Timestamp> {
        match self.pattern {
            Pattern::Fields(_) => find_latest_run(self, after, until),
            Pattern::Every(seconds) => self
                .compute_interval_boundary(seconds, until, 0)
                .filter(|planned| *planned > after && *planned > self.anchor),
        }
    }

    /// Yields, for each clock change, the first affected time after `after` and not after `until`.
    ///
    /// Intervals and schedules that match every hour are never affected.
    pub fn find_affected(
        &self,
        after: Timestamp,
        until: Timestamp,
    ) -> impl Iterator<Item = AffectedTime> {
        // `after` may lie within a repeated period, which lasts a day at most.
        let from =
            Timestamp::from_second(after.as_second() - DAY_MINUTES * MINUTE).unwrap_or(after);
        let changes = self
            .zone
            .following(from)
            .map(|transition| transition.timestamp())
            .take_while(move |change| *change <= until);
        changes
            .filter_map(move |change| self.find_first_affected(change, after))
            .filter(move |time| after < time.at && time.at <= until)
    }

    /// Returns the affected time that falls exactly on `at`, a whole second.
    pub fn find_affected_at(&self, at: Timestamp) -> Option<AffectedTime> {
        self.find_affected(at.checked_sub(1.second()).ok()?, at).next()
    }

    fn find_first_affected(&self, change: Timestamp, after: Timestamp) -> Option<AffectedTime> {
        let fields = match self.pattern {
            Pattern::Fields(fields) if fields.has_fixed_hours() => fields,
            _ => return None,
        };
        let offset = |at| i64::from(self.zone.to_offset(at).seconds());
        let old = offset(change.checked_sub(1.second()).ok()?);
        let new = offset(change);
        // The first match in a range of local seconds since 1970.
        let first_match = |from: i64, before: i64| {
            let round_up = |second: i64| (second + MINUTE - 1).div_euclid(MINUTE);
            find_next_local_minute(&fields, round_up(from), round_up(before))
                .map(|minute| minute * MINUTE)
        };
        let second = change.as_second();
        if new > old {
            let local = TimeZone::UTC.to_datetime(
                Timestamp::from_second(first_match(second + old, second + new)?).ok()?,
            );
            return Some(AffectedTime { change: ClockChange::Forward, local, at: change });
        }
        let at = Timestamp::from_second(
            first_match(second.max(after.as_second() + 1) + new, second + old)? - new,
        )
        .ok()?;
        Some(AffectedTime { change: ClockChange::Back, local: self.zone.to_datetime(at), at })
    }

    fn find_next_once_a_day(&self, fields: &Fields, after: Timestamp) -> Option<Timestamp> {
        let mut matches =
            std::iter::successors(find_next_match(fields, &self.zone, after), |last| {
                find_next_match(fields, &self.zone, *last)
            });
        let regular = matches.find(|at| {
            self.find_affected_at(*at).is_none_or(|time| time.change != ClockChange::Back)
        })?;
        Some(
            self.find_affected(after, regular)
                .find(|time| time.change == ClockChange::Forward)
                .map_or(regular, |skipped| skipped.at),
        )
    }

    /// Returns the last interval boundary at or before `at`, advanced by `extra_intervals`.
    fn compute_interval_boundary(
        &self,
        seconds: i64,
        at: Timestamp,
        extra_intervals: i64,
    ) -> Option<Timestamp> {
        let anchor = self.anchor.as_second();
        let elapsed = at.as_second().max(anchor) - anchor;
        let intervals = (elapsed / seconds).checked_add(extra_intervals)?;
        Timestamp::from_second(anchor.checked_add(intervals.checked_mul(seconds)?)?).ok()
    }
}

/// The first minute after `after` whose wall-clock time matches.
fn find_next_match(fields: &Fields, zone: &TimeZone, after: Timestamp) -> Option<Timestamp> {
    let last_year = zone.to_offset(after).to_datetime(after).year().checked_add(SEARCH_YEARS)?;
    let last_day = to_day_number(Date::new(last_year, 12, 31).ok()?);
    // Run times are whole seconds.
    let mut start = after.as_second() + 1;
    loop {
        let at = Timestamp::from_second(start).ok()?;
        let offset = i64::from(zone.to_offset(at).seconds());
        let end = zone.following(at).next().map(|transition| transition.timestamp().as_second());
        let local_minute = (start + offset + MINUTE - 1).div_euclid(MINUTE);
        let before = end.map(|end| (end + offset + MINUTE - 1).div_euclid(MINUTE));
        let last_minute = (last_day + 1) * DAY_MINUTES;
        match find_next_local_minute(
            fields,
            local_minute,
            before.map_or(last_minute, |before| before.min(last_minute)),
        ) {
            Some(minute) => return Timestamp::from_second(minute * MINUTE - offset).ok(),
            None if before.is_none_or(|before| before >= last_minute) => return None,
            None => start = end?,
        }
    }
}

/// The first matching minute of local time, counted from 1970, at or after `from` and before
/// `before`.
fn find_next_local_minute(fields: &Fields, from: i64, before: i64) -> Option<i64> {
    let epoch = date(1970, 1, 1);
    let mut number = from.div_euclid(DAY_MINUTES);
    let mut minute = from.rem_euclid(DAY_MINUTES);
    let mut day = epoch.checked_add(number.days()).ok()?;
    while number * DAY_MINUTES < before {
        let next_day = if fields.months >> day.month() & 1 == 0 {
            day.last_of_month().tomorrow().ok()?
        } else {
            let weekday = day.weekday().to_sunday_zero_offset();
            if fields.day_matches(day.day().unsigned_abs().into(), weekday.unsigned_abs().into())
                && let Some(found) = find_next_in_day(fields, minute)
            {
                return Some(number * DAY_MINUTES + found).filter(|found| *found < before);
            }
            day.tomorrow().ok()?
        };
        day = next_day;
        number = to_day_number(next_day);
        minute = 0;
    }
    None
}

/// The first matching minute of a day, at or after `from`.
fn find_next_in_day(fields: &Fields, from: i64) -> Option<i64> {
    let mut hour = (from / 60) as u32;
    let minute = (from % 60) as u32;
    if fields.hours >> hour & 1 == 1
        && let Some(minute) = find_next_set_bit(fields.minutes, minute)
    {
        return Some(i64::from(hour) * 60 + i64::from(minute));
    }
    hour = find_next_set_bit(fields.hours, hour + 1)?;
    Some(i64::from(hour) * 60 + i64::from(find_next_set_bit(fields.minutes, 0)?))
}

/// The lowest bit that is set, at or above `from`.
fn find_next_set_bit(bits: u64, from: u32) -> Option<u32> {
    let rest = bits.checked_shr(from)?;
    (rest != 0).then(|| from + rest.trailing_zeros())
}

/// Days since 1970.
fn to_day_number(day: Date) -> i64 {
    day.duration_since(date(1970, 1, 1)).as_hours() / 24
}

/// Finds the last run time in `(after, until]` by binary search.
fn find_latest_run(times: &RunTimes, after: Timestamp, until: Timestamp) -> Option<Timestamp> {
    let within = |from: Timestamp, to: Timestamp| times.next(from).filter(|planned| *planned <= to);
    // Invariant: `found` is a run time, and there is none in `(end, until]`.
    let mut found = within(after, until)?;
    let mut end = until;
    while found < end {
        let middle =
            Timestamp::from_second(found.as_second() + (end.as_second() - found.as_second()) / 2)
                .ok()?;
        match within(middle, end) {
            Some(later) => found = later,
            None if middle == found => return Some(found),
            None => end = middle,
        }
    }
    Some(found)
}
