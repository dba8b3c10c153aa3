//! Finds the running and the finished attempts in the status of a Pod.

use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
use piecework_api::pod::{condition, has_terminated, phase};
use piecework_batch_api::{
    attempts::{AttemptPhase, ItemState, PodAttempt, PodItems, derive_attempts, is_command},
    history::{Attempt, ContainerRole},
};

use crate::{
    command::transfer,
    object::{fields::owns, status::is_false_success},
};

/// Returns the attempts that are running in a Pod of `job`. That of a batch is its current item.
pub(super) fn list_running(job: &Job, pod: &Pod) -> Vec<Attempt> {
    let batch = PodItems::from_pod(pod);
    let identify = |PodAttempt { mut attempt, .. }| match &batch {
        Some(batch) if batch.container == attempt.container => {
            let current = |state| matches!(state, ItemState::Current).then(|| attempt.clone());
            batch.build_attempts(current).pop()
        }
        _ => transfer::identify_item(job, &mut attempt).then_some(attempt),
    };
    let attempts = derive_attempts(pod).into_iter();
    let running = attempts.filter(|found| found.phase == AttemptPhase::Running && owns(job, pod));
    running.filter_map(identify).collect()
}

/// Returns the finished attempts in a Pod of `job`. If the Pod `is_deleted`, those are all.
pub(super) fn list_finished(job: &Job, pod: &Pod, is_deleted: bool) -> Vec<Attempt> {
    if !owns(job, pod) {
        return Vec::new();
    }
    let mut attempts = classify_finished(job, pod, is_deleted);
    attempts.iter_mut().for_each(|attempt| attempt.is_from_pod = true);
    attempts
}

fn classify_finished(job: &Job, pod: &Pod, is_deleted: bool) -> Vec<Attempt> {
    let has_ended = is_deleted || has_terminated(pod);
    let is_command = is_command(&job.metadata);
    let (started, waiting): (Vec<_>, Vec<_>) =
        derive_attempts(pod).into_iter().partition(PodAttempt::has_started);
    if started.is_empty() && phase(pod) == "Failed" {
        // As in the history, a Pod that never ran has one attempt, which gives the reason.
        let attempts = waiting.into_iter().map(|found| found.resolve_reason(pod));
        let main = attempts.filter(|attempt| attempt.container_role == ContainerRole::Main);
        return main.take(1).map(|one| Attempt { failed: !one.interrupted, ..one }).collect();
    }
    // A container can exit with 0 after its Pod's deadline.
    let is_overruled = is_false_success(job, pod)
        || (phase(pod) == "Failed" && started.iter().all(|found| !found.attempt.failed));
    let is_stopped = pod.metadata.deletion_grace_period_seconds > Some(0)
        || condition(pod, "DisruptionTarget").is_some_and(|found| found.status == "True");
    let classify = |PodAttempt { mut attempt, phase, .. }| {
        let is_main = attempt.container_role == ContainerRole::Main;
        match phase {
            AttemptPhase::Previous => {}
            AttemptPhase::Running if has_ended => attempt.mark_interrupted(),
            AttemptPhase::Exited if has_ended && is_main => {
                attempt.failed |= is_overruled && !attempt.interrupted;
                if attempt.failed && is_stopped && is_command {
                    attempt.mark_interrupted();
                }
            }
            // A command's success is final at once, so it has to wait for the Pod's phase.
            AttemptPhase::Exited if !(is_main && is_command) => {}
            _ => return None,
        }
        Some(attempt)
    };
    started.into_iter().filter_map(classify).collect()
}
