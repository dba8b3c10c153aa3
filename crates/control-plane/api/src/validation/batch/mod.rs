//! Validates Jobs and CronJobs.

mod backoff_curve;
pub(super) mod cron_job;
pub(super) mod job;
mod job_policies;
mod job_scheduling;
mod job_status;
mod job_update;

use piecework_json::Value;

use crate::{batch::extensions, status::FieldError};

/// Validates a new or updated Job (spec/jobs.md 2.5, 2.6).
pub fn validate_job(new: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>) {
    backoff_curve::validate_annotations(&new["metadata"], "metadata", errors);
    errors.extend(extensions::validate_job(new, old));
    job::validate_spec(new, old, errors);
    if let Some(old) = old {
        job_update::validate(new, old, errors);
    }
    job::validate_indexed_name(new, errors);
}

/// Validates a write to a Job's `/status` (spec/jobs.md 3.4).
pub fn validate_job_status(new: &Value, old: &Value, errors: &mut Vec<FieldError>) {
    // An invalid annotation accepted here would make every later update fail.
    if new["metadata"]["annotations"] != old["metadata"]["annotations"] {
        backoff_curve::validate_annotations(&new["metadata"], "metadata", errors);
        errors.extend(extensions::validate_job(new, Some(old)));
    }
    job_status::validate(new, old, errors);
}

/// Validates a new or updated CronJob (spec/jobs.md 7.1).
pub fn validate_cron_job(new: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>) {
    cron_job::validate_spec(new, old, errors);
    errors.extend(extensions::validate_cron_job(new, old));
    backoff_curve::validate_annotations(
        &new["spec"]["jobTemplate"]["metadata"],
        "spec.jobTemplate.metadata",
        errors,
    );
}

/// Validates a write to a CronJob's `/status`, which can also change annotations.
pub fn validate_cron_job_status(new: &Value, _old: &Value, errors: &mut Vec<FieldError>) {
    cron_job::validate_daylight_saving(new, errors);
}

#[cfg(test)]
mod cron_job_tests;
#[cfg(test)]
mod job_status_tests;
#[cfg(test)]
mod job_tests;
