//! What a Pod's specification gets besides the defaults of its fields (spec/api.md 6.12), except what other objects decide: the API server
//! adds the token volume of its account.
//!
//! In: a Pod that is created, or changed. Out: the same with account, priority and the tolerations of lost nodes. Never: over what the Pod
//! says.

use super::NODE_LOSS_TOLERATION_SECONDS;
use crate::defaults;
use piecework_json::{Value, json};

/// Taints of nodes that are not ready, or not heard of.
const NODE_LOSS_TAINTS: [&str; 2] = ["node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"];

fn absent(spec: &Value, field: &str) -> bool {
    spec[field].is_null() || spec[field] == ""
}

pub(super) fn admit(pod: &mut Value) {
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
pub(super) fn admit_again(pod: &mut Value, old: &Value) {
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
