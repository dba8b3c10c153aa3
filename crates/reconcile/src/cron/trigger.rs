//! Jobs that are started outside a CronJob's schedule, but count for its concurrency policy.

use k8s_openapi::api::batch::v1::{CronJob, Job};
use piecework_api::extensions::{JobExtensions, TRIGGERED_ANNOTATION};

use super::child;
use crate::job::conditions::is_finished;

/// Builds the Job `<cronjob>-run-<n>`, where `n` is higher than in any name of `jobs`.
pub fn build_job(cron_job: &CronJob, jobs: &[Job]) -> Job {
    let prefix = format!("{}-run-", cron_job.metadata.name.as_deref().unwrap_or_default());
    let parse = |job: &Job| job.metadata.name.as_ref()?.strip_prefix(&prefix)?.parse::<u32>().ok();
    let number = u64::from(jobs.iter().filter_map(parse).max().unwrap_or(0)) + 1;
    child::instantiate(cron_job, format!("{prefix}{number}"), (TRIGGERED_ANNOTATION, "true".into()))
}

/// Returns the unfinished Jobs that the CronJob controls.
pub fn find_active_jobs<'a>(cron_job: &CronJob, jobs: &'a [Job]) -> impl Iterator<Item = &'a Job> {
    jobs.iter().filter(move |job| child::is_controlled(cron_job, job) && !is_finished(job))
}

pub(super) fn is_triggered(job: &Job) -> bool {
    JobExtensions::from_job(job).triggered
}
