//! Determines which scheduled run is due (spec/jobs.md 7.4).
//!
//! Only the most recent missed run is started. The caller applies the concurrency policy.

use jiff::{SignedDuration, Timestamp};

use super::schedule::RunTimes;

/// A `TooManyMissedTimes` Event is emitted above this many missed runs (spec/jobs.md, appendix B).
pub const MISSED_RUNS_WARNING_THRESHOLD: i64 = 100;

/// The result of checking a schedule for a due run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DueRun {
    /// No run is due yet.
    Nothing,
    /// The schedule has no match within the search horizon.
    Never,
    /// The latest scheduled time is due. `missed` estimates the number of missed runs.
    Run { planned: Timestamp, missed: i64 },
    /// The latest scheduled time is past its starting deadline.
    TooLate { planned: Timestamp },
}

/// Finds the run that is due at `now`.
///
/// `since` is the time of the last run, the last schedule edit or the creation. Scheduled times are
/// at least a second apart, so upstream's check for shorter intervals is not needed.
pub fn find_due_run(
    times: &RunTimes,
    since: Timestamp,
    deadline_seconds: Option<i64>,
    now: Timestamp,
) -> DueRun {
    let earliest = deadline_seconds
        .and_then(|seconds| now.checked_sub(SignedDuration::from_secs(seconds)).ok())
        .map_or(since, |cutoff| cutoff.max(since));
    let Some(first) = times.next(earliest) else { return DueRun::Never };
    if now < first {
        return match times.latest(since, now) {
            Some(planned) if earliest > since => DueRun::TooLate { planned },
            _ => DueRun::Nothing,
        };
    }
    let second = match times.next(first) {
        Some(second) if second <= now => second,
        _ => return DueRun::Run { planned: first, missed: 0 },
    };
    let missed =
        (now.as_second() - first.as_second()) / (second.as_second() - first.as_second()) + 1;
    DueRun::Run { planned: times.latest(first, now).unwrap_or(second), missed }
}
