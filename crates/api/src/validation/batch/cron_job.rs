//! Rules of a CronJob on creation and on update (spec/jobs.md 7.1). Everything in its spec may change.
//!
//! In: the new CronJob and, on update, the stored one. Out: field errors. Never: a planned time: a schedule that never fires is valid.

use super::job;
use crate::{
    cron::{
        self,
        annotations::{DAYLIGHT_SAVING, DaylightSaving},
    },
    meta, names,
    status::FieldError,
    validation::meta::fields::{non_negative, one_of, present, text},
};
use piecework_json::Value;

/// Longest name, in bytes: the names of its Jobs are up to 11 longer and become labels.
pub const NAME_BYTES: usize = 52;
const POLICIES: &[&str] = &["Allow", "Forbid", "Replace"];

/// All rules, in upstream's order; `old` is set on update.
pub fn spec(cron_job: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>) {
    let (spec, before) = (&cron_job["spec"], old.map(|old| &old["spec"]));
    schedule(spec, before, errors);
    non_negative(spec, "spec", "startingDeadlineSeconds", errors);
    if present(spec, "timeZone") && before.is_none_or(|before| before["timeZone"] != spec["timeZone"]) {
        let name = text(spec, "timeZone");
        errors.extend(cron::zone_faults(name).into_iter().map(|why| FieldError::invalid("spec.timeZone", name, why)));
    }
    if text(spec, "concurrencyPolicy").is_empty() {
        errors.push(FieldError::required("spec.concurrencyPolicy", ""));
    }
    one_of(spec, "spec", "concurrencyPolicy", POLICIES, errors);
    job_template(&spec["jobTemplate"], errors);
    non_negative(spec, "spec", "successfulJobsHistoryLimit", errors);
    non_negative(spec, "spec", "failedJobsHistoryLimit", errors);
    let name = meta::name(cron_job);
    if old.is_none() && name.len() > NAME_BYTES {
        errors.push(FieldError::invalid("metadata.name", name, format!("must be no more than {NAME_BYTES} characters")));
    } else if old.is_none_or(|old| invalid_hostname(old).is_none())
        && let Some(hostname) = invalid_hostname(cron_job)
    {
        let detail = format!(
            "the Pods of its Indexed Jobs would have hostnames like {hostname}, which is not a DNS label (at most 63 characters, no dots): \
             change the name or lower spec.jobTemplate.spec.completions"
        );
        errors.push(FieldError::invalid("metadata.name", name, detail));
    }
    daylight_saving(cron_job, errors);
}

/// Validates the daylight saving annotation (spec/jobs.md 7.2).
pub fn daylight_saving(cron_job: &Value, errors: &mut Vec<FieldError>) {
    if let Some(value) = cron_job["metadata"]["annotations"][DAYLIGHT_SAVING].as_str()
        && DaylightSaving::parse(Some(value)).is_none()
    {
        errors.push(FieldError::not_supported(format!("metadata.annotations[{DAYLIGHT_SAVING}]"), value, &DaylightSaving::VALUES));
    }
}

/// Returns an example Pod hostname if every Job of the CronJob would be rejected because of it.
fn invalid_hostname(cron_job: &Value) -> Option<String> {
    let job = &cron_job["spec"]["jobTemplate"]["spec"];
    let completions = job["completions"].as_i64().unwrap_or(1);
    if job["completionMode"] != "Indexed" || completions < 1 {
        return None;
    }
    // The shortest suffix of a Job name has eight characters (spec/jobs.md 7.6).
    let hostname = format!("{}-12345678-{}", meta::name(cron_job), completions - 1);
    (!names::dns_label(&hostname).is_empty()).then_some(hostname)
}

fn schedule(spec: &Value, before: Option<&Value>, errors: &mut Vec<FieldError>) {
    let schedule = text(spec, "schedule");
    if schedule.is_empty() {
        errors.push(FieldError::required("spec.schedule", ""));
        return;
    }
    let mut invalid = |why: &str| errors.push(FieldError::invalid("spec.schedule", schedule, why));
    if let Err(error) = cron::parse(schedule) {
        invalid(&error.to_string());
    }
    if cron::mentions_zone(schedule) {
        if !before.is_some_and(|before| cron::mentions_zone(text(before, "schedule"))) {
            invalid("cannot use TZ or CRON_TZ in schedule, use timeZone field instead");
        } else if present(spec, "timeZone") {
            invalid("cannot use both timeZone field and TZ or CRON_TZ in schedule");
        }
    }
}

/// A Job's rules at their place in the template. Its selector is made when a Job is, and only then somebody looks at its metadata, as
/// upstream.
fn job_template(template: &Value, errors: &mut Vec<FieldError>) {
    let job_spec = &template["spec"];
    let mut inner = vec![];
    job::in_template(job_spec, &mut inner);
    errors.extend(inner.into_iter().map(|error| FieldError { path: format!("spec.jobTemplate.{}", error.path), ..error }));
    if present(job_spec, "selector") {
        let path = "spec.jobTemplate.spec.selector";
        errors.push(
            FieldError::invalid(path, "", "`selector` will be auto-generated").showing_fields(&job_spec["selector"], job::SELECTOR_ORDER),
        );
    }
    if job_spec["manualSelector"] == true {
        errors.push(FieldError::not_supported("spec.jobTemplate.spec.manualSelector", true, &["nil", "false"]));
    }
}
