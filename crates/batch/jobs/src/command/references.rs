//! Finds the objects without which a Job cannot run.

use std::collections::BTreeSet;

use piecework_batch_api::{
    extensions::WEBHOOK_SECRET_ANNOTATION, host_process::CALLER_VARIABLE,
    variables::PASSED_KEY_PREFIX,
};
use serde_json::Value;

/// The field that holds a reference, the field of its name, and the kind that it refers to.
const REFERENCE_FIELDS: [(&str, &str, &str); 8] = [
    ("configMap", "name", "ConfigMap"),
    ("configMapRef", "name", "ConfigMap"),
    ("configMapKeyRef", "name", "ConfigMap"),
    ("secret", "name", "Secret"),
    ("secret", "secretName", "Secret"),
    ("secretRef", "name", "Secret"),
    ("secretKeyRef", "name", "Secret"),
    ("persistentVolumeClaim", "claimName", "PersistentVolumeClaim"),
];
/// Objects that every server creates.
const BUILT_IN: [(&str, &str); 4] = [
    ("ConfigMap", "kube-root-ca.crt"),
    ("ServiceAccount", "default"),
    ("PriorityClass", "system-cluster-critical"),
    ("PriorityClass", "system-node-critical"),
];

/// Returns `KIND NAME` for each object that `job` requires and `supplied` lacks.
pub fn find_missing(job: &Value, supplied: &[Value]) -> Vec<String> {
    let pod = &job["spec"]["template"]["spec"];
    let mut required = BTreeSet::new();
    collect(pod, &mut required);
    required.extend(pod["serviceAccountName"].as_str().map(|name| ("ServiceAccount", name)));
    required.extend(pod["priorityClassName"].as_str().map(|name| ("PriorityClass", name)));
    let webhook_secret = job["metadata"]["annotations"][WEBHOOK_SECRET_ANNOTATION].as_str();
    required.extend(webhook_secret.map(|name| ("Secret", name)));
    required.retain(|&(kind, name)| {
        let matches = |object: &Value| object["kind"] == kind && object["metadata"]["name"] == name;
        !BUILT_IN.contains(&(kind, name)) && !supplied.iter().any(matches)
    });
    required.iter().map(|(kind, name)| format!("{kind} {name}")).collect()
}

fn collect<'a>(value: &'a Value, required: &mut BTreeSet<(&'static str, &'a str)>) {
    // Each submission creates these Secrets itself.
    let key = value["secretKeyRef"]["key"].as_str().unwrap_or_default();
    if value["name"] == CALLER_VARIABLE || key.starts_with(PASSED_KEY_PREFIX) {
        return;
    }
    for (field, name_field, kind) in REFERENCE_FIELDS {
        if value[field]["optional"] != true {
            required.extend(value[field][name_field].as_str().map(|name| (kind, name)));
        }
    }
    match value {
        Value::Object(fields) => fields.values().for_each(|field| collect(field, required)),
        Value::Array(items) => items.iter().for_each(|item| collect(item, required)),
        _ => {}
    }
}
