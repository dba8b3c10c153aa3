//! Edits of a CronJob's schedule, which counts from the moment it was set (spec/jobs.md 7.4).
//!
//! piecework's API server records that moment in [`SCHEDULE_CHANGED_AT`]. kube-apiserver does not,
//! so a standalone controller detects edits and writes the annotation itself, with [`record`].

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::CronJob;
use piecework_api::{
    cron::{
        self,
        annotations::{DaylightSaving, OBSERVED_SCHEDULE, SCHEDULE_CHANGED_AT},
    },
    strategy,
};
use serde_json::{Value, json};

use super::{Event, annotation, daylight_saving};

/// Returns when the schedule was last edited, or `None` if it never was.
pub fn changed_at(cron_job: &CronJob) -> Option<Timestamp> {
    annotation(cron_job, SCHEDULE_CHANGED_AT)?.parse().ok()
}

/// Returns the Event for an edit that makes the schedule unparseable.
pub fn warn_if_unparseable(old: &CronJob, new: &CronJob) -> Option<Event> {
    let schedule = &new.spec.schedule;
    (old.spec.schedule != *schedule && cron::parse(schedule).is_err()).then(|| {
        Event::warning(
            "UnParseableCronJobSchedule",
            format!("unparseable schedule for cronjob: {schedule}"),
        )
    })
}

/// Returns whether [`OBSERVED_SCHEDULE`] matches the current schedule.
pub fn is_recorded(cron_job: &CronJob) -> bool {
    parse_observed_schedule(cron_job) == Some(encode_current_schedule(cron_job))
}

/// Returns the CronJob with its schedule, and the time of the edit if there was one, recorded.
///
/// `cron_job` should include `managedFields`. Where they do not date the edit, it counts from
/// `now`.
pub fn record(mut cron_job: CronJob, now: Timestamp) -> CronJob {
    let current = encode_current_schedule(&cron_job);
    let edited_at = match parse_observed_schedule(&cron_job) {
        Some(observed) if observed == current => None,
        None if cron_job.metadata.generation == Some(1) => None,
        // Removing a field leaves no time in managedFields, and only `schedule` cannot be removed.
        Some(observed)
            if ["timeZone", "onceADay"].iter().any(|key| observed[key] != current[key]) =>
        {
            Some(now)
        }
        _ => Some(find_last_schedule_write(&cron_job).unwrap_or(now)),
    };
    let annotations = cron_job.metadata.annotations.get_or_insert_default();
    annotations.insert(OBSERVED_SCHEDULE.into(), current.to_string());
    annotations.extend(edited_at.map(|at| (SCHEDULE_CHANGED_AT.into(), strategy::time(at))));
    cron_job
}

fn encode_current_schedule(cron_job: &CronJob) -> Value {
    let once_a_day = daylight_saving::parse_policy(cron_job) == Ok(DaylightSaving::OnceADay);
    json!({
        "schedule": cron_job.spec.schedule,
        "timeZone": cron_job.spec.time_zone,
        "onceADay": once_a_day,
    })
}

fn parse_observed_schedule(cron_job: &CronJob) -> Option<Value> {
    serde_json::from_str(annotation(cron_job, OBSERVED_SCHEDULE)?).ok()
}

/// The last write by a manager of the schedule or time zone: an upper bound for when they were set.
fn find_last_schedule_write(cron_job: &CronJob) -> Option<Timestamp> {
    let owns_schedule = |fields: &Value| {
        ["f:schedule", "f:timeZone"].iter().any(|field| fields["f:spec"].get(field).is_some())
    };
    let entries = cron_job.metadata.managed_fields.iter().flatten();
    let owners = entries
        .filter(|entry| entry.fields_v1.as_ref().is_some_and(|fields| owns_schedule(&fields.0)));
    owners.filter_map(|entry| Some(entry.time.as_ref()?.0)).max()
}
