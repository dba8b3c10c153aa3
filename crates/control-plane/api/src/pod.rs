//! Accessors for a Pod's node, phase, conditions and ports.

use k8s_openapi::api::core::v1::{
    Container, ContainerPort, ContainerStatus, Pod, PodCondition, PodSpec,
};
use piecework_json::Value;

/// Prefix of the legacy per-container AppArmor annotation, followed by the container name.
pub const APP_ARMOR_ANNOTATION_PREFIX: &str = "container.apparmor.security.beta.kubernetes.io/";

/// Marks lines lost to rotation in a container log (docs/operations/storage.md).
pub const LOG_GAP: &str = "piecework: here a part of this log was rotated away";
/// Ends a container log of which some part could not be written.
pub const LOG_LOSS: &str = "piecework: a part of this log was lost to a full or failing disk";

/// The `DisruptionTarget` reason of a Pod that has used reserved capacity for too long.
pub const BACKFILL_OVERRUN_REASON: &str = "BackfillOverrun";

/// Returns whether the scheduler has evicted the Pod with [`BACKFILL_OVERRUN_REASON`].
pub fn has_overrun_backfill(pod: &Pod) -> bool {
    condition(pod, "DisruptionTarget").is_some_and(|target| {
        target.status == "True" && target.reason.as_deref() == Some(BACKFILL_OVERRUN_REASON)
    })
}

/// Returns the Pod's phase, or `Pending` if it has none.
pub fn phase(pod: &Pod) -> &str {
    pod.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or("Pending")
}

/// Returns true for `Succeeded` and `Failed` (spec/jobs.md 9.1).
pub fn is_terminal_phase(phase: &str) -> bool {
    matches!(phase, "Succeeded" | "Failed")
}

/// Returns true if the Pod is in a terminal phase.
pub fn has_terminated(pod: &Pod) -> bool {
    is_terminal_phase(phase(pod))
}

/// Returns true if the Pod is neither terminated nor being deleted.
pub fn is_active(pod: &Pod) -> bool {
    pod.metadata.deletion_timestamp.is_none() && !has_terminated(pod)
}

/// Returns true if a Pod given as JSON is in a terminal phase.
pub fn is_terminal_json(pod: &Value) -> bool {
    pod["status"]["phase"].as_str().is_some_and(is_terminal_phase)
}

/// Returns the Pod's priority, or 0 if it has none.
pub fn priority(pod: &Pod) -> i32 {
    pod.spec.as_ref().and_then(|spec| spec.priority).unwrap_or(0)
}

/// Returns true if an init container keeps running alongside the app containers.
pub fn is_sidecar(container: &Container) -> bool {
    container.restart_policy.as_deref() == Some("Always")
}

/// Returns the ports of all app containers and sidecars.
pub fn ports(spec: &PodSpec) -> impl Iterator<Item = &ContainerPort> {
    let sidecars = spec.init_containers.iter().flatten().filter(|container| is_sidecar(container));
    spec.containers.iter().chain(sidecars).flat_map(|container| container.ports.iter().flatten())
}

/// Returns the statuses of the init containers and then of the app containers.
pub fn container_statuses(pod: &Pod) -> impl Iterator<Item = &ContainerStatus> {
    let lists = pod
        .status
        .iter()
        .flat_map(|status| [&status.init_container_statuses, &status.container_statuses]);
    lists.flatten().flatten()
}

/// Returns the Pod condition of the given type.
pub fn condition<'a>(pod: &'a Pod, type_: &str) -> Option<&'a PodCondition> {
    pod.status.as_ref()?.conditions.as_ref()?.iter().find(|condition| condition.type_ == type_)
}

/// Returns true if the Pod's `Ready` condition is `True`.
pub fn is_ready(pod: &Pod) -> bool {
    condition(pod, "Ready").is_some_and(|condition| condition.status == "True")
}

/// Returns the node that the Pod is bound to.
pub fn node(pod: &Pod) -> Option<&str> {
    pod.spec.as_ref()?.node_name.as_deref().filter(|node| !node.is_empty())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use piecework_json::json;

    use super::*;

    #[test]
    fn reads_pod_state() {
        let ready = |status: &str| {
            json!([
                {"type": "Initialized", "status": "True"},
                {"type": "Ready", "status": status}
            ])
        };
        // (node, status, phase, terminal, ready)
        let rows = [
            (Value::Null, Value::Null, "Pending", false, false),
            (json!(""), json!({}), "Pending", false, false),
            (
                json!("n"),
                json!({"phase": "Running", "conditions": ready("True")}),
                "Running",
                false,
                true,
            ),
            (
                json!("n"),
                json!({"phase": "Running", "conditions": ready("False")}),
                "Running",
                false,
                false,
            ),
            (json!("n"), json!({"phase": "Succeeded"}), "Succeeded", true, false),
            (json!("n"), json!({"phase": "Failed"}), "Failed", true, false),
        ];
        for (name, status, expected, terminal, expected_ready) in rows {
            let pod: Pod = piecework_json::from_value(
                &json!({"spec": {"containers": [], "nodeName": name}, "status": status}),
            )
            .unwrap();
            assert_eq!(
                (phase(&pod), has_terminated(&pod), is_ready(&pod)),
                (expected, terminal, expected_ready),
                "{status}"
            );
            assert_eq!(node(&pod), name.as_str().filter(|name| !name.is_empty()));
        }
    }
}
