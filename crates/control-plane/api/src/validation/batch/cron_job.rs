//! CronJob validation (spec/jobs.md 7.1). The whole spec is mutable, and a schedule that never
//! fires is valid.

use piecework_json::Value;

use super::job;
use crate::{
    cron::{
        self,
        annotations::{DAYLIGHT_SAVING, DaylightSaving},
    },
    meta, names,
    status::FieldError,
    validation::meta::fields::{check_non_negative, check_one_of, is_present, text},
};

/// Maximum name length. Job names are up to 11 bytes longer and must fit in a label.
pub const MAX_NAME_BYTES: usize = 52;
const POLICIES: &[&str] = &["Allow", "Forbid", "Replace"];

/// Validates a CronJob in upstream's order. `old` is set on update.
pub fn validate_spec(cron_job: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>) {
    let (spec, old_spec) = (&cron_job["spec"], old.map(|old| &old["spec"]));
    validate_schedule(spec, old_spec, errors);
    check_non_negative(spec, "spec", "startingDeadlineSeconds", errors);
    if is_present(spec, "timeZone")
        && old_spec.is_none_or(|old_spec| old_spec["timeZone"] != spec["timeZone"])
    {
        let name = text(spec, "timeZone");
        errors.extend(
            cron::validate_zone(name)
                .into_iter()
                .map(|message| FieldError::invalid("spec.timeZone", name, message)),
        );
    }
    if text(spec, "concurrencyPolicy").is_empty() {
        errors.push(FieldError::required("spec.concurrencyPolicy", ""));
    }
    check_one_of(spec, "spec", "concurrencyPolicy", POLICIES, errors);
    validate_job_template(&spec["jobTemplate"], errors);
    check_non_negative(spec, "spec", "successfulJobsHistoryLimit", errors);
    check_non_negative(spec, "spec", "failedJobsHistoryLimit", errors);
    let name = meta::name(cron_job);
    if old.is_none() && name.len() > MAX_NAME_BYTES {
        errors.push(FieldError::invalid(
            "metadata.name",
            name,
            format!("must be no more than {MAX_NAME_BYTES} characters"),
        ));
    } else if old.is_none_or(|old| find_invalid_hostname(old).is_none())
        && let Some(hostname) = find_invalid_hostname(cron_job)
    {
        let detail = format!(
            "the Pods of its Indexed Jobs would have hostnames like {hostname}, which is not a \
             DNS label (at most 63 characters, no dots): change the name or lower \
             spec.jobTemplate.spec.completions"
        );
        errors.push(FieldError::invalid("metadata.name", name, detail));
    }
    validate_daylight_saving(cron_job, errors);
}

/// Validates the daylight saving annotation (spec/jobs.md 7.2).
pub fn validate_daylight_saving(cron_job: &Value, errors: &mut Vec<FieldError>) {
    if let Some(value) = cron_job["metadata"]["annotations"][DAYLIGHT_SAVING].as_str()
        && DaylightSaving::parse(Some(value)).is_none()
    {
        errors.push(FieldError::not_supported(
            format!("metadata.annotations[{DAYLIGHT_SAVING}]"),
            value,
            &DaylightSaving::VALUES,
        ));
    }
}

/// Returns an example Pod hostname if every Job of the CronJob would be rejected because of it.
fn find_invalid_hostname(cron_job: &Value) -> Option<String> {
    let job = &cron_job["spec"]["jobTemplate"]["spec"];
    let completions = job["completions"].as_i64().unwrap_or(1);
    if job["completionMode"] != "Indexed" || completions < 1 {
        return None;
    }
    // The shortest suffix of a Job name has eight characters (spec/jobs.md 7.6).
    let hostname = format!("{}-12345678-{}", meta::name(cron_job), completions - 1);
    (!names::validate_dns_label(&hostname).is_empty()).then_some(hostname)
}

fn validate_schedule(spec: &Value, old_spec: Option<&Value>, errors: &mut Vec<FieldError>) {
    let schedule = text(spec, "schedule");
    if schedule.is_empty() {
        errors.push(FieldError::required("spec.schedule", ""));
        return;
    }
    let mut report_invalid =
        |message: &str| errors.push(FieldError::invalid("spec.schedule", schedule, message));
    if let Err(error) = cron::parse(schedule) {
        let hint =
            cron::crontab::translate(schedule).map(|(valid, _)| format!("; write {valid:?}"));
        report_invalid(&format!("{error}{}", hint.unwrap_or_default()));
    }
    if cron::mentions_zone(schedule) {
        if !old_spec.is_some_and(|old_spec| cron::mentions_zone(text(old_spec, "schedule"))) {
            report_invalid("cannot use TZ or CRON_TZ in schedule, use timeZone field instead");
        } else if is_present(spec, "timeZone") {
            report_invalid("cannot use both timeZone field and TZ or CRON_TZ in schedule");
        }
    }
}

/// Validates the Job template. As upstream, the selector is generated and the metadata checked only
/// when a Job is created.
fn validate_job_template(template: &Value, errors: &mut Vec<FieldError>) {
    let job_spec = &template["spec"];
    let mut inner = vec![];
    job::validate_template_spec(job_spec, &mut inner);
    errors.extend(
        inner
            .into_iter()
            .map(|error| FieldError { path: format!("spec.jobTemplate.{}", error.path), ..error }),
    );
    if is_present(job_spec, "selector") {
        let path = "spec.jobTemplate.spec.selector";
        errors.push(
            FieldError::invalid(path, "", "`selector` will be auto-generated")
                .with_ordered_value(&job_spec["selector"], job::SELECTOR_ORDER),
        );
    }
    if job_spec["manualSelector"] == true {
        errors.push(FieldError::not_supported(
            "spec.jobTemplate.spec.manualSelector",
            true,
            &["nil", "false"],
        ));
    }
}
