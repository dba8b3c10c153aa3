//! Immutability rules for a Job's spec (spec/jobs.md 2.6).

use piecework_json::{Value, json};

use crate::{
    messages::rejection::TIED_TO_PARALLELISM,
    status::FieldError,
    validation::meta::{
        fields::{int, is_present, list, text},
        metadata::{self, IMMUTABLE},
    },
};

/// Rejects changes to immutable fields, in upstream's order.
pub fn validate(new: &Value, old: &Value, errors: &mut Vec<FieldError>) {
    let (spec, old_spec) = (&new["spec"], &old["spec"]);
    if text(spec, "completionMode") != "Indexed" {
        metadata::check_immutable(spec, old_spec, "spec", "completions", errors);
    } else if spec["completions"] != old_spec["completions"]
        && is_present(spec, "completions")
        && spec["completions"] != spec["parallelism"]
    {
        errors.push(FieldError::invalid(
            "spec.completions",
            spec["completions"].clone(),
            TIED_TO_PARALLELISM,
        ));
    }
    metadata::check_immutable(spec, old_spec, "spec", "selector", errors);
    if is_safely_suspended(old) {
        let comparable = apply_suspended_changes(&spec["template"], &old_spec["template"]);
        metadata::check_immutable(
            spec,
            &json!({"template": comparable}),
            "spec",
            "template",
            errors,
        );
    } else {
        metadata::check_immutable(spec, old_spec, "spec", "template", errors);
    }
    for field in
        ["completionMode", "podFailurePolicy", "backoffLimitPerIndex", "managedBy", "successPolicy"]
    {
        metadata::check_immutable(spec, old_spec, "spec", field, errors);
    }
    validate_scheduling(spec, old_spec, errors);
}

fn validate_scheduling(spec: &Value, old_spec: &Value, errors: &mut Vec<FieldError>) {
    let without_count = |spec: &Value| {
        let mut scheduling = spec["scheduling"].clone();
        if let Some(gang) =
            scheduling.pointer_mut("/schedulingPolicy/gang").and_then(Value::as_object_mut)
        {
            gang.remove("minCount");
        }
        scheduling
    };
    if without_count(spec) != without_count(old_spec) {
        errors.push(FieldError::invalid("spec.scheduling", spec["scheduling"].clone(), IMMUTABLE));
    }
}

/// Returns true if the stored Job is suspended with no active Pods, and either never started or has
/// the `Suspended` condition.
fn is_safely_suspended(old: &Value) -> bool {
    let status = &old["status"];
    old["spec"]["suspend"] == true
        && int(status, "active").unwrap_or(0) == 0
        && (!is_present(status, "startTime")
            || list(status, "conditions")
                .iter()
                .any(|c| c["type"] == "Suspended" && c["status"] == "True"))
}

/// Returns the old template with the changes that a suspended Job allows.
fn apply_suspended_changes(new: &Value, old: &Value) -> Value {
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
    let only_node_affinity = |affinity: &Value| {
        affinity
            .as_object()
            .is_none_or(|map| map.iter().all(|(k, v)| k == "nodeAffinity" || v.is_null()))
    };
    let new_affinity = &new["spec"]["affinity"];
    let old_affinity = &old["spec"]["affinity"];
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
            // Only copy resources if the container at this index is the same one.
            for index in (0..count).filter(|index| {
                new["spec"][containers][index]["name"] == old["spec"][containers][index]["name"]
            }) {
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
