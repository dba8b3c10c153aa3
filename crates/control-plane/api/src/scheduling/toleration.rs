//! Toleration matching and node pressure taints, shared by scheduling and eviction.

use k8s_openapi::api::core::v1::{Node, Taint, Toleration};

/// Node conditions and the taints that block new Pods while they hold. The node agent handles Pods
/// that are already running.
pub const PRESSURE_TAINTS: [(&str, &str); 4] = [
    ("MemoryPressure", "node.kubernetes.io/memory-pressure"),
    ("DiskPressure", "node.kubernetes.io/disk-pressure"),
    ("PIDPressure", "node.kubernetes.io/pid-pressure"),
    ("NetworkUnavailable", "node.kubernetes.io/network-unavailable"),
];

/// Returns the taint keys for the node's active pressure conditions.
pub fn pressure_taints(node: &Node) -> impl Iterator<Item = &'static str> {
    let conditions =
        node.status.as_ref().and_then(|status| status.conditions.as_deref()).unwrap_or_default();
    let is_true = |type_: &str| {
        conditions.iter().any(|condition| condition.type_ == type_ && condition.status == "True")
    };
    PRESSURE_TAINTS.into_iter().filter(move |(type_, _)| is_true(type_)).map(|(_, key)| key)
}

/// Returns true if the toleration matches the taint. An empty key or effect matches any, `Exists`
/// matches any value, and an unknown operator matches nothing.
pub fn tolerates(toleration: &Toleration, taint: &Taint) -> bool {
    let non_empty =
        |text: &Option<String>| text.as_deref().filter(|text| !text.is_empty()).map(str::to_owned);
    let key = non_empty(&toleration.key);
    let effect = non_empty(&toleration.effect);
    if effect.is_some_and(|effect| effect != taint.effect)
        || key.as_ref().is_some_and(|key| *key != taint.key)
    {
        return false;
    }
    match toleration.operator.as_deref() {
        Some("Exists") => true,
        None | Some("" | "Equal") => {
            key.is_some()
                && toleration.value.as_deref().unwrap_or("") == taint.value.as_deref().unwrap_or("")
        }
        Some(_) => false,
    }
}
