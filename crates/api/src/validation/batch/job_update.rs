//! What an update may not change in a Job's spec, beside the rules of creation (spec/jobs.md 2.6).
//!
//! In: the new and the stored Job. Out: field errors. Never: a rule about the new Job alone.

use crate::{
    status::FieldError,
    validation::meta::{
        fields::{int, list, present, text},
        metadata::{self, IMMUTABLE},
    },
};
use piecework_json::{Value, json};

/// All of them, in upstream's order.
pub fn rules(new: &Value, old: &Value, errors: &mut Vec<FieldError>) {
    let (spec, before) = (&new["spec"], &old["spec"]);
    if text(spec, "completionMode") != "Indexed" {
        metadata::immutable(spec, before, "spec", "completions", errors);
    } else if spec["completions"] != before["completions"] && present(spec, "completions") && spec["completions"] != spec["parallelism"] {
        errors.push(FieldError::invalid(
            "spec.completions",
            spec["completions"].clone(),
            "can only be modified in tandem with spec.parallelism",
        ));
    }
    metadata::immutable(spec, before, "spec", "selector", errors);
    if safely_suspended(old) {
        let comparable = with_suspended_changes(&spec["template"], &before["template"]);
        metadata::immutable(spec, &json!({"template": comparable}), "spec", "template", errors);
    } else {
        metadata::immutable(spec, before, "spec", "template", errors);
    }
    for field in ["completionMode", "podFailurePolicy", "backoffLimitPerIndex", "managedBy", "successPolicy"] {
        metadata::immutable(spec, before, "spec", field, errors);
    }
    scheduling(spec, before, errors);
}

fn scheduling(spec: &Value, before: &Value, errors: &mut Vec<FieldError>) {
    let without_count = |spec: &Value| {
        let mut scheduling = spec["scheduling"].clone();
        if let Some(gang) = scheduling.pointer_mut("/schedulingPolicy/gang").and_then(Value::as_object_mut) {
            gang.remove("minCount");
        }
        scheduling
    };
    if without_count(spec) != without_count(before) {
        errors.push(FieldError::invalid("spec.scheduling", spec["scheduling"].clone(), IMMUTABLE));
    }
}

/// Suspended with nothing running: never started, or told so by its condition. The stored Job decides.
fn safely_suspended(old: &Value) -> bool {
    let status = &old["status"];
    old["spec"]["suspend"] == true
        && int(status, "active").unwrap_or(0) == 0
        && (!present(status, "startTime") || list(status, "conditions").iter().any(|c| c["type"] == "Suspended" && c["status"] == "True"))
}

/// The stored template with those parts of the new one that a suspended Job may change.
fn with_suspended_changes(new: &Value, old: &Value) -> Value {
    let mut result = old.clone();
    if !result["metadata"].is_object() && new["metadata"].is_object() {
        result["metadata"] = json!({});
    }
    for field in ["labels", "annotations"] {
        copy_field(&mut result, new, "/metadata", field);
    }
    for field in ["nodeSelector", "tolerations", "schedulingGates"] {
        copy_field(&mut result, new, "/spec", field);
    }
    let only_node_affinity =
        |affinity: &Value| affinity.as_object().is_none_or(|map| map.iter().all(|(k, v)| k == "nodeAffinity" || v.is_null()));
    let (new_affinity, old_affinity) = (&new["spec"]["affinity"], &old["spec"]["affinity"]);
    if new_affinity.is_null() != old_affinity.is_null() {
        if only_node_affinity(new_affinity) && only_node_affinity(old_affinity) {
            copy_field(&mut result, new, "/spec", "affinity");
        }
    } else if !new_affinity.is_null() {
        copy_field(&mut result, new, "/spec/affinity", "nodeAffinity");
    }
    for containers in ["containers", "initContainers"] {
        let count = list(&new["spec"], containers).len();
        if count == list(&old["spec"], containers).len() {
            // Resources belong to a container, not to its place.
            for index in (0..count).filter(|at| new["spec"][containers][at]["name"] == old["spec"][containers][at]["name"]) {
                copy_field(&mut result, new, &format!("/spec/{containers}/{index}"), "resources");
            }
        }
    }
    result
}

fn copy_field(target: &mut Value, source: &Value, parent: &str, field: &str) {
    let value = source.pointer(parent).and_then(|p| p.get(field)).cloned();
    if let Some(map) = target.pointer_mut(parent).and_then(Value::as_object_mut) {
        match value {
            Some(value) => map.insert(field, value),
            None => map.remove(field),
        };
    }
}
