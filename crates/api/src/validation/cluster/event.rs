//! Rules of Events, in both forms.
//!
//! In: an Event (and the stored one). Out: field errors, with the names that fields have in the core form, as upstream. Never: a strictness
//! that old recorders, which write Events without `eventTime`, cannot meet.

use crate::{
    events, meta, names,
    status::FieldError,
    validation::meta::{
        fields::{int, present, text},
        metadata::IMMUTABLE,
    },
};
use piecework_json::{Value, json};

/// Longest reason, action, and name of an instance; longest message, in bytes (API reference, Event of events.k8s.io/v1).
const MAX_WORD: usize = 128;
const MAX_MESSAGE: usize = 1024;
/// What a writer of the younger form cannot change, in upstream's order.
const FROZEN: &[&str] = &[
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

/// Every Event in its core form.
pub fn every(event: &Value, errors: &mut Vec<FieldError>) {
    let (namespace, of) = (meta::namespace(event), text(&event["involvedObject"], "namespace"));
    let timed = present(event, "eventTime");
    // One about a cluster-wide object lives in `default`.
    let fits = match of {
        "" => namespace == "default" || (timed && namespace == "kube-system"),
        of => timed || of == namespace,
    };
    if !fits {
        errors.push(FieldError::invalid("involvedObject.namespace", of, "does not match event.namespace"));
    }
    if !timed {
        return;
    }
    let reporter = text(event, "reportingComponent");
    if reporter.is_empty() {
        errors.push(FieldError::required("reportingController", ""));
    }
    errors.extend(names::qualified_name(reporter).into_iter().map(|why| FieldError::invalid("reportingController", reporter, why)));
    for field in ["reportingInstance", "action", "reason"] {
        if text(event, field).is_empty() {
            errors.push(FieldError::required(field, ""));
        }
        short(event, field, MAX_WORD, errors);
    }
    short(event, "message", MAX_MESSAGE, errors);
}

/// An Event of `events.k8s.io`: complete, and afterwards only its series changes.
pub fn events(event: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>) {
    let event = &events::to_core(event.clone());
    every(event, errors);
    let Some(old) = old else {
        series(event, errors);
        return complete(event, errors);
    };
    let old = &events::to_core(old.clone());
    if event["series"] != old["series"] {
        series(event, errors);
    }
    // Typed clients leave out what is empty.
    let unset = |value: &Value| value.is_null() || *value == json!("") || *value == json!(0) || *value == json!({});
    for field in FROZEN {
        let stored = if *field == "reportingController" { "reportingComponent" } else { field };
        if event[stored] != old[stored] && !(unset(&event[stored]) && unset(&old[stored])) {
            errors.push(FieldError::invalid(*field, event[stored].clone(), IMMUTABLE));
        }
    }
}

fn complete(event: &Value, errors: &mut Vec<FieldError>) {
    if !present(event, "eventTime") {
        errors.push(FieldError::required("eventTime", ""));
    }
    let kind = text(event, "type");
    if !matches!(kind, "Normal" | "Warning") {
        errors.push(FieldError::invalid("type", "", format!("has invalid value: {kind}")));
    }
    let source = &event["source"];
    let set = [
        (present(event, "firstTimestamp"), "firstTimestamp"),
        (present(event, "lastTimestamp"), "lastTimestamp"),
        (int(event, "count").is_some_and(|count| count != 0), "count"),
        (!text(source, "component").is_empty() || !text(source, "host").is_empty(), "source"),
    ];
    errors.extend(set.into_iter().filter(|(set, _)| *set).map(|(_, field)| FieldError::invalid(field, "", "needs to be unset")));
}

fn series(event: &Value, errors: &mut Vec<FieldError>) {
    let series = &event["series"];
    if series.is_null() {
        return;
    }
    if int(series, "count").is_none_or(|count| count < 2) {
        errors.push(FieldError::invalid("series.count", "", "should be at least 2"));
    }
    if !present(series, "lastObservedTime") {
        errors.push(FieldError::required("series.lastObservedTime", ""));
    }
}

fn short(event: &Value, field: &str, most: usize, errors: &mut Vec<FieldError>) {
    if text(event, field).len() > most {
        errors.push(FieldError::invalid(field, "", format!("can have at most {most} characters")));
    }
}
