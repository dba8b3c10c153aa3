//! Jobs that are started outside a CronJob's schedule, but count for its concurrency policy.

use k8s_openapi::api::batch::v1::{CronJob, Job};
use piecework_batch_api::extensions::{JobExtensions, TRIGGERED_ANNOTATION};

use super::child;
use crate::job::conditions::is_finished;

const INFIX: &str = "-run-";

/// Builds the Job `<cronjob>-run-<n>`, where `n` is higher than in any name of `jobs`, and than
/// `last_number`.
pub fn build_job(cron_job: &CronJob, jobs: &[Job], last_number: u32) -> Job {
    let name = cron_job.metadata.name.as_deref().unwrap_or_default();
    let numbers = jobs.iter().filter_map(|job| parse_number(name, job.metadata.name.as_ref()?));
    let number = u64::from(numbers.fold(last_number, u32::max)) + 1;
    let annotation = (TRIGGERED_ANNOTATION, "true".into());
    child::instantiate(cron_job, format!("{name}{INFIX}{number}"), annotation)
}

/// Returns `n` if `job_name` is `<cronjob>-run-<n>`.
pub fn parse_number(cron_job_name: &str, job_name: &str) -> Option<u32> {
    job_name.strip_prefix(cron_job_name)?.strip_prefix(INFIX)?.parse().ok()
}

/// Returns the unfinished Jobs that the CronJob controls.
pub fn find_active_jobs<'a>(cron_job: &CronJob, jobs: &'a [Job]) -> impl Iterator<Item = &'a Job> {
    jobs.iter().filter(move |job| child::is_controlled(cron_job, job) && !is_finished(job))
}

pub(super) fn is_triggered(job: &Job) -> bool {
    JobExtensions::from_job(job).triggered
}
