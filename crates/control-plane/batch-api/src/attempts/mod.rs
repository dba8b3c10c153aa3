//! Derives attempts from a Pod's status.

mod containers;
mod failed_placement;
mod interruption;
mod pod_items;

pub use containers::{
    MAIN_CONTAINER, MAIN_CONTAINER_ANNOTATION, find_main_container, is_bystander, is_injected,
};
pub use failed_placement::{
    FAILED_DEVICES_REASON, FAILED_PLACEMENTS_ANNOTATION, FailedPlacement, LAST_RETRY_ANNOTATION,
    LastRetry,
};
pub use interruption::{
    FAIL_ON_FAULT_ANNOTATION, INTERRUPTED_CONDITION, is_command, is_interrupted, needs_record,
};
use k8s_openapi::api::core::v1::{Container, ContainerStateTerminated, ContainerStatus, Pod};
use piecework_api::{
    pod::{condition, container_statuses, is_sidecar, node, phase},
    quantity::Quantity,
};
pub use pod_items::{ItemState, PodItems};

use super::{
    history::{Attempt, ContainerRole},
    items::{COMPLETION_INDEX_ANNOTATION, INDEX_ANNOTATION, INPUT_ANNOTATION},
    launcher::{self, LogChecksum},
};

/// How far an attempt has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AttemptPhase {
    Waiting,
    /// The Pod ended while the container was waiting. Its status has an exit code that the node has
    /// made up, because the API requires one.
    NeverRan,
    Running,
    Exited,
    /// It has exited, and the container has a later attempt.
    Previous,
}

/// An attempt as its container's status describes it.
#[derive(Debug, Clone)]
pub struct PodAttempt {
    /// `finished_at` is the Unix epoch if it is unknown.
    pub attempt: Attempt,
    pub phase: AttemptPhase,
    /// Whether a request for its log needs the `previous` parameter.
    pub is_previous: bool,
}

impl PodAttempt {
    /// Returns whether the attempt has a log.
    pub fn has_started(&self) -> bool {
        !matches!(self.phase, AttemptPhase::Waiting | AttemptPhase::NeverRan)
    }

    /// Returns the attempt with the reason and message of the Pod, or else its own, or else those
    /// of a condition. A made-up exit is removed.
    pub fn resolve_reason(self, pod: &Pod) -> Attempt {
        let (type_, value) = if self.has_started() {
            ("DisruptionTarget", "True")
        } else {
            ("PodScheduled", "False")
        };
        let mut attempt = self.attempt;
        if self.phase == AttemptPhase::NeverRan {
            attempt =
                with_reason(Attempt { exit_code: None, failed: false, ..attempt }, &None, &None);
        }
        match (&pod.status, condition(pod, type_)) {
            (Some(status), _) if status.reason.is_some() => {
                with_reason(attempt, &status.reason, &status.message)
            }
            (_, Some(found)) if found.status == value && attempt.reason.is_empty() => {
                with_reason(attempt, &found.reason, &found.message)
            }
            _ => attempt,
        }
    }
}

/// Returns each container's previous attempt, if any, and then its current one. Containers are in
/// the order of the spec, init containers first. See [`PodItems`] for the items of a batch.
pub fn derive_attempts(pod: &Pod) -> Vec<PodAttempt> {
    let Some(spec) = &pod.spec else { return Vec::new() };
    let init = spec.init_containers.iter().flatten().map(|container| {
        (
            container,
            if is_sidecar(container) { ContainerRole::Sidecar } else { ContainerRole::Init },
        )
    });
    let main = spec.containers.iter().map(|container| (container, ContainerRole::Main));
    let mut attempts = Vec::<PodAttempt>::new();
    for (container, container_role) in init.chain(main) {
        let attempt = Attempt {
            container: container.name.clone(),
            container_role,
            reports_checksum: launcher::reports_checksum(container),
            memory_limit_bytes: find_memory_limit(container),
            ..identify_pod(pod)
        };
        let status = container_statuses(pod).find(|status| status.name == container.name);
        attempts.extend(read_status(status.unwrap_or(&ContainerStatus::default()), attempt));
    }
    for PodAttempt { attempt, .. } in &mut attempts {
        if attempt.reports_checksum {
            attempt.log_checksum = LogChecksum::take_from(&mut attempt.message);
        }
    }
    if launcher::lacks_shell(pod) {
        for found in attempts.iter_mut().filter(|found| found.attempt.failed) {
            found.attempt.message = launcher::MISSING_SHELL.into();
        }
    }
    if phase(pod) == "Failed" && is_interrupted(pod) {
        for found in &mut attempts {
            let is_main = found.attempt.container_role == ContainerRole::Main;
            if found.phase != AttemptPhase::Previous && (is_main || found.attempt.failed) {
                found.attempt.mark_interrupted();
            }
        }
    }
    attempts
}

/// Returns the last attempt of the init container that a Pod's other containers wait for.
pub fn find_unfinished_init(pod: &Pod) -> Option<PodAttempt> {
    let mut attempts = derive_attempts(pod).into_iter();
    let last = attempts.rfind(|found| {
        found.has_started() && found.attempt.container_role != ContainerRole::Sidecar
    })?;
    (last.attempt.container_role == ContainerRole::Init && last.attempt.exit_code != Some(0))
        .then_some(last)
}

/// Returns the fields that all attempts of a Pod share.
pub fn identify_pod(pod: &Pod) -> Attempt {
    let metadata = &pod.metadata;
    let annotation = |key: &str| metadata.annotations.as_ref()?.get(key);
    let index = annotation(INDEX_ANNOTATION).or(annotation(COMPLETION_INDEX_ANNOTATION));
    Attempt {
        index: launcher::find_index(pod).or_else(|| index?.parse().ok()),
        input: annotation(INPUT_ANNOTATION).cloned(),
        pod: metadata.name.clone().unwrap_or_default(),
        pod_uid: metadata.uid.clone().unwrap_or_default(),
        node: node(pod).unwrap_or_default().to_owned(),
        created_at: metadata.creation_timestamp.as_ref().map(|time| time.0).unwrap_or_default(),
        accepted_at: pod.status.as_ref().and_then(|status| Some(status.start_time.as_ref()?.0)),
        ..Attempt::default()
    }
}

fn find_memory_limit(container: &Container) -> Option<u64> {
    let limit = container.resources.as_ref()?.limits.as_ref()?.get("memory")?;
    Quantity::parse(&limit.0).ok()?.value().try_into().ok()
}

fn read_status(status: &ContainerStatus, base: Attempt) -> impl Iterator<Item = PodAttempt> {
    let [state, last] =
        [&status.state, &status.last_state].map(|state| state.clone().unwrap_or_default());
    let attempt = Attempt { restart: status.restart_count.try_into().unwrap_or(0), ..base.clone() };
    let image = Some(status.image_id.clone()).filter(|id| !id.is_empty());
    let attempt = Attempt { image, ..attempt };
    let (phase, attempt) =
        match (state.terminated, state.running, state.waiting.unwrap_or_default()) {
            (Some(exit), ..) if never_ran(&exit) => {
                (AttemptPhase::NeverRan, with_exit(attempt, &exit))
            }
            (Some(exit), ..) => (AttemptPhase::Exited, with_exit(attempt, &exit)),
            (_, Some(run), _) => (
                AttemptPhase::Running,
                Attempt { started_at: run.started_at.map(|time| time.0), ..attempt },
            ),
            (.., wait) => {
                (AttemptPhase::Waiting, with_reason(attempt, &wait.reason, &wait.message))
            }
        };
    let mut current = PodAttempt { attempt, phase, is_previous: false };
    let previous = last.terminated.filter(|exit| !never_ran(exit)).and_then(|exit| {
        // `restartCount` increases when the next attempt starts. An attempt that is waiting for
        // its hook is already counted and has a new container ID.
        if !current.has_started() && exit.container_id == status.container_id {
            current.attempt.restart += 1;
        }
        let attempt = Attempt { restart: current.attempt.restart.checked_sub(1)?, ..base };
        let attempt = with_exit(attempt, &exit);
        // If the container's next attempt never ran, the node still serves this attempt's log as
        // the current one.
        let is_previous = phase != AttemptPhase::NeverRan;
        Some(PodAttempt { attempt, phase: AttemptPhase::Previous, is_previous })
    });
    previous.into_iter().chain([current])
}

fn never_ran(exit: &ContainerStateTerminated) -> bool {
    exit.reason.as_deref() == Some("ContainerStatusUnknown") && exit.container_id.is_none()
}

fn with_exit(attempt: Attempt, exit: &ContainerStateTerminated) -> Attempt {
    Attempt {
        started_at: exit.started_at.as_ref().map(|time| time.0),
        finished_at: exit.finished_at.as_ref().map(|time| time.0).unwrap_or_default(),
        exit_code: Some(exit.exit_code),
        failed: exit.exit_code != 0 && attempt.container_role != ContainerRole::Sidecar,
        ..with_reason(attempt, &exit.reason, &exit.message)
    }
}

fn with_reason(attempt: Attempt, reason: &Option<String>, message: &Option<String>) -> Attempt {
    let [reason, message] = [reason, message].map(|text| text.clone().unwrap_or_default());
    Attempt { reason, message, ..attempt }
}

#[cfg(test)]
mod tests {
    use piecework_json::json;

    use super::{AttemptPhase::*, *};

    #[test]
    fn numbers_restarts() {
        let none = json!({});
        let running = json!({"running": {}});
        let waiting = json!({"waiting": {}});
        let exit =
            |code: i32, id: &str| json!({"terminated": {"exitCode": code, "containerID": id}});
        let lost = json!({"terminated": {"exitCode": 137, "reason": "ContainerStatusUnknown"}});
        for (state, last, restarts, expected) in [
            (&waiting, &none, 0, vec![(0, Waiting, None)]),
            (&running, &none, 0, vec![(0, Running, None)]),
            (&exit(0, "new"), &none, 0, vec![(0, Exited, Some(0))]),
            (&exit(3, "new"), &none, 0, vec![(0, Exited, Some(3))]),
            (&running, &exit(1, "old"), 2, vec![(1, Previous, Some(1)), (2, Running, None)]),
            (&waiting, &exit(1, "old"), 2, vec![(1, Previous, Some(1)), (2, Waiting, None)]),
            (&waiting, &exit(1, "new"), 2, vec![(2, Previous, Some(1)), (3, Waiting, None)]),
            (&lost, &exit(1, "new"), 0, vec![(0, Previous, Some(1)), (1, NeverRan, Some(137))]),
        ] {
            let pod = json!({
                "spec": {"containers": [{"name": "c"}]},
                "status": {"containerStatuses": [{
                    "name": "c",
                    "containerID": "new",
                    "restartCount": restarts,
                    "state": state,
                    "lastState": last,
                }]},
            });
            let found = derive_attempts(&piecework_json::from_value(&pod).unwrap());
            assert_eq!(found[0].is_previous, *last != none && *state != lost, "{pod}");
            let found =
                found.iter().map(|one| (one.attempt.restart, one.phase, one.attempt.exit_code));
            assert_eq!(Vec::from_iter(found), expected, "{pod}");
        }
    }
}
