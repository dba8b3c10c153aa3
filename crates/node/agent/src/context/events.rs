//! Publishes Events with upstream's reasons and messages. Publishing does not wait for the API
//! write.

use k8s_openapi::api::core::v1::{ObjectReference, Pod};
use piecework_client::{
    owner::object_reference,
    recorder::{EventNote, EventType},
};

use super::Context;
use crate::pod::{
    action::TerminationReason,
    outcome::DEADLINE_MESSAGE,
    spec::{self, Role},
};

/// Publishes one Event about a Pod, or about one of its containers.
pub fn publish(
    context: &Context,
    pod: &Pod,
    container: Option<&str>,
    event_type: EventType,
    reason: &str,
    message: String,
) {
    let mut object = object_reference(pod);
    if let Some(name) = container {
        let init = pod.spec.as_ref().is_some_and(|spec| {
            spec::init_containers(spec).iter().any(|container| container.name == name)
        });
        let list = match (init, spec::find_container(pod, name)) {
            (true, _) => "initContainers",
            (false, Some(_)) => "containers",
            (false, None) => "ephemeralContainers",
        };
        object.field_path = Some(format!("spec.{list}{{{name}}}"));
    }
    context.recorder.publish(EventNote { object, event_type, reason: reason.to_owned(), message });
}

/// Publishes an Event about this Node.
pub fn publish_node(context: &Context, event_type: EventType, reason: &str, message: String) {
    let name = context.facts.node_name.clone();
    // Like upstream, use the node name as the UID, which the agent may not know.
    let object = ObjectReference {
        kind: Some("Node".into()),
        name: Some(name.clone()),
        uid: Some(name),
        ..ObjectReference::default()
    };
    context.recorder.publish(EventNote { object, event_type, reason: reason.to_owned(), message });
}

/// Publishes a Normal Event about a container.
pub fn publish_normal(
    context: &Context,
    pod: &Pod,
    container: &str,
    reason: &str,
    message: String,
) {
    publish(context, pod, Some(container), EventType::Normal, reason, message);
}

/// Publishes a Warning Event about a Pod or one of its containers.
pub fn publish_warning(
    context: &Context,
    pod: &Pod,
    container: Option<&str>,
    reason: &str,
    message: String,
) {
    publish(context, pod, container, EventType::Warning, reason, message);
}

/// Reports that the Pod exceeded its `activeDeadlineSeconds`.
pub fn publish_deadline_exceeded(context: &Context, pod: &Pod) {
    publish(context, pod, None, EventType::Normal, "DeadlineExceeded", DEADLINE_MESSAGE.to_owned());
}

/// Reports that a container is being stopped.
pub fn publish_killing(context: &Context, pod: &Pod, container: &str, reason: TerminationReason) {
    publish_normal(
        context,
        pod,
        container,
        "Killing",
        format_killing_message(pod, container, reason),
    );
}

fn format_killing_message(pod: &Pod, container: &str, reason: TerminationReason) -> String {
    let probe = match reason {
        TerminationReason::PodStopping => return format!("Stopping container {container}"),
        TerminationReason::PostStartFailed => return "FailedPostStartHook".to_owned(),
        TerminationReason::ImageChanged => {
            return format!("Container {container} definition changed, will be restarted");
        }
        TerminationReason::StartupFailed => "startup",
        TerminationReason::LivenessFailed => "liveness",
    };
    let pod_spec = pod.spec.as_ref();
    let role = pod_spec
        .and_then(|pod_spec| {
            spec::containers_with_roles(pod_spec).find(|(_, candidate)| candidate.name == container)
        })
        .map(|(role, _)| role);
    let never_restarts =
        pod_spec.is_some_and(|pod_spec| pod_spec.restart_policy.as_deref() == Some("Never"));
    match role {
        // Sidecars always restart, so the message omits it.
        Some(Role::Sidecar) => format!("Init container {container} failed {probe} probe"),
        _ if never_restarts => format!("Container {container} failed {probe} probe"),
        _ => format!("Container {container} failed {probe} probe, will be restarted"),
    }
}

/// Reports that a container is in restart backoff.
pub fn publish_backoff(context: &Context, pod: &Pod, container: &str) {
    let message = format!(
        "Back-off restarting failed container {container} in pod {}",
        spec::display_name(pod)
    );
    publish_warning(context, pod, Some(container), "BackOff", message);
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    #[test]
    fn killing_message_names_the_reason() {
        let pod = |policy: &str| -> Pod {
            let init = json!([{"name": "side", "restartPolicy": "Always"}]);
            piecework_codec::from_value(json!({
                "spec": {
                    "restartPolicy": policy,
                    "initContainers": init,
                    "containers": [{"name": "app"}],
                },
            }))
            .unwrap()
        };
        let cases = [
            ("Always", "app", TerminationReason::PodStopping, "Stopping container app"),
            (
                "Always",
                "app",
                TerminationReason::LivenessFailed,
                "Container app failed liveness probe, will be restarted",
            ),
            (
                "Never",
                "app",
                TerminationReason::StartupFailed,
                "Container app failed startup probe",
            ),
            (
                "Never",
                "side",
                TerminationReason::StartupFailed,
                "Init container side failed startup probe",
            ),
            (
                "Always",
                "side",
                TerminationReason::LivenessFailed,
                "Init container side failed liveness probe",
            ),
            ("Always", "app", TerminationReason::PostStartFailed, "FailedPostStartHook"),
        ];
        for (policy, container, reason, expected) in cases {
            assert_eq!(format_killing_message(&pod(policy), container, reason), expected);
        }
    }
}
