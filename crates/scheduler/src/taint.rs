//! Taints and tolerations.
//!
//! In: a taint, a Pod's tolerations. Out: whether it is tolerated. Never: eviction (that is the node lifecycle's).

use k8s_openapi::api::core::v1::{Node, Taint, Toleration};
use piecework_api::toleration;

pub const NOT_READY: &str = "node.kubernetes.io/not-ready";
/// Of a node that somebody cordoned.
pub const CORDONED: &str = "node.kubernetes.io/unschedulable";

pub fn cordon() -> Taint {
    Taint { key: CORDONED.into(), effect: "NoSchedule".into(), ..Taint::default() }
}

/// The node's taints, and those that a node under pressure, or one that does not say that it is ready, counts as having until somebody
/// writes them. That of a cordon follows the node's spec, where the taint comes and goes a moment later.
pub fn of(node: &Node) -> Vec<Taint> {
    let spec = node.spec.as_ref();
    let mut taints = spec.and_then(|spec| spec.taints.clone()).unwrap_or_default();
    taints.retain(|taint| taint.key != CORDONED || taint.effect != "NoSchedule");
    if spec.and_then(|spec| spec.unschedulable) == Some(true) {
        taints.push(cordon());
    }
    let conditions = node.status.as_ref().and_then(|status| status.conditions.as_deref()).unwrap_or_default();
    let ready = conditions.iter().any(|condition| condition.type_ == "Ready" && condition.status == "True");
    for key in (!ready).then_some(NOT_READY).into_iter().chain(toleration::pressures(node)) {
        if !taints.iter().any(|taint| taint.key == key && taint.effect == "NoSchedule") {
            taints.push(Taint { key: key.into(), effect: "NoSchedule".into(), ..Taint::default() });
        }
    }
    taints
}

pub fn tolerated(taint: &Taint, tolerations: &[Toleration]) -> bool {
    tolerations.iter().any(|toleration| toleration::tolerates(toleration, taint))
}
