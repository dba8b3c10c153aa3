//! Builds history attempts from a Pod's observed state. Pure.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use piecework_api::text::truncate;
use piecework_batch_api::history::{Attempt, ContainerRole, STOPPED_REASON};
use piecework_runtime::Exit;

use super::job_pod::{JobContainer, JobPod};
use crate::{
    limits::STATUS_TEXT_BYTES,
    pod::{
        attempt::{Attempt as ObservedAttempt, AttemptState},
        container_status::describe_exit,
        fault, interruption,
        observed::{CANCELLED, ImageFailure, ImageState, ObservedContainer, ObservedPod},
        outcome::{self, DEADLINE_MESSAGE, SHUTDOWN_MESSAGE, SHUTDOWN_REASON},
        spec::{self, Role},
    },
};

const DELETED_MESSAGE: &str = "The container was stopped because its Pod was deleted";

/// The number of each container's first unreported attempt, by name. Absent means 0.
pub type ReportedCounts = BTreeMap<String, u32>;

/// Counts the exits that the Pod's status shows. They were reported before it was written.
pub fn count_published(pod: &Pod) -> ReportedCounts {
    let statuses = pod.status.iter().flat_map(spec::container_statuses);
    statuses
        .filter(|status| status.container_id.is_some())
        .map(|status| {
            let has_exited = [&status.state, &status.last_state]
                .into_iter()
                .filter_map(|state| state.as_ref()?.terminated.as_ref())
                .any(|terminated| terminated.container_id == status.container_id);
            (status.name.clone(), status.restart_count.unsigned_abs() + u32::from(has_exited))
        })
        .collect()
}

/// Returns whether the Pod has finished and its logs are no longer needed for reports. The phase
/// alone does not tell, because another client can set it while containers run.
pub fn is_fully_reported(pod: &Pod) -> bool {
    let mut statuses = pod.status.iter().flat_map(spec::container_statuses);
    spec::has_terminated(pod)
        && statuses.all(|status| status.state.as_ref().is_none_or(|state| state.running.is_none()))
}

/// Builds the finished attempts that `reported` does not cover, without their output. `pod` is
/// `None` if it no longer exists.
///
/// A container that could never be created gets one attempt when its Pod ends, because the final
/// Pod status no longer shows the cause.
pub fn build_unreported(
    job_pod: &JobPod,
    pod: Option<&Pod>,
    observed: &ObservedPod,
    reported: &ReportedCounts,
    now: Timestamp,
) -> Vec<Attempt> {
    let mut attempts = Vec::new();
    for (name, container) in &job_pod.containers {
        let Some(state) = observed.containers.get(name) else { continue };
        let first = reported.get(name).copied().unwrap_or(0);
        for (number, run) in state.attempts.range(first..) {
            if let AttemptState::Exited(exit) = &run.state {
                let identity = build_identity(job_pod, name, container, *number);
                attempts.push(add_exit(identity, pod, observed, run, exit));
            }
        }
        if first == 0
            && state.attempts.is_empty()
            && let Some((reason, message)) = find_creation_error(state)
            && pod.is_none_or(|pod| outcome::compute_final_outcome(pod, observed, now).is_some())
        {
            attempts.push(Attempt {
                finished_at: now,
                reason: reason.to_owned(),
                message: truncate(message, STATUS_TEXT_BYTES).to_owned(),
                failed: true,
                ..build_identity(job_pod, name, container, 0)
            });
        }
    }
    let unstarted = pod.and_then(|pod| build_unstarted(job_pod, pod, observed, now));
    attempts.extend(unstarted.filter(|attempt| !reported.contains_key(&attempt.container)));
    if pod.is_some_and(|pod| interruption::is_interrupted(pod, observed)) {
        for attempt in &mut attempts {
            if attempt.failed || attempt.container_role == ContainerRole::Main {
                if attempt.reason == "Completed" {
                    attempt.reason = STOPPED_REASON.to_owned();
                }
                attempt.mark_interrupted();
            }
        }
    }
    attempts
}

/// Builds an attempt for the next container of a Pod that was rejected, was evicted or timed out,
/// unless another attempt shows the failure.
fn build_unstarted(
    job_pod: &JobPod,
    pod: &Pod,
    observed: &ObservedPod,
    now: Timestamp,
) -> Option<Attempt> {
    let outcome = outcome::compute_final_outcome(pod, observed, now)?;
    let reason = outcome.reason?;
    let mut next = None;
    for (role, container) in spec::containers_with_roles(pod.spec.as_ref()?) {
        let state = observed.containers.get(&container.name);
        match state.and_then(ObservedContainer::newest_attempt) {
            Some(_) if role == Role::Sidecar => {}
            Some((_, run)) if run.exit_code() == Some(0) && !run.was_stopped() => {}
            None if state.and_then(find_creation_error).is_none() => {
                next.get_or_insert(&container.name);
            }
            _ => return None,
        }
    }
    let (name, container) = job_pod.containers.get_key_value(next?)?;
    Some(Attempt {
        finished_at: now,
        reason,
        message: truncate(&outcome.message.unwrap_or_default(), STATUS_TEXT_BYTES).to_owned(),
        failed: true,
        ..build_identity(job_pod, name, container, 0)
    })
}

/// Builds the fields of an attempt that are known before it starts.
pub fn build_identity(pod: &JobPod, name: &str, container: &JobContainer, restart: u32) -> Attempt {
    Attempt {
        index: pod.index,
        input: pod.input.clone(),
        pod: pod.name.clone(),
        pod_uid: pod.uid.clone(),
        container: name.to_owned(),
        container_role: container.role,
        restart,
        node: pod.node.clone(),
        created_at: pod.created_at,
        memory_limit_bytes: container.memory_limit_bytes,
        ..Attempt::default()
    }
}

fn add_exit(
    identity: Attempt,
    pod: Option<&Pod>,
    observed: &ObservedPod,
    run: &ObservedAttempt,
    exit: &Exit,
) -> Attempt {
    let (reason, message) = describe_exit(exit);
    let message = message.unwrap_or_default();
    let is_stopped_with_pod =
        run.termination.as_ref().is_some_and(|stop| stop.own_grace_seconds.is_none());
    let is_past_deadline = pod
        .and_then(|pod| outcome::compute_deadline(pod, observed))
        .is_some_and(|deadline| exit.finished_at > deadline);
    let has_error = exit.exit_code != 0;
    let is_cut_short = pod.is_some_and(|pod| fault::is_cut_short_by_shutdown(pod, run));
    let eviction = pod.map_or(observed.evicted.as_ref(), |pod| fault::find_eviction(pod, observed));
    let fault = pod.and_then(|pod| fault::find(pod, &identity.container, run));
    let (reason, message, failed) = if identity.container_role == ContainerRole::Sidecar {
        (reason, &*message, has_error && !is_stopped_with_pod)
    } else if let Some(eviction) = eviction {
        ("Evicted", &*eviction.message, true)
    } else if let Some(fault) = &fault {
        // A fault can be noticed long after it happened, so it takes precedence over the deadline.
        (fault.reason, &*fault.message, true)
    } else if is_past_deadline || (run.was_stopped() && observed.deadline_exceeded) {
        ("DeadlineExceeded", DEADLINE_MESSAGE, true)
    } else if (run.interrupted && has_error) || is_cut_short {
        (SHUTDOWN_REASON, SHUTDOWN_MESSAGE, true)
    } else if run.was_stopped() && pod.is_none_or(spec::is_deleted) {
        // For a manifest, `failed` depends on the state of the Job, which the server applies.
        (STOPPED_REASON, if message.is_empty() { DELETED_MESSAGE } else { &*message }, true)
    } else {
        (reason, &*message, has_error)
    };
    Attempt {
        started_at: exit.started_at,
        finished_at: exit.finished_at,
        exit_code: Some(exit.exit_code),
        reason: reason.to_owned(),
        message: truncate(message, STATUS_TEXT_BYTES).to_owned(),
        failed,
        cpu_microseconds: exit.usage.cpu_microseconds,
        peak_memory_bytes: exit.usage.peak_memory_bytes,
        ..identity
    }
}

/// Returns the reason and message of the error that prevents the container's creation.
fn find_creation_error(container: &ObservedContainer) -> Option<(&'static str, &str)> {
    match &container.image {
        ImageState::Failed { reason, message, .. } => {
            let reason = match reason {
                ImageFailure::Pull => "ErrImagePull",
                ImageFailure::NeverPull => "ErrImageNeverPull",
                ImageFailure::InvalidName => "InvalidImageName",
            };
            Some((reason, message))
        }
        ImageState::Pulling { failures: 1.., .. } => Some(("ErrImagePull", "")),
        _ => {
            let failure = container.start_failure.as_ref()?;
            (failure.reason != CANCELLED).then_some((failure.reason, &failure.message))
        }
    }
}
