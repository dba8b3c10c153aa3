//! Converts HorizontalPodAutoscalers between `autoscaling/v1` and `autoscaling/v2`.
//!
//! An object is stored in the version of its last write. Version 1 can express only a CPU target,
//! so an object with other settings is marked there and must be updated through version 2.

use piecework_json::{Value, json};

/// The API group.
pub const GROUP: &str = "autoscaling";
/// Marks a version 1 object from which the conversion has omitted fields.
pub(crate) const INCOMPLETE_ANNOTATION: &str = "piecework.dev/has-v2-fields";

const V1: &str = "autoscaling/v1";
const V2: &str = "autoscaling/v2";

/// Rows of section, version 1 field, version 2 metric list, and value field of a metric.
const CPU_FIELDS: [(&str, &str, &str, &str); 2] = [
    ("spec", "targetCPUUtilizationPercentage", "metrics", "target"),
    ("status", "currentCPUUtilizationPercentage", "currentMetrics", "current"),
];

/// Converts an autoscaler to `version`, which is `v1` or `v2`.
pub fn convert(object: &mut Value, version: &str) {
    match (object["apiVersion"].as_str(), version) {
        (Some(V1), "v2") => convert_to_v2(object),
        (Some(V2), "v1") => convert_to_v1(object),
        _ => {}
    }
}

/// Builds a list with one CPU utilization metric. `field` is `target` or `current`.
pub(crate) fn build_cpu_metrics(field: &str, percent: &Value) -> Value {
    let mut value = json!({"averageUtilization": percent});
    if field == "target" {
        value["type"] = json!("Utilization");
    }
    json!([{"type": "Resource", "resource": {"name": "cpu", (field): value}}])
}

fn convert_to_v2(object: &mut Value) {
    object["apiVersion"] = json!(V2);
    for (section, scalar, list, field) in CPU_FIELDS {
        if let Some(percent) = take_field(object, section, scalar) {
            object[section][list] = build_cpu_metrics(field, &percent);
        }
    }
}

fn convert_to_v1(object: &mut Value) {
    object["apiVersion"] = json!(V1);
    let mut is_incomplete = take_field(object, "spec", "behavior").is_some();
    is_incomplete |= take_field(object, "status", "conditions").is_some();
    for (section, scalar, list, field) in CPU_FIELDS {
        let Some(metrics) = take_field(object, section, list) else { continue };
        let mut resources = metrics.as_array().into_iter().flatten().map(|item| &item["resource"]);
        let cpu = resources.find(|resource| resource["name"] == "cpu");
        let percent = cpu.map_or(Value::Null, |cpu| cpu[field]["averageUtilization"].clone());
        is_incomplete |= metrics != build_cpu_metrics(field, &percent);
        if !percent.is_null() {
            object[section][scalar] = percent;
        }
    }
    // Only version 1 requires this field.
    if object["status"]["currentReplicas"].is_null() {
        object["status"]["currentReplicas"] = json!(0);
    }
    if is_incomplete {
        object["metadata"]["annotations"][INCOMPLETE_ANNOTATION] = json!("true");
    }
}

fn take_field(object: &mut Value, section: &str, field: &str) -> Option<Value> {
    object.get_mut(section)?.as_object_mut()?.remove(field).filter(|value| !value.is_null())
}
