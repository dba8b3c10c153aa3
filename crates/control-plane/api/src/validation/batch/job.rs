//! Job spec validation, applied on create and update (spec/jobs.md 2.5).

use piecework_json::{Value, json};

use super::{job_policies, job_scheduling};
use crate::{
    meta, names,
    selector::LabelSelector,
    status::FieldError,
    strategy::{CONTROLLER_UID_LABELS, JOB_NAME_LABELS},
    validation::{
        meta::{
            fields::{check_non_negative, check_one_of_strict, int, is_present, text},
            metadata,
        },
        pod,
    },
};

/// Maximum `parallelism` and `maxFailedIndexes` of an Indexed Job (spec/jobs.md, appendix B).
pub const MAX_INDEXED_PARALLELISM: i64 = 100_000;
/// Above this many completions, stricter limits apply to Jobs with `backoffLimitPerIndex`.
pub const MANY_COMPLETIONS: i64 = 100_000;
/// Maximum `parallelism` and `maxFailedIndexes` for those Jobs.
pub const MANY_COMPLETIONS_LIMIT: i64 = 10_000;
/// Maximum length of `managedBy`.
pub const MAX_MANAGED_BY_BYTES: usize = 63;

/// Fields of a selector in the order of upstream's type.
pub const SELECTOR_ORDER: &[&str] = &["matchLabels", "matchExpressions"];

/// Validates a Job's spec in upstream's order. On update, prefixed labels that `old` lacks are not
/// required.
pub fn validate_spec(job: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>) {
    let spec = &job["spec"];
    if spec["manualSelector"] != true {
        validate_generated_selector(job, old, errors);
    }
    validate_common(spec, errors);
    validate_selector(spec, errors);
}

/// Validates the spec of a CronJob's Job template. Error paths start with `spec`.
pub fn validate_template_spec(spec: &Value, errors: &mut Vec<FieldError>) {
    validate_common(spec, errors);
}

fn validate_common(spec: &Value, errors: &mut Vec<FieldError>) {
    validate_numbers(spec, errors);
    validate_managed_by(spec, errors);
    validate_completion_mode(spec, errors);
    job_policies::validate_failure_policy(spec, errors);
    job_policies::validate_success_policy(spec, errors);
    let replacements: &[&str] = if is_present(spec, "podFailurePolicy") {
        &["Failed"]
    } else {
        &["Failed", "TerminatingOrFailed"]
    };
    check_one_of_strict(spec, "spec", "podReplacementPolicy", replacements, errors);
    job_scheduling::validate(spec, errors);
    validate_template(spec, errors);
}

/// Checks that an Indexed Job's name yields valid Pod hostnames. This error is reported last.
pub fn validate_indexed_name(job: &Value, errors: &mut Vec<FieldError>) {
    let completions = int(&job["spec"], "completions").unwrap_or(0);
    if job["spec"]["completionMode"] == "Indexed" && completions > 0 {
        let name = meta::name(job);
        let longest = format!("{name}-{}", completions - 1);
        if !names::validate_dns_label(&longest).is_empty() {
            let detail = format!("will not able to create pod with invalid DNS label: {longest}");
            errors.push(FieldError::invalid("metadata.name", name, detail));
        }
    }
}

/// Checks that the template has the generated labels and that the selector matches them.
fn validate_generated_selector(job: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>) {
    // A missing selector is reported by `validate_selector`.
    if !is_present(&job["spec"], "selector") {
        return;
    }
    let name = meta::name(job);
    let uid = meta::uid(job);
    if uid.is_empty() {
        errors.push(FieldError::required("metadata.uid", ""));
    }
    let labels = &job["spec"]["template"]["metadata"]["labels"];
    let label_pair =
        |index: usize| [(CONTROLLER_UID_LABELS[index], uid), (JOB_NAME_LABELS[index], name)];
    let mut required = label_pair(0).to_vec();
    // Jobs that predate the prefixed labels stay valid (spec/jobs.md 2.5).
    let has_prefixed_labels = |old: &Value| {
        label_pair(1)
            .iter()
            .all(|(key, _)| is_present(&old["spec"]["template"]["metadata"]["labels"], key))
    };
    if old.is_none_or(has_prefixed_labels) {
        required.extend(label_pair(1));
    }
    for (key, value) in &required {
        let path = format!("spec.template.metadata.labels[{key}]");
        let detail = format!("must be '{value}'");
        match labels[*key].as_str() {
            None => errors.push(FieldError::required(path, detail)),
            Some(actual) if actual != *value => {
                errors.push(FieldError::invalid(path, labels.clone(), detail))
            }
            Some(_) => {}
        }
    }
    let expected =
        required.into_iter().map(|(key, value)| (key.to_owned(), json!(value))).collect();
    if let Ok(selector) = LabelSelector::from_object(&job["spec"]["selector"])
        && !selector.matches(Some(&expected))
    {
        errors.push(
            FieldError::invalid("spec.selector", "", "`selector` not auto-generated")
                .with_ordered_value(&job["spec"]["selector"], SELECTOR_ORDER),
        );
    }
}

fn validate_numbers(spec: &Value, errors: &mut Vec<FieldError>) {
    for field in [
        "parallelism",
        "completions",
        "activeDeadlineSeconds",
        "backoffLimit",
        "ttlSecondsAfterFinished",
        "backoffLimitPerIndex",
        "maxFailedIndexes",
    ] {
        check_non_negative(spec, "spec", field, errors);
    }
    if is_present(spec, "maxFailedIndexes") && !is_present(spec, "backoffLimitPerIndex") {
        errors.push(FieldError::required(
            "spec.backoffLimitPerIndex",
            "when maxFailedIndexes is specified",
        ));
    }
}

fn validate_completion_mode(spec: &Value, errors: &mut Vec<FieldError>) {
    check_one_of_strict(spec, "spec", "completionMode", &["NonIndexed", "Indexed"], errors);
    match spec["completionMode"].as_str() {
        Some("Indexed") => validate_indexed(spec, errors),
        None | Some("NonIndexed") => {
            for field in ["backoffLimitPerIndex", "maxFailedIndexes"] {
                if is_present(spec, field) {
                    errors.push(FieldError::invalid(
                        format!("spec.{field}"),
                        spec[field].clone(),
                        "requires indexed completion mode",
                    ));
                }
            }
        }
        Some(_) => {}
    }
}

fn validate_indexed(spec: &Value, errors: &mut Vec<FieldError>) {
    let completions = int(spec, "completions");
    if completions.is_none() {
        errors.push(FieldError::required("spec.completions", "when completion mode is Indexed"));
    }
    let mut check_at_most = |field: &str, limit: i64, detail: String| {
        if let Some(number) = int(spec, field).filter(|n| *n > limit) {
            errors.push(FieldError::invalid(
                format!("spec.{field}"),
                number,
                format!("must be less than or equal to {detail}"),
            ));
        }
    };
    check_at_most(
        "parallelism",
        MAX_INDEXED_PARALLELISM,
        format!("{MAX_INDEXED_PARALLELISM} when completion mode is Indexed"),
    );
    check_at_most("maxFailedIndexes", completions.unwrap_or(i64::MAX), "completions".into());
    check_at_most("maxFailedIndexes", MAX_INDEXED_PARALLELISM, MAX_INDEXED_PARALLELISM.to_string());
    if completions.is_some_and(|n| n > MANY_COMPLETIONS) && is_present(spec, "backoffLimitPerIndex")
    {
        let limit_detail = format!(
            "{MANY_COMPLETIONS_LIMIT} when completions are above {MANY_COMPLETIONS} and used with \
             backoff limit per index"
        );
        if !is_present(spec, "maxFailedIndexes") {
            let detail = format!("must be specified when completions is above {MANY_COMPLETIONS}");
            errors.push(FieldError::required("spec.maxFailedIndexes", detail));
        }
        for field in ["parallelism", "maxFailedIndexes"] {
            if let Some(number) = int(spec, field).filter(|n| *n > MANY_COMPLETIONS_LIMIT) {
                errors.push(FieldError::invalid(
                    format!("spec.{field}"),
                    number,
                    format!("must be less than or equal to {limit_detail}"),
                ));
            }
        }
    }
}

fn validate_managed_by(spec: &Value, errors: &mut Vec<FieldError>) {
    if !is_present(spec, "managedBy") {
        return;
    }
    let value = text(spec, "managedBy");
    let mut report_invalid = |part: &str, message: String| {
        errors.push(FieldError::invalid("spec.managedBy", part, message))
    };
    match value.split_once('/') {
        Some((domain, path)) if !domain.is_empty() && !path.is_empty() => {
            names::validate_dns_subdomain(domain)
                .into_iter()
                .for_each(|message| report_invalid(domain, message));
            if !path
                .bytes()
                .all(|b| b.is_ascii_alphanumeric() || b"/-._~%!$&'()*+,;=:".contains(&b))
            {
                report_invalid(
                    path,
                    r"Invalid path (regex used for validation is '[A-Za-z0-9/\-._~%!$&'()*+,;=:]+')".into()
                );
            }
        }
        _ if value.is_empty() => errors.push(FieldError::required("spec.managedBy", "")),
        _ => {
            report_invalid(value, "must be a domain-prefixed path (such as \"acme.io/foo\")".into())
        }
    }
    if value.len() > MAX_MANAGED_BY_BYTES {
        errors.push(FieldError::too_long("spec.managedBy", MAX_MANAGED_BY_BYTES));
    }
}

/// Validates the selector. A missing one matches nothing, so the labels are reported too.
fn validate_selector(spec: &Value, errors: &mut Vec<FieldError>) {
    if is_present(spec, "selector") {
        metadata::validate_selector(&spec["selector"], "spec.selector", errors);
    } else {
        errors.push(FieldError::required("spec.selector", ""));
    }
    let labels = metadata::get_labels(&spec["template"]["metadata"]);
    if let Ok(selector) = LabelSelector::from_object(&spec["selector"])
        && !selector.matches(labels)
    {
        let value = spec["template"]["metadata"]["labels"].clone();
        errors.push(FieldError::invalid(
            "spec.template.metadata.labels",
            value,
            "`selector` does not match template `labels`",
        ));
    }
}

fn validate_template(spec: &Value, errors: &mut Vec<FieldError>) {
    let template = &spec["template"];
    pod::validate_template(template, "spec.template", errors);
    let path = "spec.template.spec.restartPolicy";
    match text(&template["spec"], "restartPolicy") {
        "" | "Always" => {
            errors.push(FieldError::required(path, "valid values: \"OnFailure\", \"Never\""))
        }
        "OnFailure" if is_present(spec, "podFailurePolicy") => {
            errors.push(FieldError::invalid(
                path,
                "OnFailure",
                "only \"Never\" is supported when podFailurePolicy is specified",
            ));
        }
        "OnFailure" | "Never" => {}
        // Pod validation has already reported this with three allowed values. Upstream reports both
        // errors.
        other => errors.push(FieldError::not_supported(path, other, &["OnFailure", "Never"])),
    }
}
