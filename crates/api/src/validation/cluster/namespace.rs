//! Validates Namespaces.

use piecework_json::Value;

use crate::{
    meta,
    status::FieldError,
    validation::meta::{
        fields::{list, text},
        metadata,
    },
};

/// Validates the `spec.finalizers` of a new Namespace.
pub fn validate(namespace: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>) {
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
