//! Computes the next actions for a Pod.
//!
//! Each call returns everything that is due and not already in flight. Nothing starts after a
//! terminal phase or deletion, and a container has at most one live attempt.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container as ContainerSpec, Pod, PodSpec};

use super::{
    action::PodAction,
    attempt::{Attempt, AttemptState, HookState},
    forced_restart, initialization,
    observed::{
        ImageFailure, ImageState, ObservedContainer, ObservedPod, SandboxState, VolumeState,
    },
    outcome::{self, NextState, StopReason},
    patch,
    probe::{self, ProbeKind},
    spec::{self, Role},
    status, termination,
};
use crate::limits::{
    BACKOFF_BASE_SECONDS, BACKOFF_CAP_SECONDS, MISSING_RETRY_SECONDS, SANDBOX_BACKOFF_BASE_SECONDS,
    SANDBOX_BACKOFF_CAP_SECONDS,
};

/// Computes the next actions for a Pod. `desired` is `None` if the Pod no longer exists in the API.
pub fn step(desired: Option<&Pod>, observed: &ObservedPod, now: Timestamp) -> Vec<PodAction> {
    plan(desired, observed, now, false)
}

/// Like [`step`], but omits status updates unless the Pod has finished.
pub fn step_with_status_delayed(
    desired: Option<&Pod>,
    observed: &ObservedPod,
    now: Timestamp,
) -> Vec<PodAction> {
    plan(desired, observed, now, true)
}

fn plan(
    desired: Option<&Pod>,
    observed: &ObservedPod,
    now: Timestamp,
    delay_status: bool,
) -> Vec<PodAction> {
    let Some(pod) = desired else { return plan_removed_pod(observed, now) };
    let Some(pod_spec) = pod.spec.as_ref() else { return Vec::new() };
    let mut actions = Vec::new();

    // The sandbox is removed only after the final status write, so nothing can change any more.
    if spec::has_terminated(pod)
        && matches!(observed.sandbox, SandboxState::Removed)
        && !spec::is_deleted(pod)
    {
        return actions;
    }
    let should_report = !delay_status
        || spec::has_terminated(pod)
        || outcome::compute_final_outcome(pod, observed, now).is_some();
    let next_status = should_report.then(|| status::compute_status(pod, observed, now));
    let written = next_status.as_ref().is_some_and(|next| !patch::differs(pod, next));
    if let Some(next) = next_status.filter(|_| !written) {
        actions.push(PodAction::UpdateStatus(Box::new(next)));
    }

    match outcome::find_stop_reason(pod, observed, now) {
        Some(stop) => {
            termination::stop_pod(pod, observed, now, &mut actions);
            plan_probes(pod_spec, observed, now, true, &mut actions);
            let all_exited = observed.live_attempts().next().is_none();
            // The sandbox holds the exit records, so keep it until the final status is written.
            if all_exited && written && stop == StopReason::Terminal {
                plan_cleanup(pod, observed, now, &mut actions);
            } else if all_exited
                && observed.volumes == VolumeState::RemovalRequested
                && matches!(observed.sandbox, SandboxState::Ready { .. })
            {
                actions.push(PodAction::RemoveVolumes);
            }
        }
        None => {
            if !forced_restart::restart_all(pod_spec, observed, &mut actions) {
                plan_startup(pod_spec, observed, now, written, &mut actions);
            }
            plan_hooks(pod_spec, observed, &mut actions);
            termination::stop_failed_containers(pod, observed, now, &mut actions);
            plan_probes(pod_spec, observed, now, false, &mut actions);
            if let Some(deadline) = outcome::compute_deadline(pod, observed) {
                actions.push(PodAction::WakeAt(deadline));
            }
        }
    }
    keep_earliest_wake(actions)
}

/// Plans for a Pod that no longer exists: a minimal grace period, then kill and clean up.
fn plan_removed_pod(observed: &ObservedPod, now: Timestamp) -> Vec<PodAction> {
    let mut actions = Vec::new();
    if observed.live_attempts().any(|(_, _, attempt)| attempt.state == AttemptState::Starting)
        || matches!(observed.sandbox, SandboxState::Creating { .. })
    {
        // Wait for in-flight creations, so that nothing appears after the removal. That may take
        // long, so stop the running containers now: their resources have already been released.
        if !termination::stop_removed_pod(observed, now, &mut actions) {
            let kill = |(name, attempt, state): (&str, u32, &Attempt)| PodAction::Kill {
                container: name.to_owned(),
                attempt,
                id: state.id.clone(),
            };
            actions.extend(termination::running_attempts(observed).map(kill));
        }
        return actions;
    }
    match observed.sandbox {
        SandboxState::Absent | SandboxState::Removed => {
            if !observed.discarded {
                actions.push(PodAction::Discard);
            }
        }
        SandboxState::Removing { .. } | SandboxState::RemoveFailed { .. } => {
            plan_sandbox_removal(observed, now, &mut actions)
        }
        _ => {
            if !termination::stop_removed_pod(observed, now, &mut actions) {
                plan_sandbox_removal(observed, now, &mut actions);
            }
        }
    }
    actions
}

/// Adds the due `postStart` hooks of running containers.
fn plan_hooks(pod_spec: &PodSpec, observed: &ObservedPod, actions: &mut Vec<PodAction>) {
    for container in
        spec::all_containers(pod_spec).filter(|container| spec::post_start(container).is_some())
    {
        let running =
            observed.containers.get(&container.name).and_then(|state| state.running_attempt());
        if let Some((attempt, state)) = running
            .filter(|(_, state)| state.post_start == HookState::Due && state.termination.is_none())
        {
            actions.push(PodAction::RunPostStart {
                container: container.name.clone(),
                attempt,
                id: state.id.clone(),
            });
        }
    }
}

/// Adds the due probes.
fn plan_probes(
    pod_spec: &PodSpec,
    observed: &ObservedPod,
    now: Timestamp,
    stopping: bool,
    actions: &mut Vec<PodAction>,
) {
    for (role, container) in spec::containers_with_roles(pod_spec) {
        let running =
            observed.containers.get(&container.name).and_then(|state| state.running_attempt());
        let Some((attempt, state)) = running.filter(|_| role != Role::Init) else { continue };
        for kind in ProbeKind::ALL {
            match probe::compute_due_time(container, state, kind, stopping) {
                Some(time) if time > now => actions.push(PodAction::WakeAt(time)),
                Some(_) => actions.push(PodAction::Probe {
                    container: container.name.clone(),
                    attempt,
                    id: state.id.clone(),
                    kind,
                }),
                None => {}
            }
        }
    }
}

/// Cleans up a finished Pod: first the sandbox, then the API object if it is being deleted.
fn plan_cleanup(pod: &Pod, observed: &ObservedPod, now: Timestamp, actions: &mut Vec<PodAction>) {
    match observed.sandbox {
        // Wait for the creation to finish before removing the sandbox.
        SandboxState::Creating { .. } => {}
        SandboxState::Absent | SandboxState::Removed => {
            if spec::is_deleted(pod) && !observed.final_delete_done {
                actions.push(PodAction::FinalDelete);
            }
        }
        _ => plan_sandbox_removal(observed, now, actions),
    }
}

fn plan_sandbox_removal(observed: &ObservedPod, now: Timestamp, actions: &mut Vec<PodAction>) {
    match &observed.sandbox {
        _ if observed.volumes == VolumeState::Removing => {}
        SandboxState::Removing { .. } => {}
        SandboxState::RemoveFailed { failures, at } => {
            let retry_at = outcome::compute_retry_time(
                *at,
                *failures,
                SANDBOX_BACKOFF_BASE_SECONDS,
                SANDBOX_BACKOFF_CAP_SECONDS,
            );
            actions.push(if retry_at <= now {
                PodAction::RemoveSandbox
            } else {
                PodAction::WakeAt(retry_at)
            });
        }
        _ => actions.push(PodAction::RemoveSandbox),
    }
}

/// Plans startup: the sandbox and images concurrently, then init containers in order, then app
/// containers. `written` is `true` if the API status is up to date.
fn plan_startup(
    pod_spec: &PodSpec,
    observed: &ObservedPod,
    now: Timestamp,
    written: bool,
    actions: &mut Vec<PodAction>,
) {
    let ready = matches!(observed.sandbox, SandboxState::Ready { current: true, .. });
    let mut due = find_due_containers(pod_spec, observed, now, actions);
    due.extend(find_due_ephemeral_containers(pod_spec, observed).map(|name| (name, 0)));
    // Recreating the sandbox after a reboot may delete its exit records, so report them first. This
    // is the only case in which a start waits for the API.
    let is_lost = |state: &ObservedContainer| {
        state
            .newest_attempt()
            .is_some_and(|(_, run)| matches!(&run.state, AttemptState::Exited(exit) if exit.lost))
    };
    let exits_reported = || written || !observed.containers.values().any(is_lost);
    // A start in flight could land in the new sandbox ahead of the init containers.
    let is_starting =
        || observed.live_attempts().any(|(_, _, attempt)| attempt.state == AttemptState::Starting);
    match &observed.sandbox {
        SandboxState::Absent => actions.push(PodAction::CreateSandbox),
        SandboxState::Ready { current: false, .. }
            if !due.is_empty() && exits_reported() && !is_starting() =>
        {
            actions.push(PodAction::CreateSandbox)
        }
        SandboxState::Failed { failures, at, .. } => {
            let retry_at = outcome::compute_retry_time(
                *at,
                *failures,
                SANDBOX_BACKOFF_BASE_SECONDS,
                SANDBOX_BACKOFF_CAP_SECONDS,
            );
            actions.push(if retry_at <= now {
                PodAction::CreateSandbox
            } else {
                PodAction::WakeAt(retry_at)
            });
        }
        _ => {}
    }
    for (container, attempt) in due {
        let state = observed.containers.get(container);
        let failure = state.and_then(|state| state.start_failure.as_ref());
        let retry_at = failure
            .map(|failure| outcome::compute_start_retry_time(pod_spec, container, failure))
            .filter(|retry_at| *retry_at > now);
        match (state.map_or(&ImageState::Unknown, |state| &state.image), retry_at) {
            // A failed start is retried from the image check, since the image may have changed or
            // been removed.
            (ImageState::Unknown | ImageState::Ready, Some(retry_at)) => {
                actions.push(PodAction::WakeAt(retry_at))
            }
            (ImageState::Unknown, None) => {
                actions.push(PodAction::PullImage { container: container.to_owned() })
            }
            (ImageState::Ready, None) if ready => {
                actions.push(PodAction::StartContainer { container: container.to_owned(), attempt })
            }
            (
                ImageState::Ready
                | ImageState::Pulling { .. }
                | ImageState::Failed { reason: ImageFailure::InvalidName, .. },
                _,
            ) => {}
            (ImageState::Failed { failures, at, reason, .. }, _) => {
                // Wake up when the status changes to ImagePullBackOff.
                let backoff_at = outcome::compute_pull_error_expiry(*at);
                if *reason == ImageFailure::Pull && backoff_at > now {
                    actions.push(PodAction::WakeAt(backoff_at));
                }
                let cap = if *reason == ImageFailure::NeverPull {
                    MISSING_RETRY_SECONDS
                } else {
                    BACKOFF_CAP_SECONDS
                };
                let retry_at =
                    outcome::compute_retry_time(*at, *failures, BACKOFF_BASE_SECONDS, cap);
                actions.push(if retry_at <= now {
                    PodAction::PullImage { container: container.to_owned() }
                } else {
                    PodAction::WakeAt(retry_at)
                });
            }
        }
    }
}

/// Returns the containers that may start now, and adds wake-ups for those in backoff.
fn find_due_containers<'a>(
    pod_spec: &'a PodSpec,
    observed: &ObservedPod,
    now: Timestamp,
    actions: &mut Vec<PodAction>,
) -> Vec<(&'a str, u32)> {
    let mut due = Vec::new();
    let mut consider = |role: Role, container: &'a ContainerSpec| {
        match initialization::decide_next(pod_spec, observed, role, container) {
            NextState::Start { not_before: Some(time), .. } if time > now => {
                actions.push(PodAction::WakeAt(time))
            }
            NextState::Start { attempt, .. } => {
                due.push((container.name.as_str(), attempt));
                return spec::post_start(container).is_some()
                    && !observed.containers.get(&container.name).is_some_and(has_failed_to_start);
            }
            NextState::Live => return is_post_start_pending(container, observed),
            NextState::Finished(_) => {}
        }
        false
    };
    let init = spec::init_containers(pod_spec);
    let completed = initialization::count_completed(pod_spec, observed);
    for (index, container) in init.iter().enumerate().take(completed + 1) {
        let role = spec::init_role(container);
        // Exited sidecars restart at any time; regular init containers run only in sequence.
        if role == Role::Sidecar || index == completed {
            consider(role, container);
        }
    }
    if completed == init.len() {
        for container in &pod_spec.containers {
            // Later containers wait for a `postStart` hook, as they do in the kubelet, which starts
            // containers sequentially.
            if consider(Role::App, container) {
                break;
            }
        }
    }
    due
}

/// Returns the ephemeral containers that have not been created. They run once and wait for no other
/// container.
fn find_due_ephemeral_containers<'a>(
    pod_spec: &'a PodSpec,
    observed: &ObservedPod,
) -> impl Iterator<Item = &'a str> {
    let names =
        pod_spec.ephemeral_containers.iter().flatten().map(|container| container.name.as_str());
    names
        .filter(|name| observed.containers.get(*name).is_none_or(|state| state.attempts.is_empty()))
}

/// Returns `true` if the container could not be created. Its hook then does not block later
/// containers, which may provide what it needs.
fn has_failed_to_start(state: &ObservedContainer) -> bool {
    state.start_failure.is_some()
        || matches!(
            state.image,
            ImageState::Failed { .. } | ImageState::Pulling { failures: 1.., .. }
        )
}

fn is_post_start_pending(container: &ContainerSpec, observed: &ObservedPod) -> bool {
    let newest =
        observed.containers.get(&container.name).and_then(|state| state.attempts.last_key_value());
    newest
        .is_some_and(|(_, attempt)| attempt.is_live() && !attempt.has_passed_post_start(container))
}

/// Keeps only the earliest wake-up, since each one recomputes all actions.
fn keep_earliest_wake(actions: Vec<PodAction>) -> Vec<PodAction> {
    let earliest = actions
        .iter()
        .filter_map(|action| if let PodAction::WakeAt(time) = action { Some(*time) } else { None })
        .min();
    let mut kept: Vec<PodAction> =
        actions.into_iter().filter(|action| !matches!(action, PodAction::WakeAt(_))).collect();
    kept.extend(earliest.map(PodAction::WakeAt));
    kept
}
