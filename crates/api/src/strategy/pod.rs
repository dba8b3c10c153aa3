//! What a Pod's specification gets besides the defaults of its fields (spec/api.md 6.12), except what other objects decide: the API server
//! adds the token volume of its account.
//!
//! In: a Pod that is created, or changed. Out: the same with account, priority and the tolerations of lost nodes. Never: over what the Pod
//! says.

use super::{NODE_LOSS_TOLERATION_SECONDS, fill_conditions, label_keys, metadata_map, pod_status, replace, time};
use crate::{defaults, quality_of_service::QualityOfService};
use jiff::Timestamp;
use piecework_json::{Value, json};

/// Taints of nodes that are not ready, or not heard of.
const NODE_LOSS_TAINTS: [&str; 2] = ["node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"];

pub(crate) fn prepare_create(object: &mut Value, now: Timestamp) {
    admit(object);
    label_keys::select(object);
    let class = QualityOfService::of_spec(&object["spec"]).as_str();
    object["status"] = json!({"phase": "Pending", "qosClass": class});
    if object["spec"]["schedulingGates"].as_array().is_some_and(|gates| !gates.is_empty()) {
        object["status"]["conditions"] = json!([{"type": "PodScheduled", "status": "False", "reason": "SchedulingGated",
                    "message": "Scheduling is blocked due to non-empty scheduling gates", "lastProbeTime": null, "lastTransitionTime": time(now)}]);
    }
}

pub(crate) fn prepare_status_update(new: &mut Value, old: &Value) {
    fill_conditions(new, &json!({"lastProbeTime": null}));
    if new["status"].is_null() {
        new["status"] = json!({});
    }
    new.get_mut("status").into_iter().for_each(pod_status::complete);
    let owners = old["metadata"].get("ownerReferences").cloned();
    replace(metadata_map(new), "ownerReferences", owners);
    if new["status"].is_object() && new["status"]["qosClass"].as_str().is_none_or(str::is_empty) {
        let class = old["status"].get("qosClass").cloned();
        if let Some(status) = new["status"].as_object_mut() {
            replace(status, "qosClass", class);
        }
    }
}

fn absent(spec: &Value, field: &str) -> bool {
    spec[field].is_null() || spec[field] == ""
}

fn admit(pod: &mut Value) {
    let Some(spec) = pod.get_mut("spec").filter(|s| s.is_object()) else { return };
    if absent(spec, "serviceAccountName") {
        spec["serviceAccountName"] = json!("default");
    }
    defaults::account_alias(spec);
    for (field, value) in [("priority", json!(0)), ("preemptionPolicy", json!("PreemptLowerPriority"))] {
        if absent(spec, field) {
            spec[field] = value;
        }
    }
    tolerate_loss(
        spec,
        |taint| json!({"key": taint, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": NODE_LOSS_TOLERATION_SECONDS}),
    );
}

/// Who sends a Pod back without what admission had filled in changes nothing.
pub(crate) fn prepare_update(pod: &mut Value, old: &Value) {
    let (Some(spec), old) = (pod.get_mut("spec").filter(|s| s.is_object()), &old["spec"]) else { return };
    if *spec == *old {
        return;
    }
    for field in ["priority", "preemptionPolicy"] {
        if absent(spec, field) && !absent(old, field) {
            spec[field] = old[field].clone();
        }
    }
    let known = old["tolerations"].as_array().map(Vec::as_slice).unwrap_or_default();
    tolerate_loss(spec, |taint| known.iter().find(|toleration| tolerates(toleration, taint)).cloned().unwrap_or(Value::Null));
}

fn tolerates(toleration: &Value, taint: &str) -> bool {
    let text = |field: &str| toleration[field].as_str().unwrap_or("");
    (text("key") == taint || text("key").is_empty()) && matches!(text("effect"), "" | "NoExecute")
}

/// Adds what `make` has for a taint that is not tolerated; null is nothing.
fn tolerate_loss(spec: &mut Value, make: impl Fn(&str) -> Value) {
    let mut tolerations = spec["tolerations"].as_array().cloned().unwrap_or_default();
    for taint in NODE_LOSS_TAINTS {
        if !tolerations.iter().any(|toleration| tolerates(toleration, taint)) {
            tolerations.extend(Some(make(taint)).filter(|made| !made.is_null()));
        }
    }
    if !tolerations.is_empty() {
        spec["tolerations"] = Value::Array(tolerations);
    }
}
