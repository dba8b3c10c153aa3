//! What a Pod says of itself, for everybody who asks: where it is, its phase, whether it has ended or is ready.
//!
//! In: a Pod. Out: plain answers. Never: what follows from them.

use k8s_openapi::api::core::v1::{Container, ContainerPort, Pod, PodCondition, PodSpec};
use piecework_json::Value;

/// With a container's name after it, the annotation that named its AppArmor profile before there was a field.
pub const APP_ARMOR_OF_CONTAINER: &str = "container.apparmor.security.beta.kubernetes.io/";

/// The line that stands for missing ones in a log that was asked for with `whole` (docs/compat.md).
pub const LOG_GAP: &str = "piecework: here a part of this log was rotated away";

/// One without a status has not begun.
pub fn phase(pod: &Pod) -> &str {
    pod.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or("Pending")
}

/// Nothing comes after these phases (spec/jobs.md 9.1).
pub fn is_final(phase: &str) -> bool {
    matches!(phase, "Succeeded" | "Failed")
}

pub fn has_ended(pod: &Pod) -> bool {
    is_final(phase(pod))
}

/// The same of a Pod as JSON.
pub fn says_ended(pod: &Value) -> bool {
    pod["status"]["phase"].as_str().is_some_and(is_final)
}

/// Of an init container: it runs beside the containers, where the others have ended by then.
pub fn is_sidecar(container: &Container) -> bool {
    container.restart_policy.as_deref() == Some("Always")
}

/// Those of all containers that run together.
pub fn ports(spec: &PodSpec) -> impl Iterator<Item = &ContainerPort> {
    let sidecars = spec.init_containers.iter().flatten().filter(|container| is_sidecar(container));
    spec.containers.iter().chain(sidecars).flat_map(|container| container.ports.iter().flatten())
}

pub fn condition<'a>(pod: &'a Pod, type_: &str) -> Option<&'a PodCondition> {
    pod.status.as_ref()?.conditions.as_ref()?.iter().find(|condition| condition.type_ == type_)
}

pub fn is_ready(pod: &Pod) -> bool {
    condition(pod, "Ready").is_some_and(|condition| condition.status == "True")
}

/// The node that it is bound to.
pub fn node(pod: &Pod) -> Option<&str> {
    pod.spec.as_ref()?.node_name.as_deref().filter(|node| !node.is_empty())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use piecework_json::json;

    #[test]
    fn answers() {
        let ready = |status: &str| json!([{"type": "Initialized", "status": "True"}, {"type": "Ready", "status": status}]);
        // (node, status, phase, ended, ready)
        let rows = [
            (Value::Null, Value::Null, "Pending", false, false),
            (json!(""), json!({}), "Pending", false, false),
            (json!("n"), json!({"phase": "Running", "conditions": ready("True")}), "Running", false, true),
            (json!("n"), json!({"phase": "Running", "conditions": ready("False")}), "Running", false, false),
            (json!("n"), json!({"phase": "Succeeded"}), "Succeeded", true, false),
            (json!("n"), json!({"phase": "Failed"}), "Failed", true, false),
        ];
        for (name, status, expected, ended, is) in rows {
            let pod: Pod = piecework_json::from_value(&json!({"spec": {"containers": [], "nodeName": name}, "status": status})).unwrap();
            assert_eq!((phase(&pod), has_ended(&pod), is_ready(&pod)), (expected, ended, is), "{status}");
            assert_eq!(node(&pod), name.as_str().filter(|name| !name.is_empty()));
        }
    }
}
