//! Pod accessors used by the Job controller (spec/jobs.md, terminology and 4.7.1).

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::{
    api::{
        batch::v1::JobSpec,
        core::v1::{ContainerStatus, Pod},
    },
    apimachinery::pkg::apis::meta::v1::OwnerReference,
};
pub use piecework_api::pod::{has_terminated, is_active, is_ready, phase};
use piecework_api::{
    messages::kubelet::POD_REJECTED, pod::condition, strategy::CONTROLLER_UID_LABELS,
};
use piecework_batch_api::items::COMPLETION_INDEX_ANNOTATION;

use crate::ownership::{self, TRACKING_FINALIZER};

/// Returns whether the Pod's phase is `Succeeded`.
pub fn has_succeeded(pod: &Pod) -> bool {
    phase(pod) == "Succeeded"
}

/// Returns whether the Pod has a deletion timestamp.
pub fn is_deleting(pod: &Pod) -> bool {
    pod.metadata.deletion_timestamp.is_some()
}

/// Returns whether the node rejected the Pod at admission.
pub fn was_rejected(pod: &Pod) -> bool {
    pod.status
        .as_ref()
        .and_then(|status| status.message.as_deref())
        .is_some_and(|message| message.starts_with(POD_REJECTED))
}

/// Returns the status and transition time of the Ready condition.
pub fn ready_condition(pod: &Pod) -> Option<(&str, Option<Timestamp>)> {
    let condition = condition(pod, "Ready")?;
    Some((condition.status.as_str(), condition.last_transition_time.as_ref().map(|time| time.0)))
}

pub(crate) fn iter_container_statuses(pod: &Pod) -> impl Iterator<Item = &ContainerStatus> {
    let status = pod.status.as_ref();
    let main = status.and_then(|s| s.container_statuses.as_ref());
    let init = status.and_then(|s| s.init_container_statuses.as_ref());
    init.into_iter().flatten().chain(main.into_iter().flatten())
}

/// Returns whether the Pod is a counted success with unchanged controller labels.
///
/// Such Pods cannot affect the Job. Skipping them keeps the cost of a sync from growing with the
/// number of completions.
pub fn is_settled(pod: &Pod) -> bool {
    let labelled = |owner: &OwnerReference| {
        let labels = pod.metadata.labels.as_ref();
        labels.is_some_and(|labels| {
            CONTROLLER_UID_LABELS.iter().all(|label| labels.get(*label) == Some(&owner.uid))
        })
    };
    has_succeeded(pod)
        && !ownership::has_finalizer(&pod.metadata, TRACKING_FINALIZER)
        && ownership::controller(&pod.metadata).is_some_and(labelled)
}

/// Returns the total restarts of all init and app containers.
pub fn count_restarts(pod: &Pod) -> i64 {
    iter_container_statuses(pod).map(|status| i64::from(status.restart_count)).sum()
}

/// Returns the best available estimate of when the Pod finished (4.7.1).
pub fn estimate_finish_time(pod: &Pod) -> Timestamp {
    let status = pod.status.as_ref();
    let main = status.and_then(|s| s.container_statuses.as_deref()).unwrap_or_default();
    // Sidecars end after the main containers; other init containers ended long before.
    let init = status.and_then(|s| s.init_container_statuses.as_deref()).unwrap_or_default();
    let containers = main.iter().chain(init.iter().filter(|status| is_sidecar(pod, &status.name)));
    let finish_times: Option<Vec<Timestamp>> = containers
        .map(|c| c.state.as_ref()?.terminated.as_ref()?.finished_at.as_ref().map(|time| time.0))
        .collect();
    if let Some(latest) = finish_times.and_then(|finish_times| finish_times.into_iter().max()) {
        return latest;
    }
    if let Some(("False", Some(at))) = ready_condition(pod) {
        return at;
    }
    if let Some(at) = pod.metadata.deletion_timestamp.as_ref() {
        let grace =
            SignedDuration::from_secs(pod.metadata.deletion_grace_period_seconds.unwrap_or(0));
        return at.0.saturating_sub(grace).unwrap_or(at.0);
    }
    creation_time(pod)
}

pub(crate) fn is_sidecar(pod: &Pod, name: &str) -> bool {
    let containers =
        pod.spec.as_ref().and_then(|spec| spec.init_containers.as_deref()).unwrap_or_default();
    containers
        .iter()
        .any(|container| container.name == name && piecework_api::pod::is_sidecar(container))
}

/// Returns the creation time, or the Unix epoch if it is unset.
pub fn creation_time(pod: &Pod) -> Timestamp {
    pod.metadata.creation_timestamp.as_ref().map_or(Timestamp::UNIX_EPOCH, |time| time.0)
}

/// Returns whether the Job's completion mode is `Indexed`.
pub fn is_indexed(spec: &JobSpec) -> bool {
    spec.completion_mode.as_deref() == Some("Indexed")
}

/// Returns the exclusive upper bound for indexes, or `None` if the Job is not Indexed.
pub fn index_limit(spec: &JobSpec) -> Option<i32> {
    spec.completions.filter(|_| is_indexed(spec)).map(|completions| completions.max(0))
}

/// Returns the Pod's completion index if it is valid and below `limit`.
pub fn parse_pod_index(pod: &Pod, limit: i32) -> Option<i32> {
    let text = pod.metadata.annotations.as_ref()?.get(COMPLETION_INDEX_ANNOTATION)?;
    let digits = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    digits.then(|| text.parse().ok())?.filter(|index| *index < limit)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn finish_time_is_last_container_exit() {
        let terminated = |name: &str, at: u32| {
            json!({
                "name": name,
                "state": {
                    "terminated": {
                        "exitCode": 1,
                        "finishedAt": format!("2026-01-01T00:00:{at:02}Z"),
                    },
                },
            })
        };
        // (containers, init containers, expected second). The Pod became unready at second 59.
        let rows = [
            (json!([terminated("main", 10)]), json!([terminated("before", 20)]), 10),
            (
                json!([terminated("main", 10), terminated("other", 12)]),
                json!([terminated("sidecar", 11)]),
                12,
            ),
            (json!([terminated("main", 10)]), json!([terminated("sidecar", 30)]), 30),
            (
                json!([terminated("main", 10)]),
                json!([{"name": "sidecar", "state": {"running": {}}}]),
                59,
            ),
        ];
        for (main, init, second) in rows {
            let names = json!([{"name": "before"}, {"name": "sidecar", "restartPolicy": "Always"}]);
            let ready: Value = json!({
                "type": "Ready",
                "status": "False",
                "lastTransitionTime": "2026-01-01T00:00:59Z",
            });
            let pod = json!({
                "spec": {"containers": [], "initContainers": names},
                "status": {
                    "conditions": [ready],
                    "containerStatuses": main,
                    "initContainerStatuses": init,
                },
            });
            let pod: Pod = piecework_codec::from_value(pod).unwrap();
            assert_eq!(
                estimate_finish_time(&pod).to_string(),
                format!("2026-01-01T00:00:{second:02}Z"),
                "{main} {init}"
            );
        }
    }
}
