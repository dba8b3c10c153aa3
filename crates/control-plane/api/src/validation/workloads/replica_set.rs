//! Validates ReplicaSets and ReplicationControllers.

use piecework_json::{Value, json};

use super::{check_template_labels, validate_replicas, validate_selector, validate_template};
use crate::{
    status::FieldError,
    validation::meta::{fields::entries, metadata},
};

/// Validates a ReplicaSet, or the fields that a Deployment has in common with one.
pub fn validate(new: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>) {
    let spec = &new["spec"];
    validate_replicas(spec, errors);
    validate_selector(spec, errors);
    validate_template(&spec["template"], errors);
    if let Some(old) = old {
        metadata::check_immutable(spec, &old["spec"], "spec", "selector", errors);
    }
}

/// Validates a ReplicationController, whose selector is a mutable map of labels.
pub fn validate_replication_controller(new: &Value, errors: &mut Vec<FieldError>) {
    let selector = &new["spec"]["selector"];
    let template = &new["spec"]["template"];
    validate_replicas(&new["spec"], errors);
    if entries(selector).next().is_none() {
        errors.push(FieldError::required("spec.selector", ""));
    }
    metadata::validate_labels(selector, "spec.selector", errors);
    if template.is_null() {
        errors.push(FieldError::required("spec.template", ""));
    } else {
        check_template_labels(&json!({"matchLabels": selector}), template, errors);
        validate_template(template, errors);
    }
}
