//! Which taints a node's pressures ask for, and whether a toleration covers a taint: the rules that scheduling and eviction share.
//!
//! In: a node; a toleration, a taint. Out: an answer. Never: what follows from it (`piecework-scheduler` and `piecework-reconcile` decide).

use k8s_openapi::api::core::v1::{Node, Taint, Toleration};

/// Conditions of a node that keep further Pods away, by the taint that does it; what runs there is its agent's affair.
pub const PRESSURES: [(&str, &str); 4] = [
    ("MemoryPressure", "node.kubernetes.io/memory-pressure"),
    ("DiskPressure", "node.kubernetes.io/disk-pressure"),
    ("PIDPressure", "node.kubernetes.io/pid-pressure"),
    ("NetworkUnavailable", "node.kubernetes.io/network-unavailable"),
];

/// The keys of the taints that a node's conditions ask for.
pub fn pressures(node: &Node) -> impl Iterator<Item = &'static str> {
    let conditions = node.status.as_ref().and_then(|status| status.conditions.as_deref()).unwrap_or_default();
    let holds = |type_: &str| conditions.iter().any(|condition| condition.type_ == type_ && condition.status == "True");
    PRESSURES.into_iter().filter(move |(type_, _)| holds(type_)).map(|(_, key)| key)
}

/// An empty key or effect covers all; `Exists` covers any value. An operator that is not known covers nothing.
pub fn tolerates(toleration: &Toleration, taint: &Taint) -> bool {
    let given = |text: &Option<String>| text.as_deref().filter(|text| !text.is_empty()).map(str::to_owned);
    let (key, effect) = (given(&toleration.key), given(&toleration.effect));
    if effect.is_some_and(|effect| effect != taint.effect) || key.as_ref().is_some_and(|key| *key != taint.key) {
        return false;
    }
    match toleration.operator.as_deref() {
        Some("Exists") => true,
        None | Some("" | "Equal") => key.is_some() && toleration.value.as_deref().unwrap_or("") == taint.value.as_deref().unwrap_or(""),
        Some(_) => false,
    }
}
