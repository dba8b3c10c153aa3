//! Builds the Job for a CronJob's scheduled time and its status entry (spec/jobs.md 7.6). The Job's
//! deterministic name prevents duplicates.

use jiff::{Timestamp, tz::TimeZone};
use k8s_openapi::{
    api::{
        batch::v1::{CronJob, CronJobStatus, Job},
        core::v1::ObjectReference,
    },
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time},
};
use piecework_api::{cron::Pattern, names, owner::GroupKind};

use super::{history, schedule::RunTimes};
use crate::{job::pods::is_indexed, ownership};

/// Job annotation with the scheduled time, in the CronJob's time zone.
pub const SCHEDULED_TIMESTAMP: &str = "batch.kubernetes.io/cronjob-scheduled-timestamp";

const MINUTE: i64 = 60;

/// Returns `<cronjob>-<minutes since 1970>`.
///
/// Runs less than a minute apart would share that name, so theirs end in seconds since 1970. Where
/// these ten digits make the hostnames of an Indexed Job too long, they are written in hexadecimal,
/// which is as short as the minutes.
pub fn build_name(cron_job: &CronJob, times: &RunTimes, scheduled: Timestamp) -> String {
    let [minutes, seconds, hexadecimal] = build_candidate_names(cron_job, scheduled);
    if !matches!(times.pattern, Pattern::Every(interval) if interval < MINUTE) {
        return minutes;
    }
    let indexed = cron_job.spec.job_template.spec.as_ref().filter(|spec| is_indexed(spec));
    let last_index = indexed.map(|spec| spec.completions.unwrap_or(1).max(1) - 1);
    if last_index
        .is_none_or(|index| names::validate_dns_label(&format!("{seconds}-{index}")).is_empty())
    {
        seconds
    } else {
        hexadecimal
    }
}

fn build_candidate_names(cron_job: &CronJob, scheduled: Timestamp) -> [String; 3] {
    let prefix = cron_job.metadata.name.as_deref().unwrap_or_default();
    let seconds = scheduled.as_second();
    [
        format!("{prefix}-{}", seconds.div_euclid(MINUTE)),
        format!("{prefix}-{seconds}"),
        format!("{prefix}-{seconds:x}"),
    ]
}

/// Builds the Job for the `scheduled` time from the CronJob's template.
pub fn build_job(cron_job: &CronJob, times: &RunTimes, scheduled: Timestamp) -> Job {
    let annotation = (SCHEDULED_TIMESTAMP, format_timestamp(cron_job, times, scheduled));
    instantiate(cron_job, build_name(cron_job, times, scheduled), annotation)
}

/// Builds a Job from the CronJob's template, with one more annotation.
pub(super) fn instantiate(cron_job: &CronJob, name: String, (key, value): (&str, String)) -> Job {
    let template = &cron_job.spec.job_template;
    let meta = template.metadata.clone().unwrap_or_default();
    let mut annotations = meta.annotations.unwrap_or_default();
    annotations.insert(key.into(), value);
    let metadata = ObjectMeta {
        namespace: cron_job.metadata.namespace.clone(),
        name: Some(name),
        labels: meta.labels,
        annotations: Some(annotations),
        owner_references: Some(vec![ownership::build_controller_reference(cron_job)]),
        ..ObjectMeta::default()
    };
    Job { metadata, spec: template.spec.clone(), status: None }
}

/// Formats the time as RFC 3339 in the CronJob's time zone, or UTC if it has none.
fn format_timestamp(cron_job: &CronJob, times: &RunTimes, scheduled: Timestamp) -> String {
    let has_zone = cron_job.spec.time_zone.is_some();
    let offset =
        if has_zone { times.zone.to_offset(scheduled) } else { TimeZone::UTC.to_offset(scheduled) };
    if offset.is_zero() {
        return scheduled.strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
    }
    scheduled.to_zoned(TimeZone::fixed(offset)).strftime("%Y-%m-%dT%H:%M:%S%:z").to_string()
}

/// Returns the time that the Job was scheduled for, or `None` if this controller did not create it.
/// The name and annotation must agree.
pub fn parse_scheduled_time(cron_job: &CronJob, job: &Job) -> Option<Timestamp> {
    let scheduled: Timestamp =
        job.metadata.annotations.as_ref()?.get(SCHEDULED_TIMESTAMP)?.parse().ok()?;
    build_candidate_names(cron_job, scheduled)
        .contains(job.metadata.name.as_ref()?)
        .then_some(scheduled)
}

/// Returns `true` if the CronJob is the Job's controller, matching by UID.
pub fn is_controlled(cron_job: &CronJob, job: &Job) -> bool {
    ownership::controller(&job.metadata).is_some_and(|owner| {
        GroupKind::CRON_JOB.matches(owner) && owner.uid == ownership::uid(&cron_job.metadata)
    })
}

/// Returns the status after creating the Job for `scheduled`. An unfinished Job is added to
/// `active`.
pub fn with_started_job(status: &CronJobStatus, job: &Job, scheduled: Timestamp) -> CronJobStatus {
    let mut status = status.clone();
    advance_schedule_time(&mut status, scheduled);
    let uid = ownership::uid(&job.metadata);
    let active = status.active.get_or_insert_default();
    if history::has_succeeded(job).is_none()
        && !active.iter().any(|entry| entry.uid.as_deref() == Some(uid))
    {
        active.push(build_active_entry(job));
    }
    status.active = status.active.filter(|active| !active.is_empty());
    status
}

/// Advances `lastScheduleTime`, never moving it backwards.
pub(super) fn advance_schedule_time(status: &mut CronJobStatus, scheduled: Timestamp) {
    if status.last_schedule_time.as_ref().is_none_or(|last| last.0 < scheduled) {
        status.last_schedule_time = Some(Time(scheduled));
    }
}

/// Builds the Job's entry for `status.active`.
pub(super) fn build_active_entry(job: &Job) -> ObjectReference {
    ObjectReference {
        api_version: Some("batch/v1".into()),
        kind: Some("Job".into()),
        namespace: job.metadata.namespace.clone(),
        name: job.metadata.name.clone(),
        uid: Some(ownership::uid(&job.metadata).to_owned()),
        resource_version: job.metadata.resource_version.clone(),
        ..ObjectReference::default()
    }
}
