//! Validates RuntimeClasses.

use piecework_json::Value;

use crate::{
    names,
    status::FieldError,
    validation::{
        meta::{fields::text, metadata},
        pod::{placement, resources},
    },
};

/// Validates a RuntimeClass.
pub fn validate(class: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>) {
    let handler = text(class, "handler");
    for message in names::validate_dns_label(handler) {
        errors.push(FieldError::invalid("handler", handler, message));
    }
    if old.is_some_and(|old| text(old, "handler") != handler) {
        errors.push(FieldError::invalid("handler", handler, metadata::IMMUTABLE));
    }
    resources::validate_amounts(&class["overhead"]["podFixed"], "overhead.podFixed", errors);
    let scheduling = &class["scheduling"];
    metadata::validate_labels(&scheduling["nodeSelector"], "scheduling.nodeSelector", errors);
    placement::validate_tolerations(scheduling, "scheduling", errors);
}
