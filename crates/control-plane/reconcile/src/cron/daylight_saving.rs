//! A CronJob's daylight saving policy, and Events for runs that a clock change affects
//! (spec/jobs.md 7.2).

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::CronJob;
use piecework_api::cron::annotations::{DAYLIGHT_SAVING, DaylightSaving};

use super::{
    Event, annotation,
    schedule::{AffectedTime, ClockChange, RunTimes},
};

/// Event reason: a run did not start because its local time does not exist.
pub const SKIPPED: &str = "DaylightSavingSkipped";
/// Event reason: a run started at the second occurrence of its local time.
pub const REPEATED: &str = "DaylightSavingRepeated";
/// Event reason: `once-a-day` moved a run or suppressed its repetition.
pub const ADJUSTED: &str = "DaylightSavingAdjusted";

/// Reads the policy. An invalid value, which only kube-apiserver stores, yields a warning.
pub(super) fn parse_policy(cron_job: &CronJob) -> Result<DaylightSaving, Event> {
    let value = annotation(cron_job, DAYLIGHT_SAVING);
    DaylightSaving::parse(value).ok_or_else(|| {
        let value = value.unwrap_or_default();
        let valid = DaylightSaving::VALUES.join(" or ");
        Event::warning(
            "InvalidDaylightSaving",
            format!("Ignoring annotation {DAYLIGHT_SAVING}={value:?}: set it to {valid}"),
        )
    })
}

/// Reports the latest time since the last run that the policy left without a run.
pub(super) fn report_omitted(times: &RunTimes, now: Timestamp) -> Option<Event> {
    let omitted = match times.daylight_saving {
        DaylightSaving::WallClock => ClockChange::Forward,
        DaylightSaving::OnceADay => ClockChange::Back,
    };
    times
        .find_affected(times.anchor, now)
        .filter(|time| time.change == omitted)
        .last()
        .map(|time| describe(times, time))
}

/// Reports a run that starts at `planned` because of a clock change.
pub(super) fn report_started(times: &RunTimes, planned: Timestamp) -> Option<Event> {
    let started = match times.daylight_saving {
        DaylightSaving::WallClock => ClockChange::Back,
        DaylightSaving::OnceADay => ClockChange::Forward,
    };
    times
        .find_affected_at(planned)
        .filter(|time| time.change == started)
        .map(|time| describe(times, time))
}

fn describe(times: &RunTimes, time: AffectedTime) -> Event {
    let local = format!(
        "{} ({})",
        time.local.strftime("%Y-%m-%d %H:%M"),
        times.zone.iana_name().unwrap_or("local time")
    );
    let advice =
        format!("Annotate the CronJob with {DAYLIGHT_SAVING}=once-a-day to run once on such days");
    match (times.daylight_saving, time.change) {
        (DaylightSaving::WallClock, ClockChange::Forward) => Event::warning(
            SKIPPED,
            format!(
                "Skipped the run at {local}: a daylight saving change skips that time. {advice}"
            ),
        ),
        (DaylightSaving::WallClock, ClockChange::Back) => Event::warning(
            REPEATED,
            format!(
                "Starting a run at the second {local}: a daylight saving change repeats that \
                 time. {advice}"
            ),
        ),
        (DaylightSaving::OnceADay, ClockChange::Forward) => {
            let moved_to = times.zone.to_datetime(time.at).strftime("%H:%M");
            Event::normal(
                ADJUSTED,
                format!(
                    "Moved the run at {local} to {moved_to}: a daylight saving change skips that \
                     time"
                ),
            )
        }
        (DaylightSaving::OnceADay, ClockChange::Back) => Event::normal(
            ADJUSTED,
            format!(
                "Not starting a run at the second {local}: a daylight saving change repeats that \
                 time"
            ),
        ),
    }
}
