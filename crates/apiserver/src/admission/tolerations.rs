//! How long Pods stay on lost nodes, where the administrator says something else than upstream's default (upstream's plug-in
//! DefaultTolerationSeconds).
//!
//! In: a new Pod. Out: its tolerations of nodes that are not ready or unreachable. Never: over what the Pod says itself.

use piecework_json::{Value, json};

use super::Review;

/// Seconds for nodes that are not ready, and for those that are unreachable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeLossTolerations {
    pub not_ready: i64,
    pub unreachable: i64,
}

pub(super) fn complete(review: &Review<'_>, object: &mut Value) {
    if !object["spec"].is_object() {
        return;
    }
    // Without a word of the administrator's, the strategy adds the default.
    let Some(wanted) = review.admission.tolerations.get() else { return };
    let mut tolerations = object["spec"]["tolerations"].as_array().cloned().unwrap_or_default();
    for (key, seconds) in [("node.kubernetes.io/not-ready", wanted.not_ready), ("node.kubernetes.io/unreachable", wanted.unreachable)] {
        let text = |toleration: &Value, field: &str| toleration[field].as_str().unwrap_or("").to_owned();
        let own = tolerations.iter().any(|toleration| {
            let (of, effect) = (text(toleration, "key"), text(toleration, "effect"));
            (of == key || of.is_empty()) && (effect.is_empty() || effect == "NoExecute")
        });
        if !own {
            tolerations.push(json!({"key": key, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": seconds}));
        }
    }
    object["spec"]["tolerations"] = Value::Array(tolerations);
}
