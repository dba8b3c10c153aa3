//! Rules of a Job's spec on creation, which hold on every update too (spec/jobs.md 2.5).
//!
//! In: the new Job and, on update, the stored one. Out: field errors. Never: whether this version runs what is asked (`supported`).

use super::job_policies;
use crate::{
    meta, names,
    selector::LabelSelector,
    status::FieldError,
    strategy::{CONTROLLER_UID_LABELS, JOB_NAME_LABELS},
    validation::{
        meta::{
            fields::{among, int, non_negative, present, text},
            metadata,
        },
        pod,
    },
};
use piecework_json::{Value, json};

/// Largest parallelism and maxFailedIndexes of an Indexed Job (spec/jobs.md, appendix B).
pub const INDEXED_PARALLELISM: i64 = 100_000;
/// Above this number of completions, retries per index allow less.
pub const MANY_COMPLETIONS: i64 = 100_000;
/// Largest parallelism and maxFailedIndexes then.
pub const MANY_COMPLETIONS_LIMIT: i64 = 10_000;
/// Longest `managedBy`, in bytes.
pub const MANAGED_BY_BYTES: usize = 63;

/// Fields of a selector in the order of upstream's type.
pub const SELECTOR_ORDER: &[&str] = &["matchLabels", "matchExpressions"];

/// All create rules but that of the name, in upstream's order. `old` is set on update: labels that an old template lacks are not demanded.
pub fn create(job: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>) {
    let spec = &job["spec"];
    if spec["manualSelector"] != true {
        generated_selector(job, old, errors);
    }
    without_selector(spec, errors);
    selector(spec, errors);
}

/// The rules that hold for the spec of a Job that does not exist yet, in a CronJob; paths begin with `spec`.
pub fn in_template(spec: &Value, errors: &mut Vec<FieldError>) {
    without_selector(spec, errors);
}

fn without_selector(spec: &Value, errors: &mut Vec<FieldError>) {
    numbers(spec, errors);
    managed_by(spec, errors);
    mode(spec, errors);
    job_policies::failure(spec, errors);
    job_policies::success(spec, errors);
    let replacements: &[&str] = if present(spec, "podFailurePolicy") { &["Failed"] } else { &["Failed", "TerminatingOrFailed"] };
    among(spec, "spec", "podReplacementPolicy", replacements, errors);
    template(spec, errors);
}

/// The Pods of an Indexed Job are hosts that are named after it. Told after everything else.
pub fn indexed_name(job: &Value, errors: &mut Vec<FieldError>) {
    let completions = int(&job["spec"], "completions").unwrap_or(0);
    if job["spec"]["completionMode"] == "Indexed" && completions > 0 {
        let name = meta::name(job);
        let longest = format!("{name}-{}", completions - 1);
        if !names::dns_label(&longest).is_empty() {
            let detail = format!("will not able to create pod with invalid DNS label: {longest}");
            errors.push(FieldError::invalid("metadata.name", name, detail));
        }
    }
}

/// The generated labels must be in the template, and the selector must select them.
fn generated_selector(job: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>) {
    // `selector` says that it is missing.
    if !present(&job["spec"], "selector") {
        return;
    }
    let (name, uid) = (meta::name(job), meta::uid(job));
    if uid.is_empty() {
        errors.push(FieldError::required("metadata.uid", ""));
    }
    let labels = &job["spec"]["template"]["metadata"]["labels"];
    let pair = |index: usize| [(CONTROLLER_UID_LABELS[index], uid), (JOB_NAME_LABELS[index], name)];
    let mut wanted = pair(0).to_vec();
    // Jobs from before the prefixed labels stay valid (spec/jobs.md 2.5).
    let prefixed = |old: &Value| pair(1).iter().all(|(key, _)| present(&old["spec"]["template"]["metadata"]["labels"], key));
    if old.is_none_or(prefixed) {
        wanted.extend(pair(1));
    }
    for (key, value) in &wanted {
        let (path, detail) = (format!("spec.template.metadata.labels[{key}]"), format!("must be '{value}'"));
        match labels[*key].as_str() {
            None => errors.push(FieldError::required(path, detail)),
            Some(found) if found != *value => errors.push(FieldError::invalid(path, labels.clone(), detail)),
            Some(_) => {}
        }
    }
    let expected = wanted.into_iter().map(|(key, value)| (key.to_owned(), json!(value))).collect();
    if let Ok(selector) = LabelSelector::from_object(&job["spec"]["selector"])
        && !selector.matches(Some(&expected))
    {
        errors.push(
            FieldError::invalid("spec.selector", "", "`selector` not auto-generated")
                .showing_fields(&job["spec"]["selector"], SELECTOR_ORDER),
        );
    }
}

fn numbers(spec: &Value, errors: &mut Vec<FieldError>) {
    for field in [
        "parallelism",
        "completions",
        "activeDeadlineSeconds",
        "backoffLimit",
        "ttlSecondsAfterFinished",
        "backoffLimitPerIndex",
        "maxFailedIndexes",
    ] {
        non_negative(spec, "spec", field, errors);
    }
    if present(spec, "maxFailedIndexes") && !present(spec, "backoffLimitPerIndex") {
        errors.push(FieldError::required("spec.backoffLimitPerIndex", "when maxFailedIndexes is specified"));
    }
}

fn mode(spec: &Value, errors: &mut Vec<FieldError>) {
    among(spec, "spec", "completionMode", &["NonIndexed", "Indexed"], errors);
    match spec["completionMode"].as_str() {
        Some("Indexed") => indexed(spec, errors),
        None | Some("NonIndexed") => {
            for field in ["backoffLimitPerIndex", "maxFailedIndexes"] {
                if present(spec, field) {
                    errors.push(FieldError::invalid(format!("spec.{field}"), spec[field].clone(), "requires indexed completion mode"));
                }
            }
        }
        Some(_) => {}
    }
}

fn indexed(spec: &Value, errors: &mut Vec<FieldError>) {
    let completions = int(spec, "completions");
    if completions.is_none() {
        errors.push(FieldError::required("spec.completions", "when completion mode is Indexed"));
    }
    let mut at_most = |field: &str, limit: i64, detail: String| {
        if let Some(number) = int(spec, field).filter(|n| *n > limit) {
            errors.push(FieldError::invalid(format!("spec.{field}"), number, format!("must be less than or equal to {detail}")));
        }
    };
    at_most("parallelism", INDEXED_PARALLELISM, format!("{INDEXED_PARALLELISM} when completion mode is Indexed"));
    at_most("maxFailedIndexes", completions.unwrap_or(i64::MAX), "completions".into());
    at_most("maxFailedIndexes", INDEXED_PARALLELISM, INDEXED_PARALLELISM.to_string());
    if completions.is_some_and(|n| n > MANY_COMPLETIONS) && present(spec, "backoffLimitPerIndex") {
        let then = format!("{MANY_COMPLETIONS_LIMIT} when completions are above {MANY_COMPLETIONS} and used with backoff limit per index");
        if !present(spec, "maxFailedIndexes") {
            let detail = format!("must be specified when completions is above {MANY_COMPLETIONS}");
            errors.push(FieldError::required("spec.maxFailedIndexes", detail));
        }
        for field in ["parallelism", "maxFailedIndexes"] {
            if let Some(number) = int(spec, field).filter(|n| *n > MANY_COMPLETIONS_LIMIT) {
                errors.push(FieldError::invalid(format!("spec.{field}"), number, format!("must be less than or equal to {then}")));
            }
        }
    }
}

fn managed_by(spec: &Value, errors: &mut Vec<FieldError>) {
    if !present(spec, "managedBy") {
        return;
    }
    let value = text(spec, "managedBy");
    let mut invalid = |part: &str, why: String| errors.push(FieldError::invalid("spec.managedBy", part, why));
    match value.split_once('/') {
        Some((domain, path)) if !domain.is_empty() && !path.is_empty() => {
            names::dns_subdomain(domain).into_iter().for_each(|why| invalid(domain, why));
            if !path.bytes().all(|b| b.is_ascii_alphanumeric() || b"/-._~%!$&'()*+,;=:".contains(&b)) {
                invalid(path, r"Invalid path (regex used for validation is '[A-Za-z0-9/\-._~%!$&'()*+,;=:]+')".into());
            }
        }
        _ if value.is_empty() => errors.push(FieldError::required("spec.managedBy", "")),
        _ => invalid(value, "must be a domain-prefixed path (such as \"acme.io/foo\")".into()),
    }
    if value.len() > MANAGED_BY_BYTES {
        errors.push(FieldError::too_long("spec.managedBy", MANAGED_BY_BYTES));
    }
}

/// A selector that is absent selects nothing, so that the labels are told of, too.
fn selector(spec: &Value, errors: &mut Vec<FieldError>) {
    if present(spec, "selector") {
        metadata::selector(&spec["selector"], "spec.selector", errors);
    } else {
        errors.push(FieldError::required("spec.selector", ""));
    }
    let labels = metadata::labels_of(&spec["template"]["metadata"]);
    if let Ok(selector) = LabelSelector::from_object(&spec["selector"])
        && !selector.matches(labels)
    {
        let shown = spec["template"]["metadata"]["labels"].clone();
        errors.push(FieldError::invalid("spec.template.metadata.labels", shown, "`selector` does not match template `labels`"));
    }
}

fn template(spec: &Value, errors: &mut Vec<FieldError>) {
    let template = &spec["template"];
    pod::template(template, "spec.template", errors);
    let path = "spec.template.spec.restartPolicy";
    match text(&template["spec"], "restartPolicy") {
        "" | "Always" => errors.push(FieldError::required(path, "valid values: \"OnFailure\", \"Never\"")),
        "OnFailure" if present(spec, "podFailurePolicy") => {
            errors.push(FieldError::invalid(path, "OnFailure", "only \"Never\" is supported when podFailurePolicy is specified"));
        }
        "OnFailure" | "Never" => {}
        // The Pod rules have told of it with three choices; a Job has two. Both are told, as upstream.
        other => errors.push(FieldError::not_supported(path, other, &["OnFailure", "Never"])),
    }
}
