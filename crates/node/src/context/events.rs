//! Events of the agent about a Pod.
//!
//! In: what happened, in the words of upstream's reasons. Out: notes for the recorder. Never: waits for a write.

use k8s_openapi::api::core::v1::Pod;
use piecework_client::owner::object_reference;
use piecework_client::recorder::{EventNote, EventType};

use super::Context;
use crate::pod::outcome::DEADLINE_MESSAGE;
use crate::pod::spec::{self, Role};
use crate::pod::step::Why;

/// Publishes one Event about a Pod, or about one of its containers.
pub fn publish(context: &Context, pod: &Pod, container: Option<&str>, event_type: EventType, reason: &str, message: String) {
    let mut object = object_reference(pod);
    if let Some(name) = container {
        let init = pod.spec.as_ref().is_some_and(|spec| spec::init_containers(spec).iter().any(|container| container.name == name));
        let list = match (init, spec::find_container(pod, name)) {
            (true, _) => "initContainers",
            (false, Some(_)) => "containers",
            (false, None) => "ephemeralContainers",
        };
        object.field_path = Some(format!("spec.{list}{{{name}}}"));
    }
    context.recorder.publish(EventNote { object, event_type, reason: reason.to_owned(), message });
}

pub fn normal(context: &Context, pod: &Pod, container: &str, reason: &str, message: String) {
    publish(context, pod, Some(container), EventType::Normal, reason, message);
}

pub fn warning(context: &Context, pod: &Pod, container: Option<&str>, reason: &str, message: String) {
    publish(context, pod, container, EventType::Warning, reason, message);
}

/// The Pod's own `activeDeadlineSeconds` is over.
pub fn past_deadline(context: &Context, pod: &Pod) {
    publish(context, pod, None, EventType::Normal, "DeadlineExceeded", DEADLINE_MESSAGE.to_owned());
}

/// A container is being ended.
pub fn killing(context: &Context, pod: &Pod, container: &str, why: Why) {
    normal(context, pod, container, "Killing", killing_message(pod, container, why));
}

fn killing_message(pod: &Pod, container: &str, why: Why) -> String {
    let probe = match why {
        Why::PodStops => return format!("Stopping container {container}"),
        Why::PostStartFailed => return "FailedPostStartHook".to_owned(),
        Why::ImageChanged => return format!("Container {container} definition changed, will be restarted"),
        Why::StartupFailed => "startup",
        Why::LivenessFailed => "liveness",
    };
    let pod_spec = pod.spec.as_ref();
    let role = pod_spec.and_then(|pod_spec| spec::roles(pod_spec).find(|(_, known)| known.name == container)).map(|(role, _)| role);
    let never = pod_spec.is_some_and(|pod_spec| pod_spec.restart_policy.as_deref() == Some("Never"));
    match role {
        // That they are restarted goes without saying.
        Some(Role::Sidecar) => format!("Init container {container} failed {probe} probe"),
        _ if never => format!("Container {container} failed {probe} probe"),
        _ => format!("Container {container} failed {probe} probe, will be restarted"),
    }
}

/// A container waits before it is started again.
pub fn back_off(context: &Context, pod: &Pod, container: &str) {
    let message = format!("Back-off restarting failed container {container} in pod {}", spec::title(pod));
    warning(context, pod, Some(container), "BackOff", message);
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    #[test]
    fn why_a_container_is_ended() {
        let pod = |policy: &str| -> Pod {
            let init = json!([{"name": "side", "restartPolicy": "Always"}]);
            piecework_codec::from_value(json!({"spec": {"restartPolicy": policy, "initContainers": init, "containers": [{"name": "app"}]}}))
                .unwrap()
        };
        let cases = [
            ("Always", "app", Why::PodStops, "Stopping container app"),
            ("Always", "app", Why::LivenessFailed, "Container app failed liveness probe, will be restarted"),
            ("Never", "app", Why::StartupFailed, "Container app failed startup probe"),
            ("Never", "side", Why::StartupFailed, "Init container side failed startup probe"),
            ("Always", "side", Why::LivenessFailed, "Init container side failed liveness probe"),
            ("Always", "app", Why::PostStartFailed, "FailedPostStartHook"),
        ];
        for (policy, container, why, wanted) in cases {
            assert_eq!(killing_message(&pod(policy), container, why), wanted);
        }
    }
}
