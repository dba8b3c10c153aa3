//! Views shared by Deployments, ReplicaSets, ReplicationControllers and StatefulSets.

use piecework_json::{Map, Value, json};

use crate::selector::LabelSelector;

/// The metadata that a Scale shares with its workload.
const SCALE_METADATA: [&str; 5] =
    ["name", "namespace", "uid", "resourceVersion", "creationTimestamp"];

/// Formats the Pod selector as a `labelSelector` parameter. Returns `None` if it is missing, empty
/// or invalid.
pub fn format_selector(workload: &Value) -> Option<String> {
    let selector = &workload["spec"]["selector"];
    // A ReplicationController's selector is a plain map of labels.
    let parsed = if selector.as_object()?.values().all(|value| value.as_str().is_some()) {
        LabelSelector::from_object(&json!({"matchLabels": selector}))
    } else {
        LabelSelector::from_object(selector)
    };
    parsed.ok().filter(|parsed| !parsed.is_empty()).map(|parsed| parsed.to_string())
}

/// Returns the `autoscaling/v1` Scale of a workload.
pub fn to_scale(workload: &Value) -> Value {
    let status = json!({
        "replicas": workload["status"]["replicas"].as_i64().unwrap_or(0),
        "selector": format_selector(workload).unwrap_or_default(),
    });
    build_scale(workload, workload["spec"]["replicas"].as_i64(), status)
}

/// Builds a Scale with the metadata of `workload` and this desired replica count.
pub(crate) fn build_scale(workload: &Value, replicas: Option<i64>, status: Value) -> Value {
    let spec = match replicas {
        None | Some(0) => json!({}),
        Some(replicas) => json!({"replicas": replicas}),
    };
    json!({
        "kind": "Scale",
        "apiVersion": "autoscaling/v1",
        "metadata": copy_scale_metadata(workload),
        "spec": spec,
        "status": status,
    })
}

/// Returns the workload with the replica count of `scale`. The Scale's name, UID and resource
/// version are copied too, so that an update checks them as preconditions.
pub fn with_scale(workload: &Value, scale: &Value) -> Value {
    let mut scaled = with_scale_preconditions(workload, scale);
    scaled["spec"]["replicas"] = json!(scale["spec"]["replicas"].as_i64().unwrap_or(0));
    scaled
}

/// Returns the workload with the metadata that it shares with `scale`.
pub(crate) fn with_scale_preconditions(workload: &Value, scale: &Value) -> Value {
    let mut scaled = workload.clone();
    for field in SCALE_METADATA {
        if let Some(value) = scale["metadata"].get(field) {
            scaled["metadata"][field] = value.clone();
        }
    }
    scaled
}

/// Converts the apply configuration of a Scale to one of its workload.
pub fn convert_scale_configuration(scale: &Value) -> Value {
    let mut configuration = json!({"metadata": copy_scale_metadata(scale)});
    if let Some(replicas) = scale["spec"].get("replicas") {
        configuration["spec"] = json!({"replicas": replicas});
    }
    configuration
}

fn copy_scale_metadata(object: &Value) -> Value {
    let mut metadata: Map = object["metadata"].as_object().cloned().unwrap_or_default();
    metadata.retain(|field, _| SCALE_METADATA.contains(&field.as_str()));
    Value::Object(metadata)
}
