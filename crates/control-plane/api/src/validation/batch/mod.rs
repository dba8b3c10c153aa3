//! Validates Jobs and CronJobs.

pub(crate) mod cron_job;
pub(super) mod job;
mod job_policies;
mod job_scheduling;
pub(crate) mod job_status;
mod job_update;

use piecework_json::Value;

use crate::status::FieldError;

/// Validates a new or updated Job (spec/jobs.md 2.5, 2.6).
pub fn validate_job(new: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>) {
    job::validate_spec(new, old, errors);
    if let Some(old) = old {
        job_update::validate(new, old, errors);
    }
    job::validate_indexed_name(new, errors);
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
