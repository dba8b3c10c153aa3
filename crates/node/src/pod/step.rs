//! `step`: what to do next for one Pod.
//!
//! In: the Pod as the API has it (None: it is gone), what was observed, the time. Out: actions, complete for this moment; what is already
//! under way is not asked for again. Never: I/O; a start after a terminal phase or deletion; two live attempts of one container.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container as ContainerSpec, Pod, PodSpec, PodStatus};

use super::attempt::{Attempt, AttemptState, Hook};
use super::observed::{Container, Image, ImageFailure, Observed, Sandbox, Volumes};
use super::outcome::{self, Next, Stop};
use super::probe::{self, ProbeKind};
use super::spec::{self, Role};
use super::{forced_restart, initialization, patch, status, termination};
use crate::limits::{
    BACKOFF_BASE_SECONDS, BACKOFF_CAP_SECONDS, MISSING_RETRY_SECONDS, SANDBOX_BACKOFF_BASE_SECONDS, SANDBOX_BACKOFF_CAP_SECONDS,
};

/// One thing to do. The shell marks it as under way in `Observed` before it begins.
#[derive(Debug, Clone, PartialEq)]
pub enum PodAction {
    /// Namespaces, network, parent cgroup; also confirms a sandbox that was found on disk.
    CreateSandbox,
    /// Make the image of this container available as its pull policy says.
    PullImage {
        container: String,
    },
    StartContainer {
        container: String,
        attempt: u32,
    },
    /// Mark every container for a restart, beginning with the init containers.
    RestartAll,
    RunPostStart {
        container: String,
        attempt: u32,
        id: String,
    },
    Probe {
        container: String,
        attempt: u32,
        id: String,
        kind: ProbeKind,
    },
    /// Note that the Pod as a whole is being stopped from now on.
    BeginStop,
    /// Note that the Pod's grace period is over at this time.
    EndGraceAt(Timestamp),
    /// Note that this container is being ended from now on; what follows says how.
    BeginTermination {
        container: String,
        attempt: u32,
        own_grace_seconds: Option<i64>,
        why: Why,
    },
    RunPreStop {
        container: String,
        attempt: u32,
        id: String,
    },
    /// The polite signal (SIGTERM, or the container's or image's own).
    Terminate {
        container: String,
        attempt: u32,
        id: String,
    },
    /// SIGKILL.
    Kill {
        container: String,
        attempt: u32,
        id: String,
    },
    /// Removes the volumes ahead of the sandbox.
    RemoveVolumes,
    /// Removes what is left of containers, network, cgroups and volumes. Logs stay.
    RemoveSandbox,
    /// Removes logs and volumes: the Pod object is gone.
    Discard,
    /// Write this status.
    UpdateStatus(Box<PodStatus>),
    /// DELETE with grace 0 and the uid as precondition.
    FinalDelete,
    /// Ask again at this time even if nothing happens.
    WakeAt(Timestamp),
}

/// Why a container is ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Why {
    PodStops,
    PostStartFailed,
    StartupFailed,
    LivenessFailed,
    ImageChanged,
}

/// The next actions for a Pod. `desired` None: the object is gone from the API, whatever the agent had planned.
pub fn step(desired: Option<&Pod>, observed: &Observed, now: Timestamp) -> Vec<PodAction> {
    look(desired, observed, now, false)
}

/// The same while nothing is to be told of the Pod but its end.
pub fn step_in_silence(desired: Option<&Pod>, observed: &Observed, now: Timestamp) -> Vec<PodAction> {
    look(desired, observed, now, true)
}

fn look(desired: Option<&Pod>, observed: &Observed, now: Timestamp, silent: bool) -> Vec<PodAction> {
    let Some(pod) = desired else { return gone(observed, now) };
    let Some(pod_spec) = pod.spec.as_ref() else { return Vec::new() };
    let mut actions = Vec::new();

    // The sandbox goes only after the last status, and nothing is observed after it.
    if spec::has_ended(pod) && matches!(observed.sandbox, Sandbox::Removed) && !spec::is_deleted(pod) {
        return actions;
    }
    let told = !silent || spec::has_ended(pod) || outcome::ending(pod, observed, now).is_some();
    let next_status = told.then(|| status::status(pod, observed, now));
    let written = next_status.as_ref().is_some_and(|next| !patch::differs(pod, next));
    if let Some(next) = next_status.filter(|_| !written) {
        actions.push(PodAction::UpdateStatus(Box::new(next)));
    }

    match outcome::stop(pod, observed, now) {
        Some(stop) => {
            termination::stop_pod(pod, observed, now, &mut actions);
            probes(pod_spec, observed, now, true, &mut actions);
            let over = observed.live().next().is_none();
            // The sandbox holds the exit records: it goes only when the final status is in the API.
            if over && written && stop == Stop::Terminal {
                finish(pod, observed, now, &mut actions);
            } else if over && observed.volumes == Volumes::Unwanted && matches!(observed.sandbox, Sandbox::Ready { .. }) {
                actions.push(PodAction::RemoveVolumes);
            }
        }
        None => {
            if !forced_restart::restart_all(pod_spec, observed, &mut actions) {
                progress(pod_spec, observed, now, written, &mut actions);
            }
            hooks(pod_spec, observed, &mut actions);
            termination::end_failed(pod, observed, now, &mut actions);
            probes(pod_spec, observed, now, false, &mut actions);
            if let Some(deadline) = spec::deadline(pod, observed.accepted_at) {
                actions.push(PodAction::WakeAt(deadline));
            }
        }
    }
    keep_earliest_wake(actions)
}

/// The object is gone: a moment for what runs, then kill, clean, forget.
fn gone(observed: &Observed, now: Timestamp) -> Vec<PodAction> {
    let mut actions = Vec::new();
    if observed.live().any(|(_, _, attempt)| attempt.state == AttemptState::Starting)
        || matches!(observed.sandbox, Sandbox::Creating { .. })
    {
        // What is being made is waited for, so that it cannot appear after the removal. That may take long, and the others have no room
        // any more.
        if !termination::last_moment(observed, now, &mut actions) {
            let kill = |(name, attempt, known): (&str, u32, &Attempt)| PodAction::Kill {
                container: name.to_owned(),
                attempt,
                id: known.id.clone(),
            };
            actions.extend(termination::running(observed).map(kill));
        }
        return actions;
    }
    match observed.sandbox {
        Sandbox::Absent | Sandbox::Removed => {
            if !observed.discarded {
                actions.push(PodAction::Discard);
            }
        }
        Sandbox::Removing { .. } | Sandbox::RemoveFailed { .. } => remove_sandbox(observed, now, &mut actions),
        _ => {
            if !termination::last_moment(observed, now, &mut actions) {
                remove_sandbox(observed, now, &mut actions);
            }
        }
    }
    actions
}

/// Post-start hooks of containers that run.
fn hooks(pod_spec: &PodSpec, observed: &Observed, actions: &mut Vec<PodAction>) {
    for container in spec::all_containers(pod_spec).filter(|container| spec::post_start(container).is_some()) {
        let running = observed.containers.get(&container.name).and_then(|known| known.running());
        if let Some((attempt, known)) = running.filter(|(_, known)| known.post_start == Hook::Due && known.termination.is_none()) {
            actions.push(PodAction::RunPostStart { container: container.name.clone(), attempt, id: known.id.clone() });
        }
    }
}

/// Probes that are due.
fn probes(pod_spec: &PodSpec, observed: &Observed, now: Timestamp, stopping: bool, actions: &mut Vec<PodAction>) {
    for (role, container) in spec::roles(pod_spec) {
        let running = observed.containers.get(&container.name).and_then(|known| known.running());
        let Some((attempt, known)) = running.filter(|_| role != Role::Init) else { continue };
        for kind in ProbeKind::ALL {
            match probe::next(container, known, kind, stopping) {
                Some(time) if time > now => actions.push(PodAction::WakeAt(time)),
                Some(_) => actions.push(PodAction::Probe { container: container.name.clone(), attempt, id: known.id.clone(), kind }),
                None => {}
            }
        }
    }
}

/// After the end: the sandbox, then, when deletion was asked for, the object.
fn finish(pod: &Pod, observed: &Observed, now: Timestamp, actions: &mut Vec<PodAction>) {
    match observed.sandbox {
        // A sandbox that is still being made is removed when it is there.
        Sandbox::Creating { .. } => {}
        Sandbox::Absent | Sandbox::Removed => {
            if spec::is_deleted(pod) && !observed.final_delete_done {
                actions.push(PodAction::FinalDelete);
            }
        }
        _ => remove_sandbox(observed, now, actions),
    }
}

fn remove_sandbox(observed: &Observed, now: Timestamp, actions: &mut Vec<PodAction>) {
    match &observed.sandbox {
        _ if observed.volumes == Volumes::Removing => {}
        Sandbox::Removing { .. } => {}
        Sandbox::RemoveFailed { failures, at } => {
            let again = outcome::retry_at(*at, *failures, SANDBOX_BACKOFF_BASE_SECONDS, SANDBOX_BACKOFF_CAP_SECONDS);
            actions.push(if again <= now { PodAction::RemoveSandbox } else { PodAction::WakeAt(again) });
        }
        _ => actions.push(PodAction::RemoveSandbox),
    }
}

/// Towards running: sandbox and images at the same time, then init containers one after the other, then the app containers.
/// `written`: the API has the Pod's status.
fn progress(pod_spec: &PodSpec, observed: &Observed, now: Timestamp, written: bool, actions: &mut Vec<PodAction>) {
    let ready = matches!(observed.sandbox, Sandbox::Ready { current: true, .. });
    let mut due = due_containers(pod_spec, observed, now, actions);
    due.extend(due_ephemeral(pod_spec, observed).map(|name| (name, 0)));
    // After a reboot the sandbox is made anew, and may lose the records of its runs. Elsewhere nothing waits for the API.
    let is_lost = |known: &Container| known.newest().is_some_and(|(_, run)| matches!(&run.state, AttemptState::Exited(exit) if exit.lost));
    let is_all_told = || written || !observed.containers.values().any(is_lost);
    // A start in flight could land in the new sandbox ahead of the init containers.
    let is_starting = || observed.live().any(|(_, _, attempt)| attempt.state == AttemptState::Starting);
    match &observed.sandbox {
        Sandbox::Absent => actions.push(PodAction::CreateSandbox),
        Sandbox::Ready { current: false, .. } if !due.is_empty() && is_all_told() && !is_starting() => {
            actions.push(PodAction::CreateSandbox)
        }
        Sandbox::Failed { failures, at, .. } => {
            let again = outcome::retry_at(*at, *failures, SANDBOX_BACKOFF_BASE_SECONDS, SANDBOX_BACKOFF_CAP_SECONDS);
            actions.push(if again <= now { PodAction::CreateSandbox } else { PodAction::WakeAt(again) });
        }
        _ => {}
    }
    for (container, attempt) in due {
        let known = observed.containers.get(container);
        let refusal = known.and_then(|known| known.refusal.as_ref());
        let again = refusal.map(|refusal| outcome::refused_until(pod_spec, container, refusal)).filter(|again| *again > now);
        match (known.map_or(&Image::Unknown, |known| &known.image), again) {
            // What could not be made is tried again from its image on: that may have changed or gone by then.
            (Image::Unknown | Image::Ready, Some(again)) => actions.push(PodAction::WakeAt(again)),
            (Image::Unknown, None) => actions.push(PodAction::PullImage { container: container.to_owned() }),
            (Image::Ready, None) if ready => actions.push(PodAction::StartContainer { container: container.to_owned(), attempt }),
            (Image::Ready | Image::Pulling { .. } | Image::Failed { reason: ImageFailure::InvalidName, .. }, _) => {}
            (Image::Failed { failures, at, reason, .. }, _) => {
                // The status changes then.
                let shown = outcome::pull_error_until(*at);
                if *reason == ImageFailure::Pull && shown > now {
                    actions.push(PodAction::WakeAt(shown));
                }
                let cap = if *reason == ImageFailure::NeverPull { MISSING_RETRY_SECONDS } else { BACKOFF_CAP_SECONDS };
                let again = outcome::retry_at(*at, *failures, BACKOFF_BASE_SECONDS, cap);
                actions.push(if again <= now {
                    PodAction::PullImage { container: container.to_owned() }
                } else {
                    PodAction::WakeAt(again)
                });
            }
        }
    }
}

/// Containers whose next attempt may start now; for those that have to wait a wake-up is added.
fn due_containers<'a>(pod_spec: &'a PodSpec, observed: &Observed, now: Timestamp, actions: &mut Vec<PodAction>) -> Vec<(&'a str, u32)> {
    let mut due = Vec::new();
    let mut consider = |role: Role, container: &'a ContainerSpec| {
        match initialization::next(pod_spec, observed, role, container) {
            Next::Start { not_before: Some(time), .. } if time > now => actions.push(PodAction::WakeAt(time)),
            Next::Start { attempt, .. } => {
                due.push((container.name.as_str(), attempt));
                return spec::post_start(container).is_some() && !observed.containers.get(&container.name).is_some_and(could_not_be_made);
            }
            Next::Live => return post_start_pending(container, observed),
            Next::Ended(_) => {}
        }
        false
    };
    let init = spec::init_containers(pod_spec);
    let passed = initialization::passed(pod_spec, observed);
    for (index, container) in init.iter().enumerate().take(passed + 1) {
        let role = spec::init_role(container);
        // A sidecar that ended is started again; any other init container runs only in its turn.
        if role == Role::Sidecar || index == passed {
            consider(role, container);
        }
    }
    if passed == init.len() {
        for container in &pod_spec.containers {
            // The containers after one with a post-start hook wait until that has run, as they do where containers start one by one.
            if consider(Role::App, container) {
                break;
            }
        }
    }
    due
}

/// Containers that were added to the Pod and not made yet. They wait for no other container, and run once.
fn due_ephemeral<'a>(pod_spec: &'a PodSpec, observed: &Observed) -> impl Iterator<Item = &'a str> {
    let added = pod_spec.ephemeral_containers.iter().flatten().map(|container| container.name.as_str());
    added.filter(|name| observed.containers.get(*name).is_none_or(|known| known.attempts.is_empty()))
}

/// Nobody waits for the hook of such a container: one of those after it may bring what it lacks.
fn could_not_be_made(known: &Container) -> bool {
    known.refusal.is_some() || matches!(known.image, Image::Failed { .. } | Image::Pulling { failures: 1.., .. })
}

fn post_start_pending(container: &ContainerSpec, observed: &Observed) -> bool {
    let newest = observed.containers.get(&container.name).and_then(|known| known.attempts.last_key_value());
    newest.is_some_and(|(_, attempt)| attempt.is_live() && !attempt.has_passed_post_start(container))
}

/// One wake-up is enough: at every one everything is looked at again.
fn keep_earliest_wake(actions: Vec<PodAction>) -> Vec<PodAction> {
    let earliest = actions.iter().filter_map(|action| if let PodAction::WakeAt(time) = action { Some(*time) } else { None }).min();
    let mut kept: Vec<PodAction> = actions.into_iter().filter(|action| !matches!(action, PodAction::WakeAt(_))).collect();
    kept.extend(earliest.map(PodAction::WakeAt));
    kept
}
