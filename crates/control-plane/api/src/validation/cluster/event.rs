//! Validates core and `events.k8s.io` Events.
//!
//! As upstream, errors use the core field names, and core Events without `eventTime` are checked
//! leniently for legacy recorders.

use piecework_json::{Value, json};

use crate::{
    events, meta, names,
    status::FieldError,
    validation::meta::{
        fields::{int, is_present, text},
        metadata::IMMUTABLE,
    },
};

/// Maximum length of `reason`, `action` and `reportingInstance` (API reference, Event).
const MAX_FIELD_BYTES: usize = 128;
/// Maximum length of the message.
const MAX_MESSAGE_BYTES: usize = 1024;
/// Fields that are immutable through `events.k8s.io`, in upstream's order.
const IMMUTABLE_FIELDS: &[&str] = &[
    "involvedObject",
    "reason",
    "message",
    "source",
    "firstTimestamp",
    "lastTimestamp",
    "count",
    "type",
    "eventTime",
    "action",
    "related",
    "reportingController",
    "reportingInstance",
];

/// Applies the rules for all Events, given in core form.
pub fn validate_core(event: &Value, errors: &mut Vec<FieldError>) {
    let (namespace, object_namespace) =
        (meta::namespace(event), text(&event["involvedObject"], "namespace"));
    let has_event_time = is_present(event, "eventTime");
    // Events about cluster-scoped objects belong in `default`.
    let namespace_matches = match object_namespace {
        "" => namespace == "default" || (has_event_time && namespace == "kube-system"),
        object_namespace => has_event_time || object_namespace == namespace,
    };
    if !namespace_matches {
        errors.push(FieldError::invalid(
            "involvedObject.namespace",
            object_namespace,
            "does not match event.namespace",
        ));
    }
    if !has_event_time {
        return;
    }
    let reporter = text(event, "reportingComponent");
    if reporter.is_empty() {
        errors.push(FieldError::required("reportingController", ""));
    }
    errors.extend(
        names::validate_qualified_name(reporter)
            .into_iter()
            .map(|message| FieldError::invalid("reportingController", reporter, message)),
    );
    for field in ["reportingInstance", "action", "reason"] {
        if text(event, field).is_empty() {
            errors.push(FieldError::required(field, ""));
        }
        validate_length(event, field, MAX_FIELD_BYTES, errors);
    }
    validate_length(event, "message", MAX_MESSAGE_BYTES, errors);
}

/// Validates an `events.k8s.io` Event. Only its series may change after creation.
pub fn validate_events_v1(event: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>) {
    let event = &events::to_core(event.clone());
    validate_core(event, errors);
    let Some(old) = old else {
        validate_series(event, errors);
        return validate_new_event(event, errors);
    };
    let old = &events::to_core(old.clone());
    if event["series"] != old["series"] {
        validate_series(event, errors);
    }
    // Typed clients omit empty values.
    let is_unset = |value: &Value| {
        value.is_null() || *value == json!("") || *value == json!(0) || *value == json!({})
    };
    for field in IMMUTABLE_FIELDS {
        let stored = if *field == "reportingController" { "reportingComponent" } else { field };
        if event[stored] != old[stored] && !(is_unset(&event[stored]) && is_unset(&old[stored])) {
            errors.push(FieldError::invalid(*field, event[stored].clone(), IMMUTABLE));
        }
    }
}

fn validate_new_event(event: &Value, errors: &mut Vec<FieldError>) {
    if !is_present(event, "eventTime") {
        errors.push(FieldError::required("eventTime", ""));
    }
    let kind = text(event, "type");
    if !matches!(kind, "Normal" | "Warning") {
        errors.push(FieldError::invalid("type", "", format!("has invalid value: {kind}")));
    }
    let source = &event["source"];
    let set = [
        (is_present(event, "firstTimestamp"), "firstTimestamp"),
        (is_present(event, "lastTimestamp"), "lastTimestamp"),
        (int(event, "count").is_some_and(|count| count != 0), "count"),
        (!text(source, "component").is_empty() || !text(source, "host").is_empty(), "source"),
    ];
    errors.extend(
        set.into_iter()
            .filter(|(set, _)| *set)
            .map(|(_, field)| FieldError::invalid(field, "", "needs to be unset")),
    );
}

fn validate_series(event: &Value, errors: &mut Vec<FieldError>) {
    let series = &event["series"];
    if series.is_null() {
        return;
    }
    if int(series, "count").is_none_or(|count| count < 2) {
        errors.push(FieldError::invalid("series.count", "", "should be at least 2"));
    }
    if !is_present(series, "lastObservedTime") {
        errors.push(FieldError::required("series.lastObservedTime", ""));
    }
}

fn validate_length(event: &Value, field: &str, max_length: usize, errors: &mut Vec<FieldError>) {
    if text(event, field).len() > max_length {
        errors.push(FieldError::invalid(
            field,
            "",
            format!("can have at most {max_length} characters"),
        ));
    }
}
