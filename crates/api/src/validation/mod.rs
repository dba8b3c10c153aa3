//! Every validation rule, all errors collected (spec/jobs.md 2.5, 2.6, 3.4, 9.10; spec/api.md 6.1).
//!
//! In: a defaulted and prepared object, on update also the stored one. Out: field errors in a stable order: metadata, spec rules in the
//! order of the spec, then refusals. Never: a lookup of other objects, a change, a stop at the first error.

pub(crate) mod batch;
pub(crate) mod cluster;
pub(crate) mod config;
mod meta;
pub(crate) mod network;
pub(crate) mod pod;
pub(crate) mod policy;
pub(crate) mod rbac;
pub(crate) mod storage;

pub use crate::status::MAXIMUM_REPORTED_ERRORS;
pub use batch::indexes;
pub use meta::{list_limits::excess, metadata::ANNOTATIONS_BYTES};

use crate::{kind::Kind, status::FieldError, supported};
use cluster::certificate_signing_request;
use meta::metadata;
use piecework_json::Value;
use std::collections::BTreeSet;

/// Rules of a new object, and refusals of what this version does not run.
pub fn create(kind: &Kind, object: &Value) -> Vec<FieldError> {
    if let Some(excess) = excess(kind, object, None) {
        return vec![excess];
    }
    let mut errors = rules(kind, object, None);
    errors.extend(supported::refusals(kind, object));
    unique(errors)
}

/// Rules of a changed object. Refusals count only when the spec changed, so that metadata of any stored object can be changed.
pub fn update(kind: &Kind, new: &Value, old: &Value) -> Vec<FieldError> {
    if let Some(excess) = excess(kind, new, Some(old)) {
        return vec![excess];
    }
    let mut errors = rules(kind, new, Some(old));
    if new["spec"] != old["spec"] {
        errors.extend(supported::refusals(kind, new));
    }
    unique(errors)
}

/// The API's own rules without the refusals of this version.
pub fn rules(kind: &Kind, new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = vec![];
    metadata::create(kind, new, old, &mut errors);
    if let Some(old) = old {
        metadata::update(kind, new, old, &mut errors);
    }
    (kind.strategy.validate)(new, old, &mut errors);
    // What was let in stays: a rule that came later must not keep anybody from taking a finalizer away.
    if !errors.is_empty() && old.is_some_and(|old| old["spec"] == new["spec"]) {
        errors.retain(|error| !error.path.starts_with("spec."));
    }
    unique(errors)
}

/// Rules of a write to `/status`.
pub fn status_update(kind: &Kind, new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Vec::from_iter(excess(kind, new, Some(old)));
    metadata::create(kind, new, Some(old), &mut errors);
    metadata::update(kind, new, old, &mut errors);
    (kind.strategy.validate_status)(new, old, &mut errors);
    unique(errors)
}

/// Rules of a write to `/finalize` of a Namespace.
pub fn finalize_update(kind: &Kind, new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Vec::from_iter(excess(kind, new, Some(old)));
    metadata::create(kind, new, Some(old), &mut errors);
    metadata::update(kind, new, old, &mut errors);
    for (at, name) in new["spec"]["finalizers"].as_array().into_iter().flatten().enumerate() {
        errors.extend(metadata::finalizer_name(name.as_str().unwrap_or_default(), &format!("spec.finalizers[{at}]")));
    }
    unique(errors)
}

/// Rules of a write to `/ephemeralcontainers` of a Pod.
pub fn ephemeral_update(kind: &Kind, new: &Value, old: &Value) -> Vec<FieldError> {
    if let Some(excess) = excess(kind, new, Some(old)) {
        return vec![excess];
    }
    let mut errors = vec![];
    metadata::update(kind, new, old, &mut errors);
    pod::spec(&new["spec"], "spec", &mut errors);
    pod::ephemeral::update(&new["spec"], &old["spec"], &mut errors);
    errors.extend(supported::refusals(kind, new));
    // What was let in before stays.
    errors.retain(|error| error.path.starts_with("spec.ephemeralContainers") || error.path.starts_with("metadata."));
    unique(errors)
}

/// Rules of a write to `/approval` of a CertificateSigningRequest.
pub fn approval_update(kind: &Kind, new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Vec::from_iter(excess(kind, new, Some(old)));
    metadata::create(kind, new, Some(old), &mut errors);
    metadata::update(kind, new, old, &mut errors);
    certificate_signing_request::approval_update(new, old, &mut errors);
    unique(errors)
}

/// Rules of what a Binding adds to its Pod. `pod`: with that.
pub fn bound(pod: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = vec![];
    pod::annotations::beside(pod, old, &mut errors);
    metadata::labels_and_annotations(&pod["metadata"], "metadata", &mut errors);
    unique(errors)
}

/// Two rules may find the same fault; it is told once.
fn unique(errors: Vec<FieldError>) -> Vec<FieldError> {
    let mut told = BTreeSet::new();
    errors.into_iter().filter(|error| told.insert(error.to_string())).take(MAXIMUM_REPORTED_ERRORS).collect()
}

#[cfg(test)]
pub(crate) mod fixtures;
#[cfg(test)]
mod tests;
