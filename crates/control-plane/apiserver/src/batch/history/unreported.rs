//! Derives attempts from a Pod's status, for when its node reports nothing (spec/history.md 2).

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use piecework_api::{
    pod::{condition, node, phase},
    status::Status,
};
use piecework_batch_api::{
    attempts::{
        AttemptPhase, ItemState, PodAttempt, PodItems, derive_attempts, is_command, is_interrupted,
    },
    history::{Attempt, ContainerRole, NODE_LOST_REASON, OutputState},
};
use piecework_json::Value;

use super::stopped;
use crate::error::ApiResult;

/// The reason of an attempt that ended for no other known reason than the deletion of its Pod.
const DELETED: &str = "PodDeleted";

/// The change to a Pod that causes its attempts to be derived.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum PodEvent {
    /// The node may still report, so only an attempt that could not start is derived.
    DeletionStarted,
    Removed,
}

/// Returns the attempts of a Pod. A removed Pod has at least one, which records its node.
pub(super) fn derive(
    stored: &Value,
    event: PodEvent,
    job: Option<&Value>,
    now: Timestamp,
) -> ApiResult<Vec<Attempt>> {
    let pod: Pod = piecework_codec::from_value(stored)
        .map_err(|error| Status::internal(format!("failed to decode a Pod: {error}")))?;
    let mut started = Vec::<Attempt>::new();
    let mut unstarted = Vec::new();
    for mut found in derive_attempts(&pod) {
        found.attempt.output = OutputState::Unreported;
        if found.attempt.finished_at == Timestamp::UNIX_EPOCH {
            found.attempt.finished_at = now;
        }
        if found.has_started() {
            started.push(classify_run(found, &pod, stored, job));
        } else if started.last().is_none_or(|last| last.container != found.attempt.container) {
            unstarted.push(found);
        }
    }
    // Containers that merely wait for another one have no attempt.
    let blocked = unstarted.iter().find(|found| {
        found.phase == AttemptPhase::Waiting
            && !matches!(&*found.attempt.reason, "" | "PodInitializing" | "ContainerCreating")
    });
    // A container that is being created can still start.
    let is_final = event == PodEvent::Removed || node(&pod).is_none();
    let unstarted = blocked.or(unstarted.first().filter(|_| is_final && started.is_empty()));
    if !is_final {
        started.clear();
    }
    started.extend(unstarted.map(|found| classify_unstarted(found.clone(), &pod, stored, job)));
    for attempt in started.iter_mut().filter(|attempt| attempt.reason.is_empty()) {
        attempt.reason = DELETED.to_owned();
    }
    Ok(started.into_iter().flat_map(|attempt| split_batch(&pod, attempt)).collect())
}

/// Replaces the attempt of a container that runs a batch with one for each item that it started.
fn split_batch(pod: &Pod, container: Attempt) -> Vec<Attempt> {
    let items = PodItems::from_pod(pod)
        .filter(|items| container.restart == 0 && items.container == container.container);
    let Some(items) = items else { return vec![container] };
    let finish = |exit_code: Option<i32>, reason: &str| Attempt {
        exit_code,
        reason: reason.to_owned(),
        message: String::new(),
        failed: exit_code.is_none(),
        interrupted: false,
        ..container.clone()
    };
    items.build_attempts(|state| match state {
        ItemState::Succeeded => Some(finish(Some(0), "Completed")),
        // An item succeeded only if the batch's progress says so. The container's exit code 0 is
        // not enough.
        ItemState::Current if !container.has_succeeded() => Some(container.clone()),
        ItemState::Current | ItemState::Failed => Some(finish(None, "Error")),
    })
}

/// Decides whether an attempt that never started has failed, and why.
fn classify_unstarted(
    found: PodAttempt,
    pod: &Pod,
    stored: &Value,
    job: Option<&Value>,
) -> Attempt {
    let is_lost = found.phase == AttemptPhase::Waiting && was_abandoned(pod);
    let mut attempt = found.resolve_reason(pod);
    // When the Job controller has too many Pods, it removes a Pod's finalizer before deleting it.
    let is_surplus = node(pod).is_none() && !stopped::is_tracked(stored);
    let is_counted = !is_surplus && job.is_some_and(|job| stopped::counts_as_failure(job, stored));
    attempt.failed = !is_interrupted(pod) && (has_reason(pod) || is_counted);
    attempt.interrupted = !attempt.failed;
    if is_lost {
        attempt.reason = NODE_LOST_REASON.to_owned();
    }
    attempt
}

/// Returns whether the control plane failed the Pod because its node was lost. Call it only for a
/// Pod with a container that has not terminated.
fn was_abandoned(pod: &Pod) -> bool {
    let is_removed =
        pod.metadata.deletion_timestamp.is_some() || condition(pod, "DisruptionTarget").is_some();
    is_removed && phase(pod) == "Failed" && node(pod).is_some() && !has_reason(pod)
}

/// Decides whether an attempt that started has failed, and why.
fn classify_run(found: PodAttempt, pod: &Pod, stored: &Value, job: Option<&Value>) -> Attempt {
    let Attempt { exit_code, finished_at, .. } = found.attempt;
    let was_stopped = if exit_code.is_none() {
        true
    } else if is_command(&pod.metadata) {
        found.attempt.interrupted
    } else {
        // For a manifest, only the times show whether the exit came before the deletion. If they
        // fall in the same second, assume a stop, so that no false success is recorded.
        stopped::was_deleting_at(stored, finished_at)
    };
    if found.phase == AttemptPhase::Previous || (exit_code == Some(0) && !was_stopped) {
        // A command that exits with 0 after its timeout has failed.
        let is_overruled = is_command(&pod.metadata) && phase(pod) == "Failed";
        return Attempt { failed: exit_code != Some(0) || is_overruled, ..found.attempt };
    }
    let mut run = found.resolve_reason(pod);
    if was_stopped && run.container_role != ContainerRole::Sidecar {
        run.failed = !run.interrupted;
        if !has_reason(pod) {
            stopped::classify(&mut run, stored, job);
        }
        if exit_code.is_none() && was_abandoned(pod) {
            run.reason = NODE_LOST_REASON.to_owned();
        }
    }
    run
}

fn has_reason(pod: &Pod) -> bool {
    pod.status.as_ref().is_some_and(|status| status.reason.is_some())
}

#[cfg(test)]
mod tests {
    use piecework_batch_api::items::batch::PROGRESS_CONDITION;
    use piecework_json::json;

    use super::*;

    fn summarize(mut status: Value, event: PodEvent, is_counted: bool) -> Vec<String> {
        status["name"] = json!("main");
        let pod = json!({
            "spec": {"nodeName": "a", "containers": [{"name": "main"}]},
            "status": {"containerStatuses": [status]},
        });
        let attempts =
            derive(&pod, event, is_counted.then_some(&json!({})), Timestamp::UNIX_EPOCH).unwrap();
        attempts
            .iter()
            .map(|run| format!("{} {} {}", run.restart, run.reason, run.failed))
            .collect()
    }

    #[test]
    fn keeps_the_reason_why_a_container_never_started() {
        let waiting = |reason: &str| json!({"state": {"waiting": {"reason": reason}}});
        let event = PodEvent::DeletionStarted;
        assert_eq!(summarize(waiting("ErrImagePull"), event, true), ["0 ErrImagePull true"]);
        assert_eq!(summarize(waiting("ErrImagePull"), event, false), ["0 ErrImagePull false"]);
        assert!(summarize(waiting("ContainerCreating"), event, true).is_empty());
    }

    #[test]
    fn a_lost_batch_has_an_attempt_for_each_started_item() {
        let progress = "succeeded=4 failed=5 running=6";
        // Only the first container of a hand-written Pod runs the items.
        let containers = ["main", "other"].map(|name| json!({"name": name}));
        let statuses =
            ["main", "other"].map(|name| json!({"name": name, "state": {"running": {}}}));
        let pod = json!({
            "metadata": {"annotations": {"piecework.dev/batch-indexes": "4-9"}},
            "spec": {"nodeName": "a", "containers": containers},
            "status": {
                "conditions": [{"type": PROGRESS_CONDITION, "status": "True", "message": progress}],
                "containerStatuses": statuses,
            },
        });
        let attempts = derive(&pod, PodEvent::Removed, None, Timestamp::UNIX_EPOCH).unwrap();
        let results = Vec::from_iter(attempts.iter().map(|run| (run.index, &*run.reason)));
        assert_eq!(
            results,
            [(Some(4), "Completed"), (Some(5), "Error"), (Some(6), "Stopped"), (None, "Stopped")]
        );
    }

    #[test]
    fn numbers_restarts() {
        let last = json!({"terminated": {"exitCode": 1, "reason": "Error"}});
        let status = |state: Value| json!({"restartCount": 2, "lastState": last, "state": state});
        let waiting = status(json!({"waiting": {"reason": "CrashLoopBackOff"}}));
        assert_eq!(summarize(waiting, PodEvent::Removed, true), ["2 Error true"]);
        assert_eq!(
            summarize(status(json!({"running": {}})), PodEvent::Removed, false),
            ["1 Error true", "2 Stopped false"]
        );
    }
}
