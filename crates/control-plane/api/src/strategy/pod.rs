//! Sets a Pod's status and admission defaults: service account, priority and node loss tolerations
//! (spec/api.md 6.12).
//!
//! Explicit values are preserved. The API server adds anything that depends on other objects, such
//! as the token volume.

use jiff::Timestamp;
use piecework_json::{Value, json};

use super::{
    NODE_LOSS_TOLERATION_SECONDS, ensure_metadata, fill_conditions, label_keys, pod_status,
    set_or_remove, time,
};
use crate::{defaults, quality_of_service::QualityOfService};

/// Taints of nodes that are not ready or unreachable.
const NODE_LOSS_TAINTS: [&str; 2] =
    ["node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"];

pub(crate) fn prepare_create(object: &mut Value, now: Timestamp) {
    apply_admission_defaults(object);
    label_keys::merge_into_selectors(object);
    let class = QualityOfService::from_spec(&object["spec"]).as_str();
    object["status"] = json!({"phase": "Pending", "qosClass": class});
    if object["spec"]["schedulingGates"].as_array().is_some_and(|gates| !gates.is_empty()) {
        object["status"]["conditions"] = json!([{
            "type": "PodScheduled",
            "status": "False",
            "reason": "SchedulingGated",
            "message": "Scheduling is blocked due to non-empty scheduling gates",
            "lastProbeTime": null,
            "lastTransitionTime": time(now),
        }]);
    }
}

pub(crate) fn prepare_status_update(new: &mut Value, old: &Value) {
    fill_conditions(new, &json!({"lastProbeTime": null}));
    if new["status"].is_null() {
        new["status"] = json!({});
    }
    new.get_mut("status").into_iter().for_each(pod_status::fill_missing);
    let owners = old["metadata"].get("ownerReferences").cloned();
    set_or_remove(ensure_metadata(new), "ownerReferences", owners);
    if new["status"].is_object() && new["status"]["qosClass"].as_str().is_none_or(str::is_empty) {
        let class = old["status"].get("qosClass").cloned();
        if let Some(status) = new["status"].as_object_mut() {
            set_or_remove(status, "qosClass", class);
        }
    }
}

fn is_unset(spec: &Value, field: &str) -> bool {
    spec[field].is_null() || spec[field] == ""
}

/// Sets a new Pod's default ServiceAccount, priority and tolerations.
pub fn apply_admission_defaults(pod: &mut Value) {
    let Some(spec) = pod.get_mut("spec").filter(|s| s.is_object()) else { return };
    if is_unset(spec, "serviceAccountName") {
        spec["serviceAccountName"] = json!("default");
    }
    defaults::sync_service_account_alias(spec);
    for (field, value) in
        [("priority", json!(0)), ("preemptionPolicy", json!("PreemptLowerPriority"))]
    {
        if is_unset(spec, field) {
            spec[field] = value;
        }
    }
    add_node_loss_tolerations(spec, |taint| {
        json!({
            "key": taint,
            "operator": "Exists",
            "effect": "NoExecute",
            "tolerationSeconds": NODE_LOSS_TOLERATION_SECONDS,
        })
    });
}

/// Restores admission defaults that an update omits, so that omitting them is not a change.
pub(crate) fn prepare_update(pod: &mut Value, old: &Value) {
    let (Some(spec), old) = (pod.get_mut("spec").filter(|s| s.is_object()), &old["spec"]) else {
        return;
    };
    if *spec == *old {
        return;
    }
    for field in ["priority", "preemptionPolicy"] {
        if is_unset(spec, field) && !is_unset(old, field) {
            spec[field] = old[field].clone();
        }
    }
    let old_tolerations = old["tolerations"].as_array().map(Vec::as_slice).unwrap_or_default();
    add_node_loss_tolerations(spec, |taint| {
        old_tolerations
            .iter()
            .find(|toleration| tolerates(toleration, taint))
            .cloned()
            .unwrap_or(Value::Null)
    });
}

fn tolerates(toleration: &Value, taint: &str) -> bool {
    let text = |field: &str| toleration[field].as_str().unwrap_or("");
    (text("key") == taint || text("key").is_empty()) && matches!(text("effect"), "" | "NoExecute")
}

/// Adds the toleration from `build` for each untolerated node loss taint, unless it is null.
fn add_node_loss_tolerations(spec: &mut Value, build: impl Fn(&str) -> Value) {
    let mut tolerations = spec["tolerations"].as_array().cloned().unwrap_or_default();
    for taint in NODE_LOSS_TAINTS {
        if !tolerations.iter().any(|toleration| tolerates(toleration, taint)) {
            tolerations.extend(Some(build(taint)).filter(|toleration| !toleration.is_null()));
        }
    }
    if !tolerations.is_empty() {
        spec["tolerations"] = Value::Array(tolerations);
    }
}
