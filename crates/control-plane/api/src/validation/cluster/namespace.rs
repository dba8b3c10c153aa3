//! Validates Namespaces.

use piecework_json::Value;

use crate::{
    meta, share_weight,
    status::FieldError,
    validation::meta::{
        fields::{list, text},
        metadata,
    },
};

/// Validates the share weight, and the `spec.finalizers` of a new Namespace.
pub fn validate(namespace: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>) {
    if let Some(weight) = find_weight(namespace)
        && old.and_then(find_weight) != Some(weight)
        && share_weight::parse(weight).is_none()
    {
        errors.push(FieldError::invalid(
            format!("metadata.annotations[{}]", share_weight::ANNOTATION),
            weight,
            format!("must be a number from {} to {}", share_weight::MIN, share_weight::MAX),
        ));
    }
    if old.is_some() {
        return;
    }
    for finalizer in list(&namespace["spec"], "finalizers") {
        errors.extend(metadata::validate_finalizer_name(
            finalizer.as_str().unwrap_or_default(),
            "spec.finalizers",
        ));
    }
}

fn find_weight(namespace: &Value) -> Option<&str> {
    namespace["metadata"]["annotations"][share_weight::ANNOTATION].as_str()
}

/// Checks that the phase is consistent with `deletionTimestamp`.
pub fn validate_status(namespace: &Value, _old: &Value, errors: &mut Vec<FieldError>) {
    let (expected, state) = if meta::is_deleting(namespace) {
        ("Terminating", "not empty")
    } else {
        ("Active", "empty")
    };
    let phase = text(&namespace["status"], "phase");
    if phase != expected {
        let message = format!("may only be '{expected}' if `deletionTimestamp` is {state}");
        errors.push(FieldError::invalid("status.Phase", phase, message));
    }
}
