//! Selects finished Jobs that exceed a CronJob's history limits (spec/jobs.md 7.5).

use std::sync::Arc;

use k8s_openapi::api::batch::v1::{CronJobSpec, Job};

use crate::{
    job::conditions::{self, COMPLETE},
    ownership::ObjectRef,
};

/// Returns whether the Job succeeded, or `None` if it is still running.
pub fn has_succeeded(job: &Job) -> Option<bool> {
    let complete =
        job.status.as_ref().is_some_and(|status| conditions::find_true(status, COMPLETE).is_some());
    conditions::is_finished(job).then_some(complete)
}

/// Returns the finished Jobs to delete, oldest first within each limit. Jobs that are already being
/// deleted count towards the limit but are not returned.
pub fn select_jobs_over_limit(spec: &CronJobSpec, children: &[&Arc<Job>]) -> Vec<ObjectRef> {
    [(true, spec.successful_jobs_history_limit), (false, spec.failed_jobs_history_limit)]
        .into_iter()
        .filter_map(|(success, limit)| Some((success, usize::try_from(limit?).ok()?)))
        .flat_map(|(success, limit)| {
            let mut finished: Vec<&Arc<Job>> = children
                .iter()
                .copied()
                .filter(|job| has_succeeded(job) == Some(success))
                .collect();
            finished.sort_by_key(|job| {
                let started = job
                    .status
                    .as_ref()
                    .and_then(|status| status.start_time.as_ref())
                    .map(|time| time.0);
                (started.is_none(), started, job.metadata.name.clone())
            });
            finished.truncate(finished.len().saturating_sub(limit));
            finished
        })
        .filter(|job| job.metadata.deletion_timestamp.is_none())
        .map(|job| ObjectRef::from_meta(&job.metadata))
        .collect()
}
