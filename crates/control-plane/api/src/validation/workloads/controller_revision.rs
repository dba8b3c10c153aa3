//! Validates ControllerRevisions.

use piecework_json::Value;

use crate::{
    status::FieldError,
    validation::meta::{
        fields::{NON_NEGATIVE, int, invalid_without_value},
        metadata::IMMUTABLE,
    },
};

/// Validates a revision. Its number may change, but its data may not.
pub fn validate(new: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>) {
    if let Some(revision) = int(new, "revision").filter(|revision| *revision < 0) {
        errors.push(FieldError::invalid("revision", revision, NON_NEGATIVE));
    }
    if old.is_some_and(|old| old["data"] != new["data"]) {
        errors.push(invalid_without_value("data", IMMUTABLE));
    } else if !new["data"].is_object() {
        errors.push(FieldError::required("data", "must be a JSON object"));
    }
}
