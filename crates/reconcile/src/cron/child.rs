//! The Job that a CronJob creates for a planned time (spec/jobs.md 7.6), and how the status refers to it.
//!
//! In: the CronJob, a planned time. Out: a Job whose name is the lock against a second one. Never: a change of the template.

use super::{history, schedule::Times};
use crate::{job::indexed, ownership};
use jiff::{Timestamp, tz::TimeZone};
use k8s_openapi::{
    api::{
        batch::v1::{CronJob, CronJobStatus, Job},
        core::v1::ObjectReference,
    },
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time},
};
use piecework_api::{cron::Pattern, names};

/// Annotation of a Job: the time it was planned for, in the CronJob's zone.
pub const SCHEDULED_TIMESTAMP: &str = "batch.kubernetes.io/cronjob-scheduled-timestamp";

const MINUTE: i64 = 60;

/// Returns `<cronjob>-<minutes since 1970>`.
///
/// Runs less than a minute apart would share that name, so theirs end in seconds since 1970. Where
/// these ten digits make the hostnames of an Indexed Job too long, they are written in hexadecimal,
/// which is as short as the minutes.
pub fn name(cron_job: &CronJob, times: &Times, planned: Timestamp) -> String {
    let [minutes, seconds, hexadecimal] = candidate_names(cron_job, planned);
    if !matches!(times.pattern, Pattern::Every(interval) if interval < MINUTE) {
        return minutes;
    }
    let indexed = cron_job.spec.job_template.spec.as_ref().filter(|spec| indexed::indexed(spec));
    let last_index = indexed.map(|spec| spec.completions.unwrap_or(1).max(1) - 1);
    if last_index.is_none_or(|index| names::dns_label(&format!("{seconds}-{index}")).is_empty()) { seconds } else { hexadecimal }
}

fn candidate_names(cron_job: &CronJob, planned: Timestamp) -> [String; 3] {
    let (prefix, seconds) = (cron_job.metadata.name.as_deref().unwrap_or_default(), planned.as_second());
    [format!("{prefix}-{}", seconds.div_euclid(MINUTE)), format!("{prefix}-{seconds}"), format!("{prefix}-{seconds:x}")]
}

pub fn job(cron_job: &CronJob, times: &Times, planned: Timestamp) -> Job {
    let template = &cron_job.spec.job_template;
    let meta = template.metadata.clone().unwrap_or_default();
    let mut annotations = meta.annotations.unwrap_or_default();
    annotations.insert(SCHEDULED_TIMESTAMP.into(), written(cron_job, times, planned));
    let metadata = ObjectMeta {
        namespace: cron_job.metadata.namespace.clone(),
        name: Some(name(cron_job, times, planned)),
        labels: meta.labels,
        annotations: Some(annotations),
        owner_references: Some(vec![ownership::controlled_by(cron_job)]),
        ..ObjectMeta::default()
    };
    Job { metadata, spec: template.spec.clone(), status: None }
}

/// RFC 3339 with the offset of the CronJob's zone; UTC when it has none.
fn written(cron_job: &CronJob, times: &Times, planned: Timestamp) -> String {
    let named = cron_job.spec.time_zone.is_some();
    let offset = if named { times.zone.to_offset(planned) } else { TimeZone::UTC.to_offset(planned) };
    if offset.is_zero() {
        return planned.strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
    }
    planned.to_zoned(TimeZone::fixed(offset)).strftime("%Y-%m-%dT%H:%M:%S%:z").to_string()
}

/// The time that this controller made the Job for; None for one that somebody else made. Name and annotation must agree.
pub fn planned_for(cron_job: &CronJob, job: &Job) -> Option<Timestamp> {
    let planned: Timestamp = job.metadata.annotations.as_ref()?.get(SCHEDULED_TIMESTAMP)?.parse().ok()?;
    candidate_names(cron_job, planned).contains(job.metadata.name.as_ref()?).then_some(planned)
}

/// Whether the CronJob controls the Job: the UID decides, not the name.
pub fn controlled(cron_job: &CronJob, job: &Job) -> bool {
    ownership::controller(&job.metadata).is_some_and(|owner| owner.kind == "CronJob" && owner.uid == ownership::uid(&cron_job.metadata))
}

/// The status once the Job for `planned` exists: it is listed while it runs.
pub fn started(status: &CronJobStatus, job: &Job, planned: Timestamp) -> CronJobStatus {
    let mut status = status.clone();
    note_time(&mut status, planned);
    let uid = ownership::uid(&job.metadata);
    let active = status.active.get_or_insert_default();
    if history::succeeded(job).is_none() && !active.iter().any(|entry| entry.uid.as_deref() == Some(uid)) {
        active.push(entry(job));
    }
    status.active = status.active.filter(|active| !active.is_empty());
    status
}

/// The last planned time never goes back.
pub(super) fn note_time(status: &mut CronJobStatus, planned: Timestamp) {
    if status.last_schedule_time.as_ref().is_none_or(|last| last.0 < planned) {
        status.last_schedule_time = Some(Time(planned));
    }
}

/// The Job in `status.active`.
pub(super) fn entry(job: &Job) -> ObjectReference {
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
