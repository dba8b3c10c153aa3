//! Taints and tolerations for scheduling. The node lifecycle controller handles taint-based
//! eviction.

use k8s_openapi::api::core::v1::{Node, PodSpec, Taint};
use piecework_api::toleration;
use piecework_batch_api::host_process::is_host_pod;

/// The taint key of a node that is not ready.
pub const NOT_READY: &str = "node.kubernetes.io/not-ready";
/// The taint key of a cordoned node.
pub const CORDONED: &str = "node.kubernetes.io/unschedulable";
/// The taint key of a node that is low on disk space.
pub const DISK_PRESSURE: &str = "node.kubernetes.io/disk-pressure";

/// Returns the taint of a cordoned node.
pub fn cordon_taint() -> Taint {
    Taint { key: CORDONED.into(), effect: "NoSchedule".into(), ..Taint::default() }
}

/// Returns the node's taints, including those implied by its conditions that have not been written
/// yet. The cordon taint is derived from `spec.unschedulable`, because the stored taint lags behind
/// it.
pub fn effective_taints(node: &Node) -> Vec<Taint> {
    let spec = node.spec.as_ref();
    let mut taints = spec.and_then(|spec| spec.taints.clone()).unwrap_or_default();
    taints.retain(|taint| taint.key != CORDONED || taint.effect != "NoSchedule");
    if spec.and_then(|spec| spec.unschedulable) == Some(true) {
        taints.push(cordon_taint());
    }
    let conditions =
        node.status.as_ref().and_then(|status| status.conditions.as_deref()).unwrap_or_default();
    let ready =
        conditions.iter().any(|condition| condition.type_ == "Ready" && condition.status == "True");
    for key in (!ready).then_some(NOT_READY).into_iter().chain(toleration::pressure_taints(node)) {
        if !taints.iter().any(|taint| taint.key == key && taint.effect == "NoSchedule") {
            taints.push(Taint { key: key.into(), effect: "NoSchedule".into(), ..Taint::default() });
        }
    }
    taints
}

/// Returns whether a Pod tolerates the taint. As in a shell, host processes ignore disk pressure.
pub fn is_tolerated(taint: &Taint, spec: &PodSpec) -> bool {
    if taint.key == DISK_PRESSURE && is_host_pod(spec) {
        return true;
    }
    spec.tolerations.iter().flatten().any(|toleration| toleration::tolerates(toleration, taint))
}
