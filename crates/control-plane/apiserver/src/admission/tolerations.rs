//! Adds the configured not-ready and unreachable tolerations to new Pods, like upstream's
//! DefaultTolerationSeconds plugin.
//!
//! A Pod's own tolerations take precedence.

use piecework_json::{Value, json};

use super::AdmissionReview;

/// How long Pods stay bound to a failed node by default.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeLossTolerations {
    /// Seconds to tolerate a node that is not ready.
    pub not_ready: i64,
    /// Seconds to tolerate an unreachable node.
    pub unreachable: i64,
}

pub(super) fn mutate(review: &AdmissionReview<'_>, object: &mut Value) {
    if !object["spec"].is_object() {
        return;
    }
    // If nothing is configured, the Pod strategy adds the default.
    let Some(config) = review.admission.tolerations.get() else { return };
    let mut tolerations = object["spec"]["tolerations"].as_array().cloned().unwrap_or_default();
    for (key, seconds) in [
        ("node.kubernetes.io/not-ready", config.not_ready),
        ("node.kubernetes.io/unreachable", config.unreachable),
    ] {
        let string_field =
            |toleration: &Value, field: &str| toleration[field].as_str().unwrap_or("").to_owned();
        let is_tolerated = tolerations.iter().any(|toleration| {
            let toleration_key = string_field(toleration, "key");
            let effect = string_field(toleration, "effect");
            (toleration_key == key || toleration_key.is_empty())
                && (effect.is_empty() || effect == "NoExecute")
        });
        if !is_tolerated {
            tolerations.push(json!({
                "key": key,
                "operator": "Exists",
                "effect": "NoExecute",
                "tolerationSeconds": seconds,
            }));
        }
    }
    object["spec"]["tolerations"] = Value::Array(tolerations);
}
