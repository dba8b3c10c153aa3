//! Plans graceful container termination: the `preStop` hook, the stop signal, then SIGKILL when the
//! grace period expires (spec/jobs.md 9.6).
//!
//! Within the grace period, a sidecar is signalled only after all containers that started after it
//! have exited.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Container as ContainerSpec, Pod, PodSpec};

use super::{
    action::{PodAction, TerminationReason},
    attempt::{Attempt, ForcedRestart, HookState},
    observed::{ObservedPod, VolumeState},
    probe::{self, ProbeKind},
    spec::{self, Role},
};
use crate::limits::{EVICTION_GRACE_SECONDS, MIN_GRACE_SECONDS};

/// A live container that must be terminated.
struct TerminationTarget<'a> {
    name: &'a str,
    number: u32,
    attempt: &'a Attempt,
    /// `None` for ephemeral containers and those no longer in the spec, which have no hooks.
    spec: Option<&'a ContainerSpec>,
    reason: TerminationReason,
    /// When SIGKILL is due.
    deadline: Timestamp,
    /// `false` while the container waits for others to exit first.
    may_signal: bool,
    own_grace_seconds: Option<i64>,
    /// The least time between the stop signal and SIGKILL.
    min_grace_seconds: i64,
}

/// Plans the termination of all live containers. Sidecars stop last, in reverse order.
pub fn stop_pod(pod: &Pod, observed: &ObservedPod, now: Timestamp, actions: &mut Vec<PodAction>) {
    let Some(pod_spec) = pod.spec.as_ref() else { return };
    if observed.live_attempts().next().is_none() {
        return;
    }
    if observed.stopping_since.is_none() {
        actions.push(PodAction::BeginStop);
    }
    let grace = match observed.evicted.is_some() || observed.volumes != VolumeState::Kept {
        true => spec::grace_period(pod).min(SignedDuration::from_secs(EVICTION_GRACE_SECONDS)),
        false => spec::grace_period(pod),
    };
    // Within a grace period, a member could fill the disk for everyone.
    let is_urgent = spec::belongs_to_member(pod)
        && observed.evicted.as_ref().is_some_and(|eviction| !eviction.by_pressure);
    let grace = if is_urgent { SignedDuration::ZERO } else { grace };
    let grace = observed.shutdown_grace.map_or(grace, |limit| grace.min(limit));
    let deadline = plan_grace_deadline(observed, grace, now, actions);
    for (name, number, attempt) in observed.live_attempts() {
        let spec = spec::find_container(pod, name);
        let individual = attempt
            .termination
            .as_ref()
            .and_then(|termination| Some((termination.began_at, termination.own_grace_seconds?)));
        let individual_deadline = individual
            .map(|(began, seconds)| saturating_add(began, SignedDuration::from_secs(seconds)));
        let target = TerminationTarget {
            name,
            number,
            attempt,
            spec,
            reason: TerminationReason::PodStopping,
            deadline: individual_deadline.map_or(deadline, |individual| individual.min(deadline)),
            may_signal: !waits_for_others(pod_spec, observed, name),
            own_grace_seconds: None,
            min_grace_seconds: if is_urgent { 0 } else { MIN_GRACE_SECONDS },
        };
        target.plan(now, actions);
    }
}

/// Gives the containers of a removed Pod their stop signal and the minimum grace period, as the
/// kubelet does. Returns `true` until that period expires.
pub fn stop_removed_pod(
    observed: &ObservedPod,
    now: Timestamp,
    actions: &mut Vec<PodAction>,
) -> bool {
    if running_attempts(observed).next().is_none() {
        return false;
    }
    // Extend past the grace period: a forced deletion has none, and the Job controller removes its
    // finalizer right afterwards.
    let deadline = saturating_add(
        plan_grace_deadline(observed, SignedDuration::ZERO, now, actions),
        SignedDuration::from_secs(MIN_GRACE_SECONDS),
    );
    if deadline <= now {
        return false;
    }
    for (name, attempt, existing) in running_attempts(observed) {
        let container = name.to_owned();
        if existing.termination.is_none() {
            let container = container.clone();
            actions.push(PodAction::BeginTermination {
                container,
                attempt,
                own_grace_seconds: None,
                reason: TerminationReason::PodStopping,
            });
        }
        if existing
            .termination
            .as_ref()
            .is_none_or(|termination| termination.signalled_at.is_none())
        {
            actions.push(PodAction::Terminate { container, attempt, id: existing.id.clone() });
        }
    }
    actions.push(PodAction::WakeAt(deadline));
    true
}

/// Returns the running attempts. Starting ones are excluded because they cannot be signalled.
pub fn running_attempts(observed: &ObservedPod) -> impl Iterator<Item = (&str, u32, &Attempt)> {
    observed.live_attempts().filter(|(_, _, attempt)| attempt.running_since().is_some())
}

/// Returns the end of the grace period. Each stop request counts from when it is seen, and the
/// earliest deadline wins.
fn plan_grace_deadline(
    observed: &ObservedPod,
    grace: SignedDuration,
    now: Timestamp,
    actions: &mut Vec<PodAction>,
) -> Timestamp {
    let existing = observed.grace_ends_at.unwrap_or(Timestamp::MAX);
    let deadline = existing.min(saturating_add(now, grace));
    if observed.grace_ends_at != Some(deadline) {
        actions.push(PodAction::EndGraceAt(deadline));
    }
    deadline
}

/// Plans the termination of individual containers after a failed probe or `postStart` hook, or an
/// image change.
pub fn stop_failed_containers(
    pod: &Pod,
    observed: &ObservedPod,
    now: Timestamp,
    actions: &mut Vec<PodAction>,
) {
    for (name, number, attempt) in observed.live_attempts() {
        let Some(spec) = spec::find_container(pod, name) else { continue };
        let Some((reason, grace_seconds)) = find_termination_cause(pod, spec, attempt) else {
            continue;
        };
        let began = attempt.termination.as_ref().map_or(now, |termination| termination.began_at);
        let target = TerminationTarget {
            name,
            number,
            attempt,
            spec: Some(spec),
            reason,
            deadline: saturating_add(began, SignedDuration::from_secs(grace_seconds)),
            may_signal: true,
            own_grace_seconds: Some(grace_seconds),
            min_grace_seconds: MIN_GRACE_SECONDS,
        };
        target.plan(now, actions);
    }
}

/// Returns the reason to terminate this container alone and its grace period in seconds.
fn find_termination_cause(
    pod: &Pod,
    container: &ContainerSpec,
    attempt: &Attempt,
) -> Option<(TerminationReason, i64)> {
    let recorded_grace =
        attempt.termination.as_ref().and_then(|termination| termination.own_grace_seconds);
    if spec::post_start(container).is_some() && attempt.post_start == HookState::Failed {
        return Some((
            TerminationReason::PostStartFailed,
            recorded_grace.unwrap_or_else(|| spec::termination_grace_seconds(pod)),
        ));
    }
    if attempt.forced_restart == Some(ForcedRestart::ImageChanged) {
        return Some((
            TerminationReason::ImageChanged,
            recorded_grace.unwrap_or_else(|| spec::termination_grace_seconds(pod)),
        ));
    }
    for (kind, reason) in [
        (ProbeKind::Startup, TerminationReason::StartupFailed),
        (ProbeKind::Liveness, TerminationReason::LivenessFailed),
    ] {
        let Some(probe) = probe::get(container, kind) else { continue };
        if probe::get_verdict(&attempt.probes, kind) == Some(false) {
            let probe_grace = probe.termination_grace_period_seconds.map(|seconds| seconds.max(0));
            return Some((
                reason,
                recorded_grace
                    .or(probe_grace)
                    .unwrap_or_else(|| spec::termination_grace_seconds(pod)),
            ));
        }
    }
    // The original reason is lost after an agent restart.
    recorded_grace.map(|seconds| (TerminationReason::LivenessFailed, seconds))
}

/// Returns `true` for a sidecar while an app container, init container or later sidecar is live.
fn waits_for_others(pod_spec: &PodSpec, observed: &ObservedPod, name: &str) -> bool {
    let order: Vec<(Role, &str)> = spec::containers_with_roles(pod_spec)
        .map(|(role, container)| (role, container.name.as_str()))
        .collect();
    let Some(own_index) = order
        .iter()
        .position(|(_, other)| *other == name)
        .filter(|index| order[*index].0 == Role::Sidecar)
    else {
        return false;
    };
    observed.live_attempts().any(|(other, ..)| {
        let index = order.iter().position(|(_, existing)| *existing == other);
        index.is_some_and(|index| {
            index != own_index && (order[index].0 != Role::Sidecar || index > own_index)
        })
    })
}

impl TerminationTarget<'_> {
    fn plan(&self, now: Timestamp, actions: &mut Vec<PodAction>) {
        let termination = self.attempt.termination.as_ref();
        if self.attempt.running_since().is_none()
            || termination.is_some_and(|existing| existing.killed_at.is_some())
        {
            return;
        }
        let expired = self.deadline <= now;
        let hook = self
            .spec
            .and_then(spec::pre_stop)
            .map(|_| termination.map_or(HookState::Due, |existing| existing.pre_stop));
        if termination.is_none() {
            if hook.is_none() && !self.may_signal && !expired {
                return actions.push(PodAction::WakeAt(self.deadline));
            }
            actions.push(PodAction::BeginTermination {
                container: self.name.to_owned(),
                attempt: self.number,
                own_grace_seconds: self.own_grace_seconds,
                reason: self.reason,
            });
        }
        match hook {
            Some(HookState::Due) if !expired => {
                actions.push(PodAction::RunPreStop {
                    container: self.name.to_owned(),
                    attempt: self.number,
                    id: self.attempt.id.clone(),
                });
                return actions.push(PodAction::WakeAt(self.deadline));
            }
            Some(HookState::Running) if !expired => {
                return actions.push(PodAction::WakeAt(self.deadline));
            }
            // The hook has finished, timed out or does not exist.
            _ => {}
        }
        match termination.and_then(|existing| existing.signalled_at) {
            None if self.may_signal || expired => {
                actions.push(PodAction::Terminate {
                    container: self.name.to_owned(),
                    attempt: self.number,
                    id: self.attempt.id.clone(),
                });
            }
            None => actions.push(PodAction::WakeAt(self.deadline)),
            Some(sent) => {
                let earliest =
                    saturating_add(sent, SignedDuration::from_secs(self.min_grace_seconds));
                let kill_at = self.deadline.max(earliest);
                actions.push(if kill_at <= now {
                    self.build_kill_action()
                } else {
                    PodAction::WakeAt(kill_at)
                });
            }
        }
    }

    fn build_kill_action(&self) -> PodAction {
        PodAction::Kill {
            container: self.name.to_owned(),
            attempt: self.number,
            id: self.attempt.id.clone(),
        }
    }
}

fn saturating_add(at: Timestamp, by: SignedDuration) -> Timestamp {
    at.saturating_add(by).unwrap_or(at)
}
