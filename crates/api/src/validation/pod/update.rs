//! What may change in a Pod (spec/jobs.md 9.10, last sentence): a few spec fields, and a status that never restarts what ended.
//!
//! In: the new and the stored Pod. Out: field errors. Never: rules of the new object on its own (`pod`).

use super::{annotations, dns, gated_placement};
use crate::{
    names,
    status::FieldError,
    validation::meta::fields::{int, list, text},
};
use piecework_json::{Text, Value};
use std::collections::BTreeSet;

/// What the error about everything else names.
const CHANGEABLE: &str = "`spec.containers[*].image`,`spec.initContainers[*].image`,`spec.activeDeadlineSeconds`,`spec.tolerations` (only \
     additions to existing tolerations),`spec.terminationGracePeriodSeconds` (allow it to be set to 1 if it was previously negative)";
/// Conditions whose names need no check.
const OWN_CONDITIONS: &[&str] = &["PodScheduled", "Ready", "Initialized"];

/// The few mutable fields are copied from the stored spec; whatever still differs is refused.
pub fn update(new: &Value, old: &Value, errors: &mut Vec<FieldError>) {
    annotations::update(&new["metadata"]["annotations"], &old["metadata"]["annotations"], "metadata.annotations", errors);
    let (new, old) = (&new["spec"], &old["spec"]);
    if new == old {
        return;
    }
    for field in ["containers", "initContainers"] {
        if list(new, field).len() != list(old, field).len() {
            errors.push(FieldError::forbidden(format!("spec.{field}"), "pod updates may not add or remove containers"));
            return;
        }
    }
    if !deadline(new, old, errors) {
        return;
    }
    tolerations(new, old, errors);
    gates(new, old, errors);
    let mut comparable = new.clone();
    for field in ["containers", "initContainers"] {
        for (index, container) in list(old, field).iter().enumerate() {
            put(&mut comparable[field][index], container, "image");
        }
    }
    for field in ["activeDeadlineSeconds", "tolerations", "schedulingGates"] {
        put(&mut comparable, old, field);
    }
    if !list(old, "schedulingGates").is_empty() {
        gated_placement::update(new, old, errors);
        put(&mut comparable, old, "nodeSelector");
        if ["podAffinity", "podAntiAffinity"].iter().all(|others| new["affinity"][*others] == old["affinity"][*others]) {
            put(&mut comparable, old, "affinity");
        }
    }
    let negative = int(old, "terminationGracePeriodSeconds").is_some_and(|s| s < 0);
    if negative && int(new, "terminationGracePeriodSeconds") == Some(1) {
        put(&mut comparable, old, "terminationGracePeriodSeconds");
    }
    let mut differences = String::new();
    compare(&comparable, old, "", &mut differences);
    if !differences.is_empty() {
        errors.push(FieldError::forbidden("spec", format!("pod updates may not change fields other than {CHANGEABLE}\n{differences}")));
    }
}

fn put(target: &mut Value, source: &Value, field: &str) {
    let Some(map) = target.as_object_mut() else { return };
    match source.get(field) {
        Some(value) => map.insert(field, value.clone()),
        None => map.remove(field),
    };
}

/// Writes a line for each value that is gone (`-`) and each that came (`+`). Nothing and an empty list are the same.
fn compare(new: &Value, old: &Value, path: &str, lines: &mut String) {
    let empty = |value: &Value| value.is_null() || value.as_array().is_some_and(Vec::is_empty);
    match (new, old) {
        _ if new == old || (empty(new) && empty(old)) => {}
        (Value::Object(after), Value::Object(before)) => {
            let fields: BTreeSet<&Text> = after.keys().chain(before.keys()).collect();
            for field in fields {
                let path = if path.is_empty() { field.to_string() } else { format!("{path}.{field}") };
                compare(&new[field.as_str()], &old[field.as_str()], &path, lines);
            }
        }
        (Value::Array(after), Value::Array(before)) if after.len() == before.len() => {
            for (index, (after, before)) in after.iter().zip(before).enumerate() {
                compare(after, before, &format!("{path}[{index}]"), lines);
            }
        }
        _ => {
            for (sign, value) in [('-', old), ('+', new)].into_iter().filter(|(_, value)| !value.is_null()) {
                lines.push_str(&format!("{sign} \t{path}: {value},\n"));
            }
        }
    }
}

/// It may be set, and become earlier. Out: whether what follows is looked at.
fn deadline(new: &Value, old: &Value, errors: &mut Vec<FieldError>) -> bool {
    let path = "spec.activeDeadlineSeconds";
    let before = int(old, "activeDeadlineSeconds");
    let Some(after) = int(new, "activeDeadlineSeconds") else {
        if before.is_some() {
            errors.push(FieldError::invalid(path, Value::Null, "must not update from a positive integer to nil value"));
        }
        return true;
    };
    let most = i64::from(i32::MAX);
    let why = if !(0..=most).contains(&after) {
        format!("must be between 0 and {most}, inclusive")
    } else if before.is_some_and(|before| after > before) {
        "must be less than or equal to previous value".to_owned()
    } else {
        return true;
    };
    errors.push(FieldError::invalid(path, after, why));
    false
}

/// Existing ones stay, except that tolerationSeconds may change.
fn tolerations(new: &Value, old: &Value, errors: &mut Vec<FieldError>) {
    let key = |toleration: &Value| ["key", "operator", "value", "effect"].map(|field| text(toleration, field).to_owned());
    let after: BTreeSet<_> = list(new, "tolerations").iter().map(key).collect();
    if !list(old, "tolerations").iter().all(|before| after.contains(&key(before))) {
        errors.push(FieldError::forbidden("spec.tolerations", "existing toleration can not be modified except its tolerationSeconds"));
    }
}

fn gates(new: &Value, old: &Value, errors: &mut Vec<FieldError>) {
    let before: BTreeSet<&str> = list(old, "schedulingGates").iter().map(|gate| text(gate, "name")).collect();
    for (index, gate) in list(new, "schedulingGates").iter().enumerate().filter(|(_, gate)| !before.contains(text(gate, "name"))) {
        let why = format!("only deletion is allowed, but found new scheduling gate '{}'", text(gate, "name"));
        errors.push(FieldError::forbidden(format!("spec.schedulingGates[{index}].name"), why));
    }
}

/// Whether a container is run again after this exit code: its rules decide, then its own policy, then the Pod's.
fn comes_back(pod_spec: &Value, name: &str, code: i64) -> bool {
    let all = list(pod_spec, "initContainers").iter().chain(list(pod_spec, "containers"));
    if all.flat_map(|container| list(container, "restartPolicyRules")).any(|rule| rule["action"] == "RestartAllContainers") {
        return true;
    }
    let container = list(pod_spec, "containers").iter().find(|container| container["name"] == name).unwrap_or(&Value::Null);
    let matches = |rule: &&Value| {
        let codes = &rule["exitCodes"];
        let listed = list(codes, "values").iter().any(|value| *value == code);
        listed == (codes["operator"] == "In")
    };
    if let Some(rule) = list(container, "restartPolicyRules").iter().find(matches) {
        return rule["action"] == "Restart";
    }
    let policy = Some(text(container, "restartPolicy")).filter(|own| !own.is_empty()).unwrap_or(text(pod_spec, "restartPolicy"));
    policy == "Always" || (policy == "OnFailure" && code != 0)
}

/// Status of a Pod: what identifies it stays, and no container of a Pod that does not restart comes back from its end.
pub fn status(new: &Value, old: &Value, errors: &mut Vec<FieldError>) {
    annotations::beside(new, old, errors);
    let (status, before) = (&new["status"], &old["status"]);
    for (index, condition) in list(status, "conditions").iter().enumerate() {
        let kind = text(condition, "type");
        if !OWN_CONDITIONS.contains(&kind) {
            let path = format!("status.conditions[{index}].Type");
            errors.extend(names::qualified_name(kind).into_iter().map(|why| FieldError::invalid(&path, kind, why)));
        }
    }
    let nominated = text(status, "nominatedNodeName");
    if !nominated.is_empty() && nominated != text(before, "nominatedNodeName") {
        let path = "status.nominatedNodeName";
        errors.extend(names::dns_subdomain(nominated).into_iter().map(|why| FieldError::invalid(path, nominated, why)));
    }
    if let Some(generation) = int(status, "observedGeneration").filter(|generation| *generation < 0) {
        errors.push(FieldError::invalid("status.observedGeneration", generation, "must be a non-negative integer"));
    }
    if text(status, "qosClass") != text(before, "qosClass") {
        errors.push(FieldError::invalid("status.qosClass", text(status, "qosClass"), crate::validation::meta::metadata::IMMUTABLE));
    }
    for (index, before) in list(before, "containerStatuses").iter().enumerate() {
        let ended = &before["state"]["terminated"];
        if ended.is_null() || comes_back(&old["spec"], text(before, "name"), ended["exitCode"].as_i64().unwrap_or(0)) {
            continue;
        }
        for after in list(status, "containerStatuses") {
            if after["name"] == before["name"] && after["state"]["terminated"].is_null() {
                let path = format!("status.containerStatuses[{index}].state");
                errors.push(FieldError::forbidden(path, "may not be transitioned to non-terminated state"));
            }
        }
    }
    if let Some(first) = list(status, "hostIPs").first().map(|first| text(first, "ip")).filter(|first| *first != text(status, "hostIP")) {
        errors.push(FieldError::invalid("status.hostIPs[0].ip", first, "must be equal to `hostIP`"));
    }
    for field in ["podIPs", "hostIPs"] {
        addresses(list(status, field), field, errors);
    }
}

/// At most one address of each family.
fn addresses(all: &[Value], field: &str, errors: &mut Vec<FieldError>) {
    for (index, item) in all.iter().enumerate() {
        dns::address(&item["ip"], &format!("status.{field}[{index}]"), errors);
    }
    let of_version_6 = all.iter().filter(|item| text(item, "ip").contains(':')).count();
    if of_version_6 > 1 || all.len() - of_version_6 > 1 {
        let why = "may specify no more than one IP for each IP family";
        errors.push(FieldError::invalid(format!("status.{field}"), Value::from(all.to_vec()), why));
    }
}
