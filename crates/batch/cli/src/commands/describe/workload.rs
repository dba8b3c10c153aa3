//! Describes Deployments, ReplicaSets, ReplicationControllers and StatefulSets.

use piecework_api::workload::format_selector;
use serde_json::Value;

use super::{
    template,
    text::{Description, format_controller, format_scalar},
};

/// Fields that are shown if they are set, as (title, JSON pointer).
const OPTIONAL_FIELDS: &[(&str, &str)] = &[
    ("Updated Replicas", "/status/updatedReplicas"),
    ("Paused", "/spec/paused"),
    ("Strategy", "/spec/strategy/type"),
    ("Max Surge", "/spec/strategy/rollingUpdate/maxSurge"),
    ("Max Unavailable", "/spec/strategy/rollingUpdate/maxUnavailable"),
    ("Service Name", "/spec/serviceName"),
    ("Pod Management Policy", "/spec/podManagementPolicy"),
    ("Update Strategy", "/spec/updateStrategy/type"),
    ("Partition", "/spec/updateStrategy/rollingUpdate/partition"),
    ("Max Unavailable", "/spec/updateStrategy/rollingUpdate/maxUnavailable"),
    ("Min Ready Seconds", "/spec/minReadySeconds"),
];

/// Writes a workload with its templates and conditions.
pub fn describe_workload(workload: &Value, out: &mut Description) {
    let metadata = &workload["metadata"];
    let spec = &workload["spec"];
    let status = &workload["status"];
    out.write_field(0, "Name", format_scalar(&metadata["name"]));
    out.write_field(0, "Namespace", format_scalar(&metadata["namespace"]));
    out.write_field(0, "Selector", format_selector(&workload.clone().into()).unwrap_or_default());
    out.write_map(0, "Labels", &metadata["labels"]);
    out.write_annotations(0, &metadata["annotations"]);
    if let Some(owner) = format_controller(workload) {
        out.write_field(0, "Controlled By", owner);
    }
    let [total, ready, available] = ["replicas", "readyReplicas", "availableReplicas"]
        .map(|field| status[field].as_i64().unwrap_or(0));
    let desired = &spec["replicas"];
    let replicas =
        format!("{desired} desired | {total} total | {ready} ready | {available} available");
    out.write_field(0, "Replicas", replicas);
    for (title, pointer) in OPTIONAL_FIELDS {
        if let Some(value) = workload.pointer(pointer) {
            out.write_field(0, title, format_scalar(value));
        }
    }
    template::describe_template(&spec["template"], out);
    if let Some(claims) = spec["volumeClaimTemplates"].as_array() {
        out.write_list(0, "Volume Claims", claims.iter().map(format_claim).collect());
    }
    if let Some(conditions) = status["conditions"].as_array() {
        out.write_line(0, "Conditions:");
        out.write_line(1, "Type\tStatus\tReason\tMessage");
        for condition in conditions {
            let cells = ["type", "status", "reason", "message"]
                .map(|field| format_scalar(&condition[field]));
            out.write_line(1, &cells.join("\t"));
        }
    }
}

fn format_claim(claim: &Value) -> String {
    let size = format_scalar(&claim["spec"]["resources"]["requests"]["storage"]);
    format!("{} ({size})", format_scalar(&claim["metadata"]["name"]))
}
