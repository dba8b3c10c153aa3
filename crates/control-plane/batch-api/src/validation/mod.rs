//! What the batch product adds to the validation of built-in kinds.

#[cfg(test)]
pub(crate) mod fixtures;
mod policy;
#[cfg(test)]
mod tests;

use piecework_api::{status::FieldError, validation::ExtraRules};
use piecework_json::Value;

use crate::{backoff_curve, extensions};

/// The rules to pass to [`piecework_api::validation::validate_create`] and its relatives.
pub static EXTRA_RULES: &[ExtraRules] = &[
    ExtraRules {
        definition: "io.k8s.api.batch.v1.Job",
        before: validate_job,
        status: validate_job_status,
        ..NONE
    },
    ExtraRules { definition: "io.k8s.api.batch.v1.CronJob", after: validate_cron_job, ..NONE },
    ExtraRules {
        definition: "io.k8s.api.core.v1.LimitRange",
        before: |new, _, errors| policy::validate_limit_range(new, errors),
        ..NONE
    },
    ExtraRules {
        definition: "io.k8s.api.core.v1.ResourceQuota",
        before: |new, _, errors| policy::validate_quota(new, errors),
        status: |new, _, errors| policy::validate_quota(new, errors),
        ..NONE
    },
];

const NONE: ExtraRules =
    ExtraRules { definition: "", before: |_, _, _| {}, after: |_, _, _| {}, status: |_, _, _| {} };

fn validate_job(new: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>) {
    backoff_curve::validate_annotations(&new["metadata"], "metadata", errors);
    errors.extend(extensions::validate_job(new, old));
}

fn validate_job_status(new: &Value, old: &Value, errors: &mut Vec<FieldError>) {
    // An invalid annotation accepted here would make every later update fail.
    if new["metadata"]["annotations"] != old["metadata"]["annotations"] {
        validate_job(new, Some(old), errors);
    }
}

fn validate_cron_job(new: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>) {
    errors.extend(extensions::validate_cron_job(new, old));
    let template = &new["spec"]["jobTemplate"]["metadata"];
    backoff_curve::validate_annotations(template, "spec.jobTemplate.metadata", errors);
}
