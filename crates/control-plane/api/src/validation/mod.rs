//! Validates defaulted and prepared objects (spec/jobs.md 2.5, 2.6, 3.4, 9.10; spec/api.md 6.1).
//!
//! All errors are collected, in a stable order: metadata, spec, then unsupported fields. Rules that
//! depend on other objects are in `admission`.

pub(crate) mod batch;
pub(crate) mod cluster;
pub(crate) mod config;
pub(crate) mod meta;
pub(crate) mod network;
pub(crate) mod pod;
pub(crate) mod policy;
pub(crate) mod rbac;
pub(crate) mod storage;
mod volume_source;
pub(crate) mod workloads;

use std::collections::BTreeSet;

pub use batch::cron_job::MAX_NAME_BYTES as MAX_CRON_JOB_NAME_BYTES;
pub use batch::job::{MANY_COMPLETIONS, MANY_COMPLETIONS_LIMIT};
use cluster::certificate_signing_request;
use meta::metadata;
pub use meta::{fields, list_limits::check_list_limits, metadata::MAX_ANNOTATIONS_BYTES};
use piecework_json::Value;

pub use crate::status::MAX_REPORTED_ERRORS;
use crate::{kind::Kind, status::FieldError, supported};

/// The checks that the batch product adds to a built-in kind.
///
/// The functions that validate a whole write require a list of these, so that no caller omits them
/// by accident. Outside this crate's tests, it is `piecework_batch_api::validation::EXTRA_RULES`.
#[derive(Debug)]
pub struct ExtraRules {
    /// The [`Kind::definition`] of the kind.
    pub definition: &'static str,
    /// Validates a create (`old` is `None`) or an update, before the kind's own rules.
    pub before: fn(new: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>),
    /// Like `before`, but runs after the kind's own rules.
    pub after: fn(new: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>),
    /// Validates a write to `/status`, before the kind's own rules.
    pub status: fn(new: &Value, old: &Value, errors: &mut Vec<FieldError>),
}

/// Validates a new object and rejects unsupported fields.
pub fn validate_create(kind: &Kind, object: &Value, extra: &[ExtraRules]) -> Vec<FieldError> {
    if let Some(error) = check_list_limits(kind, object, None) {
        return vec![error];
    }
    let mut errors = check_rules(kind, object, None, extra, &mut Vec::new());
    errors.extend(supported::check_object(kind, object));
    dedup_errors(errors)
}

/// Validates an update. A fault that the stored spec already has is not reported, so an object
/// stays usable when the rules become stricter.
pub fn validate_update(
    kind: &Kind,
    new: &Value,
    old: &Value,
    extra: &[ExtraRules],
) -> Vec<FieldError> {
    validate_update_with_warnings(kind, new, old, extra, &mut Vec::new())
}

/// Like [`validate_update`]. Adds a warning for each tolerated violation in a custom object.
pub fn validate_update_with_warnings(
    kind: &Kind,
    new: &Value,
    old: &Value,
    extra: &[ExtraRules],
    warnings: &mut Vec<String>,
) -> Vec<FieldError> {
    if let Some(error) = check_list_limits(kind, new, Some(old)) {
        return vec![error];
    }
    let mut errors = check_rules(kind, new, Some(old), extra, warnings);
    if new["spec"] != old["spec"] {
        errors.extend(supported::check_object(kind, new));
        // Custom objects have upstream's own rules for this.
        if !errors.is_empty() && kind.custom().is_none() {
            let stored = validate_create(kind, old, extra);
            errors.retain(|error| !(error.path.starts_with("spec.") && stored.contains(error)));
        }
    }
    dedup_errors(errors)
}

/// Applies the Kubernetes validation rules, without [`ExtraRules`] or the check for unsupported
/// fields.
pub fn check_api_rules(kind: &Kind, new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    check_rules(kind, new, old, &[], &mut Vec::new())
}

fn check_rules(
    kind: &Kind,
    new: &Value,
    old: Option<&Value>,
    extra: &[ExtraRules],
    warnings: &mut Vec<String>,
) -> Vec<FieldError> {
    let mut errors = vec![];
    metadata::validate(kind, new, old, &mut errors);
    if let Some(old) = old {
        metadata::validate_update(kind, new, old, &mut errors);
    }
    if let Some(custom) = kind.custom() {
        warnings.extend(custom.validate(new, old, &mut errors));
        warnings.extend(metadata::warn_about_finalizers(new, old.unwrap_or(&Value::Null)));
        return dedup_errors(errors);
    }
    let extra = extra.iter().filter(|rules| rules.definition == kind.definition);
    extra.clone().for_each(|rules| (rules.before)(new, old, &mut errors));
    (kind.strategy.validate)(new, old, &mut errors);
    extra.for_each(|rules| (rules.after)(new, old, &mut errors));
    // Ignore errors in an unchanged spec, so that a newer rule cannot block removing a finalizer.
    if !errors.is_empty() && old.is_some_and(|old| old["spec"] == new["spec"]) {
        errors.retain(|error| !error.path.starts_with("spec."));
    }
    dedup_errors(errors)
}

/// Validates a write to `/status`.
pub fn validate_status_update(
    kind: &Kind,
    new: &Value,
    old: &Value,
    extra: &[ExtraRules],
) -> Vec<FieldError> {
    validate_status_update_with_warnings(kind, new, old, extra, &mut Vec::new())
}

/// Like [`validate_status_update`]. Adds a warning for each tolerated violation in a custom object.
pub fn validate_status_update_with_warnings(
    kind: &Kind,
    new: &Value,
    old: &Value,
    extra: &[ExtraRules],
    warnings: &mut Vec<String>,
) -> Vec<FieldError> {
    let mut errors = Vec::from_iter(check_list_limits(kind, new, Some(old)));
    metadata::validate(kind, new, Some(old), &mut errors);
    metadata::validate_update(kind, new, old, &mut errors);
    let extra = extra.iter().filter(|rules| rules.definition == kind.definition);
    extra.for_each(|rules| (rules.status)(new, old, &mut errors));
    match kind.custom() {
        Some(custom) => warnings.extend(custom.validate_status(new, old, &mut errors)),
        None => (kind.strategy.validate_status)(new, old, &mut errors),
    }
    dedup_errors(errors)
}

/// Validates a write to a Namespace's `/finalize`.
pub fn validate_finalize_update(kind: &Kind, new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Vec::from_iter(check_list_limits(kind, new, Some(old)));
    metadata::validate(kind, new, Some(old), &mut errors);
    metadata::validate_update(kind, new, old, &mut errors);
    for (index, name) in new["spec"]["finalizers"].as_array().into_iter().flatten().enumerate() {
        errors.extend(metadata::validate_finalizer_name(
            name.as_str().unwrap_or_default(),
            &format!("spec.finalizers[{index}]"),
        ));
    }
    dedup_errors(errors)
}

/// Validates a write to a Pod's `/ephemeralcontainers`.
pub fn validate_ephemeral_update(kind: &Kind, new: &Value, old: &Value) -> Vec<FieldError> {
    if let Some(error) = check_list_limits(kind, new, Some(old)) {
        return vec![error];
    }
    let mut errors = vec![];
    metadata::validate_update(kind, new, old, &mut errors);
    pod::validate_spec(&new["spec"], "spec", &mut errors);
    pod::ephemeral::validate_update(&new["spec"], &old["spec"], &mut errors);
    errors.extend(supported::check_object(kind, new));
    // Ignore errors in fields that this subresource cannot change.
    errors.retain(|error| {
        error.path.starts_with("spec.ephemeralContainers") || error.path.starts_with("metadata.")
    });
    dedup_errors(errors)
}

/// Validates a write to a CertificateSigningRequest's `/approval`.
pub fn validate_approval_update(kind: &Kind, new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Vec::from_iter(check_list_limits(kind, new, Some(old)));
    metadata::validate(kind, new, Some(old), &mut errors);
    metadata::validate_update(kind, new, old, &mut errors);
    certificate_signing_request::validate_approval(new, old, &mut errors);
    dedup_errors(errors)
}

/// Validates a Pod's labels and annotations after those of a Binding have been added.
pub fn validate_binding_update(pod: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = vec![];
    pod::annotations::validate_subresource_update(pod, old, &mut errors);
    metadata::validate_labels_and_annotations(&pod["metadata"], "metadata", &mut errors);
    dedup_errors(errors)
}

/// Removes duplicate errors and caps their number.
fn dedup_errors(errors: Vec<FieldError>) -> Vec<FieldError> {
    let mut seen = BTreeSet::new();
    errors
        .into_iter()
        .filter(|error| seen.insert(error.to_string()))
        .take(MAX_REPORTED_ERRORS)
        .collect()
}

#[cfg(test)]
pub(crate) mod fixtures;
#[cfg(test)]
mod tests;
