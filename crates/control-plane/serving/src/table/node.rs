//! Table output for Nodes (spec/api.md 5).

use jiff::Timestamp;
use piecework_api::meta;
use piecework_json::{Value, json};

use super::{AGE, Column, NAME, NONE, UNKNOWN, build_age_cell, text_or};

pub(super) const COLUMNS: &[Column] = &[
    NAME,
    ("Status", "string", false, "The status of the node"),
    ("Roles", "string", false, "The roles of the node"),
    AGE,
    ("Version", "string", false, "io.k8s.api.core.v1.NodeSystemInfo#kubeletVersion"),
    ("Internal-IP", "string", true, "io.k8s.api.core.v1.NodeStatus#addresses"),
    ("External-IP", "string", true, "io.k8s.api.core.v1.NodeStatus#addresses"),
    ("OS-Image", "string", true, "io.k8s.api.core.v1.NodeSystemInfo#osImage"),
    ("Kernel-Version", "string", true, "io.k8s.api.core.v1.NodeSystemInfo#kernelVersion"),
    (
        "Container-Runtime",
        "string",
        true,
        "io.k8s.api.core.v1.NodeSystemInfo#containerRuntimeVersion",
    ),
];

const ROLE_PREFIX: &str = "node-role.kubernetes.io/";
const ROLE_LABEL: &str = "kubernetes.io/role";

pub(super) fn build_cells(node: &Value, now: Timestamp) -> Vec<Value> {
    let info = &node["status"]["nodeInfo"];
    let address = |kind: &str| {
        let list = node["status"]["addresses"].as_array();
        list.and_then(|list| list.iter().find(|a| a["type"] == kind))
            .map_or(NONE, |a| text_or(&a["address"], NONE))
    };
    vec![
        json!(meta::name(node)),
        json!(format_status(node)),
        json!(format_roles(node)),
        build_age_cell(node, now),
        json!(text_or(&info["kubeletVersion"], "")),
        json!(address("InternalIP")),
        json!(address("ExternalIP")),
        json!(text_or(&info["osImage"], UNKNOWN)),
        json!(text_or(&info["kernelVersion"], UNKNOWN)),
        json!(text_or(&info["containerRuntimeVersion"], UNKNOWN)),
    ]
}

fn format_status(node: &Value) -> String {
    let conditions = node["status"]["conditions"].as_array();
    let ready = match conditions.and_then(|list| list.iter().find(|c| c["type"] == "Ready")) {
        None => "Unknown",
        Some(condition) if condition["status"] == "True" => "Ready",
        Some(_) => "NotReady",
    };
    if node["spec"]["unschedulable"] == true {
        format!("{ready},SchedulingDisabled")
    } else {
        ready.to_owned()
    }
}

fn format_roles(node: &Value) -> String {
    let mut roles: Vec<&str> = vec![];
    for (key, value) in meta::labels(node).into_iter().flatten() {
        match key.strip_prefix(ROLE_PREFIX) {
            Some(role) if !role.is_empty() => roles.push(role),
            None if key == ROLE_LABEL => roles.push(text_or(value, "")),
            _ => {}
        }
    }
    roles.retain(|role| !role.is_empty());
    roles.sort_unstable();
    roles.dedup();
    if roles.is_empty() { NONE.to_owned() } else { roles.join(",") }
}
