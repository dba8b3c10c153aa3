//! Iterates over the optional lists of a workload.

use serde_json::Value;

/// Returns the items of a list, or none if it is absent.
pub fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Returns the init and main containers of a workload.
pub fn list_containers(workload: &Value) -> impl Iterator<Item = &Value> {
    let spec = &workload["spec"]["template"]["spec"];
    items(&spec["initContainers"]).chain(items(&spec["containers"]))
}
