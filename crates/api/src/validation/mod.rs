//! Every validation rule, all errors collected (spec/jobs.md 2.5, 2.6, 3.4, 9.10; spec/api.md 6.1).
//!
//! In: a defaulted and prepared object, on update also the stored one. Out: field errors in a stable order: metadata, spec rules in the
//! order of the spec, then refusals. Never: a lookup of other objects, a change, a stop at the first error.

mod backoff_curve;
mod certificate_signing_request;
mod config;
mod container;
mod counts;
mod cron_job;
mod disruption;
mod endpoints;
mod environment;
mod ephemeral;
mod event;
mod gated_placement;
pub mod indexes;
mod job;
mod job_policies;
mod job_status;
mod job_update;
mod lifecycle;
mod limits;
mod metadata;
mod neighbours;
mod placement;
mod pod;
mod pod_annotations;
mod pod_network;
mod pod_update;
mod projected;
mod rbac;
mod read;
mod resource_names;
mod resources;
mod security;
mod service;
mod small_kinds;
mod spelling;
mod storage;
mod volume;

pub use counts::excess;
pub use metadata::ANNOTATIONS_BYTES;

use crate::{events, kinds::Kind, status::FieldError, supported};
use piecework_json::Value;
use std::collections::BTreeSet;

/// The most broken rules of one object that are told.
pub const MAXIMUM_REPORTED_ERRORS: usize = 1000;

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
    match kind.kind {
        "Job" => {
            backoff_curve::annotations(&new["metadata"], "metadata", &mut errors);
            job::create(new, old, &mut errors);
        }
        "CronJob" => {
            cron_job::spec(new, old, &mut errors);
            backoff_curve::annotations(&new["spec"]["jobTemplate"]["metadata"], "spec.jobTemplate.metadata", &mut errors);
        }
        "Pod" => pod::create(new, old, &mut errors),
        "PodTemplate" => pod::template(&new["template"], "template", &mut errors),
        "ConfigMap" => config::config_map(new, old, &mut errors),
        "Secret" => config::secret(new, old, &mut errors),
        "Event" if kind.group == events::GROUP => event::events(new, old, &mut errors),
        "Event" => event::every(new, &mut errors),
        "Lease" => small_kinds::lease(new, &mut errors),
        "Node" => small_kinds::node(new, old, &mut errors),
        "Namespace" if old.is_none() => small_kinds::namespace(new, &mut errors),
        "Role" | "ClusterRole" => rbac::role(kind, new, &mut errors),
        "RoleBinding" | "ClusterRoleBinding" => rbac::binding(kind, new, old, &mut errors),
        "ResourceQuota" => limits::resource_quota(new, old, &mut errors),
        "PriorityClass" => small_kinds::priority_class(new, old, &mut errors),
        "Service" => service::service(new, old, &mut errors),
        "Endpoints" => endpoints::endpoints(new, &mut errors),
        "EndpointSlice" => endpoints::slice(new, old, &mut errors),
        "PodDisruptionBudget" => disruption::budget(new, &mut errors),
        "LimitRange" => limits::limit_range(new, &mut errors),
        "PersistentVolumeClaim" => storage::claim(new, old, &mut errors),
        "PersistentVolume" => storage::volume(new, old, &mut errors),
        "StorageClass" => storage::class(new, old, &mut errors),
        "CertificateSigningRequest" => certificate_signing_request::create(new, old, &mut errors),
        _ => {}
    }
    match (kind.kind, old) {
        ("Job", old) => {
            if let Some(old) = old {
                job_update::rules(new, old, &mut errors);
            }
            job::indexed_name(new, &mut errors);
        }
        ("Pod", Some(old)) => pod_update::update(new, old, &mut errors),
        _ => {}
    }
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
    match kind.kind {
        "Job" => {
            // Or every later update of the Job would be refused for them.
            if new["metadata"]["annotations"] != old["metadata"]["annotations"] {
                backoff_curve::annotations(&new["metadata"], "metadata", &mut errors);
            }
            job_status::update(new, old, &mut errors);
        }
        "CronJob" => cron_job::daylight_saving(new, &mut errors),
        "Pod" => pod_update::status(new, old, &mut errors),
        "Node" => small_kinds::node(new, Some(old), &mut errors),
        "Namespace" => small_kinds::namespace_status(new, &mut errors),
        "ResourceQuota" => limits::resource_quota(new, Some(old), &mut errors),
        "CertificateSigningRequest" => certificate_signing_request::status_update(new, old, &mut errors),
        "PodDisruptionBudget" => disruption::status(new, &mut errors),
        "Service" => service::status(new, &mut errors),
        "PersistentVolumeClaim" => storage::same_class(new, old, &mut errors),
        _ => {}
    }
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
    ephemeral::update(&new["spec"], &old["spec"], &mut errors);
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
    pod_annotations::beside(pod, old, &mut errors);
    metadata::labels_and_annotations(&pod["metadata"], "metadata", &mut errors);
    unique(errors)
}

/// Two rules may find the same fault; it is told once.
fn unique(errors: Vec<FieldError>) -> Vec<FieldError> {
    let mut told = BTreeSet::new();
    errors.into_iter().filter(|error| told.insert(error.to_string())).take(MAXIMUM_REPORTED_ERRORS).collect()
}

#[cfg(test)]
mod cron_job_tests;
#[cfg(test)]
mod job_status_tests;
#[cfg(test)]
mod job_tests;
#[cfg(test)]
mod other_tests;
#[cfg(test)]
mod pod_tests;
#[cfg(test)]
pub(crate) mod samples;
