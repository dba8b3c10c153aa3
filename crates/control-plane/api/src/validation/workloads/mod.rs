//! Validates long-running workloads. This module has the rules that they share.

pub mod controller_revision;
pub mod deployment;
pub mod replica_set;
pub mod stateful_set;

use piecework_json::Value;

use super::{
    meta::{
        fields::{check_non_negative, check_one_of, entries, int, is_present},
        metadata,
    },
    pod,
};
use crate::{selector::LabelSelector, status::FieldError};

/// Pairs of status counters in which the first counts a subset of the second.
const COUNTER_BOUNDS: [(&str, &str); 6] = [
    ("fullyLabeledReplicas", "replicas"),
    ("currentReplicas", "replicas"),
    ("updatedReplicas", "replicas"),
    ("readyReplicas", "replicas"),
    ("availableReplicas", "replicas"),
    ("availableReplicas", "readyReplicas"),
];

/// Checks that the status counters are non-negative and consistent.
pub fn validate_status(new: &Value, old: &Value, errors: &mut Vec<FieldError>) {
    let status = &new["status"];
    let count = |field: &str| int(status, field).unwrap_or(0);
    for (field, _) in entries(status) {
        check_non_negative(status, "status", field, errors);
    }
    for (field, bound) in COUNTER_BOUNDS {
        if is_present(status, field) && count(field) > count(bound) {
            let detail = format!("cannot be greater than status.{bound}");
            errors.push(FieldError::invalid(format!("status.{field}"), count(field), detail));
        }
    }
    let collisions = count("collisionCount");
    if int(&old["status"], "collisionCount").is_some_and(|before| collisions < before) {
        errors.push(FieldError::invalid("status.collisionCount", collisions, "cannot decrease"));
    }
}

/// Validates `spec.replicas` and `spec.minReadySeconds`.
pub fn validate_replicas(spec: &Value, errors: &mut Vec<FieldError>) {
    for field in ["replicas", "minReadySeconds"] {
        check_non_negative(spec, "spec", field, errors);
    }
}

/// Checks that the selector is valid, is not empty and matches the template.
fn validate_selector(spec: &Value, errors: &mut Vec<FieldError>) {
    let selector = &spec["selector"];
    if selector.is_null() {
        errors.push(FieldError::required("spec.selector", ""));
    } else if entries(selector).next().is_none() {
        errors.push(FieldError::invalid("spec.selector", selector.clone(), "must not be empty"));
    } else {
        metadata::validate_selector(selector, "spec.selector", errors);
        check_template_labels(selector, &spec["template"], errors);
    }
}

fn check_template_labels(selector: &Value, template: &Value, errors: &mut Vec<FieldError>) {
    if let Ok(selector) = LabelSelector::from_object(selector)
        && !selector.matches(metadata::get_labels(&template["metadata"]))
    {
        errors.push(FieldError::invalid(
            "spec.template.metadata.labels",
            template["metadata"]["labels"].clone(),
            "`selector` does not match template `labels`",
        ));
    }
}

/// Validates the template of Pods that run until they are deleted.
fn validate_template(template: &Value, errors: &mut Vec<FieldError>) {
    pod::validate_template(template, "spec.template", errors);
    check_one_of(&template["spec"], "spec.template.spec", "restartPolicy", &["Always"], errors);
    if is_present(&template["spec"], "activeDeadlineSeconds") {
        errors.push(FieldError::forbidden(
            "spec.template.spec.activeDeadlineSeconds",
            "the Pods of a long-running workload cannot have a deadline; use a Job",
        ));
    }
}
