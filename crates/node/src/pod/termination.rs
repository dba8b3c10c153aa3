//! How containers are ended politely (spec/jobs.md 9.6): pre-stop hook, stop signal, SIGKILL when the grace period is over.
//!
//! In: the Pod, what was observed, the time. Out: actions. Never: a signal to a sidecar while a container that started after it still runs
//! and there is time; a hook that is run twice.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Container as ContainerSpec, Pod, PodSpec};

use super::attempt::{Attempt, Hook};
use super::forced_restart::ForcedRestart;
use super::observed::{Observed, Volumes};
use super::probe::{self, ProbeKind};
use super::spec::{self, Role};
use super::step::{PodAction, Why};
use crate::limits::{EVICTION_GRACE_SECONDS, LEAST_GRACE_SECONDS};

/// One live container that has to end.
struct Doomed<'a> {
    name: &'a str,
    number: u32,
    attempt: &'a Attempt,
    /// None: it has no hooks, because it was added to the Pod while that ran, or the Pod no longer names it.
    spec: Option<&'a ContainerSpec>,
    why: Why,
    /// When SIGKILL is due.
    deadline: Timestamp,
    /// It may be signalled; else it waits for others.
    turn: bool,
    own_grace_seconds: Option<i64>,
}

/// The whole Pod is being stopped: every live container ends, sidecars after the others in reverse order.
pub fn stop_pod(pod: &Pod, observed: &Observed, now: Timestamp, actions: &mut Vec<PodAction>) {
    let Some(pod_spec) = pod.spec.as_ref() else { return };
    if observed.live().next().is_none() {
        return;
    }
    if observed.stopping_since.is_none() {
        actions.push(PodAction::BeginStop);
    }
    let grace = match observed.evicted.is_some() || observed.volumes != Volumes::Kept {
        true => spec::grace(pod).min(SignedDuration::from_secs(EVICTION_GRACE_SECONDS)),
        false => spec::grace(pod),
    };
    let grace = observed.shutdown_grace.map_or(grace, |limit| grace.min(limit));
    let deadline = end_of_grace(observed, grace, now, actions);
    for (name, number, attempt) in observed.live() {
        let spec = spec::find_container(pod, name);
        let own = attempt.termination.as_ref().and_then(|termination| Some((termination.began_at, termination.own_grace_seconds?)));
        let own_deadline = own.map(|(began, seconds)| later(began, SignedDuration::from_secs(seconds)));
        let doomed = Doomed {
            name,
            number,
            attempt,
            spec,
            why: Why::PodStops,
            deadline: own_deadline.map_or(deadline, |own| own.min(deadline)),
            turn: !waits_for_others(pod_spec, observed, name),
            own_grace_seconds: None,
        };
        doomed.end(now, actions);
    }
}

/// Of a Pod whose object is gone: all that runs gets its stop signal and a moment, as from a kubelet. Out: whether that still lasts.
pub fn last_moment(observed: &Observed, now: Timestamp, actions: &mut Vec<PodAction>) -> bool {
    if running(observed).next().is_none() {
        return false;
    }
    // Beyond the grace period: that of a deletion by force is over at once, and a Job lets go of the object just after it.
    let deadline = later(end_of_grace(observed, SignedDuration::ZERO, now, actions), SignedDuration::from_secs(LEAST_GRACE_SECONDS));
    if deadline <= now {
        return false;
    }
    for (name, attempt, known) in running(observed) {
        let container = name.to_owned();
        if known.termination.is_none() {
            let container = container.clone();
            actions.push(PodAction::BeginTermination { container, attempt, own_grace_seconds: None, why: Why::PodStops });
        }
        if known.termination.as_ref().is_none_or(|termination| termination.signalled_at.is_none()) {
            actions.push(PodAction::Terminate { container, attempt, id: known.id.clone() });
        }
    }
    actions.push(PodAction::WakeAt(deadline));
    true
}

/// Not those that are being started: no signal would reach them.
pub fn running(observed: &Observed) -> impl Iterator<Item = (&str, u32, &Attempt)> {
    observed.live().filter(|(_, _, attempt)| attempt.running_since().is_some())
}

/// Each wish to stop the Pod counts its grace period from when it is seen, and the one that ends first holds.
fn end_of_grace(observed: &Observed, grace: SignedDuration, now: Timestamp, actions: &mut Vec<PodAction>) -> Timestamp {
    // Earlier versions kept only the beginning.
    let known = observed.grace_ends_at.or_else(|| observed.stopping_since.map(|since| later(since, grace)));
    let deadline = known.unwrap_or(Timestamp::MAX).min(later(now, grace));
    if observed.grace_ends_at != Some(deadline) {
        actions.push(PodAction::EndGraceAt(deadline));
    }
    deadline
}

/// Containers that a failed probe or post-start hook ends while their Pod goes on.
pub fn end_failed(pod: &Pod, observed: &Observed, now: Timestamp, actions: &mut Vec<PodAction>) {
    for (name, number, attempt) in observed.live() {
        let Some(spec) = spec::find_container(pod, name) else { continue };
        let Some((why, grace_seconds)) = failure(pod, spec, attempt) else { continue };
        let began = attempt.termination.as_ref().map_or(now, |termination| termination.began_at);
        let doomed = Doomed {
            name,
            number,
            attempt,
            spec: Some(spec),
            why,
            deadline: later(began, SignedDuration::from_secs(grace_seconds)),
            turn: true,
            own_grace_seconds: Some(grace_seconds),
        };
        doomed.end(now, actions);
    }
}

/// Why this container alone has to end, and its grace period in seconds.
fn failure(pod: &Pod, container: &ContainerSpec, attempt: &Attempt) -> Option<(Why, i64)> {
    let begun = attempt.termination.as_ref().and_then(|termination| termination.own_grace_seconds);
    if spec::post_start(container).is_some() && attempt.post_start == Hook::Failed {
        return Some((Why::PostStartFailed, begun.unwrap_or_else(|| spec::own_grace_seconds(pod))));
    }
    if attempt.forced_restart == Some(ForcedRestart::ImageChanged) {
        return Some((Why::ImageChanged, begun.unwrap_or_else(|| spec::own_grace_seconds(pod))));
    }
    for (kind, why) in [(ProbeKind::Startup, Why::StartupFailed), (ProbeKind::Liveness, Why::LivenessFailed)] {
        let Some(probe) = probe::of(container, kind) else { continue };
        if probe::verdict(&attempt.probes, kind) == Some(false) {
            let own = probe.termination_grace_period_seconds.map(|seconds| seconds.max(0));
            return Some((why, begun.or(own).unwrap_or_else(|| spec::own_grace_seconds(pod))));
        }
    }
    // An agent that was restarted meanwhile no longer knows which of them it was.
    begun.map(|seconds| (Why::LivenessFailed, seconds))
}

/// A sidecar's turn comes when no app container, init container or later sidecar is live.
fn waits_for_others(pod_spec: &PodSpec, observed: &Observed, name: &str) -> bool {
    let order: Vec<(Role, &str)> = spec::roles(pod_spec).map(|(role, container)| (role, container.name.as_str())).collect();
    let Some(own) = order.iter().position(|(_, other)| *other == name).filter(|index| order[*index].0 == Role::Sidecar) else {
        return false;
    };
    observed.live().any(|(other, ..)| {
        let index = order.iter().position(|(_, known)| *known == other);
        index.is_some_and(|index| index != own && (order[index].0 != Role::Sidecar || index > own))
    })
}

impl Doomed<'_> {
    fn end(&self, now: Timestamp, actions: &mut Vec<PodAction>) {
        let termination = self.attempt.termination.as_ref();
        if self.attempt.running_since().is_none() || termination.is_some_and(|known| known.killed_at.is_some()) {
            return;
        }
        let late = self.deadline <= now;
        let hook = self.spec.and_then(spec::pre_stop).map(|_| termination.map_or(Hook::Due, |known| known.pre_stop));
        if termination.is_none() {
            if hook.is_none() && !self.turn && !late {
                return actions.push(PodAction::WakeAt(self.deadline));
            }
            actions.push(PodAction::BeginTermination {
                container: self.name.to_owned(),
                attempt: self.number,
                own_grace_seconds: self.own_grace_seconds,
                why: self.why,
            });
        }
        match hook {
            Some(Hook::Due) if !late => {
                actions.push(PodAction::RunPreStop { container: self.name.to_owned(), attempt: self.number, id: self.attempt.id.clone() });
                return actions.push(PodAction::WakeAt(self.deadline));
            }
            Some(Hook::Running) if !late => return actions.push(PodAction::WakeAt(self.deadline)),
            // It is over, has no more time, or there is none.
            _ => {}
        }
        match termination.and_then(|known| known.signalled_at) {
            None if self.turn || late => {
                actions.push(PodAction::Terminate { container: self.name.to_owned(), attempt: self.number, id: self.attempt.id.clone() });
            }
            None => actions.push(PodAction::WakeAt(self.deadline)),
            Some(sent) => {
                let least = later(sent, SignedDuration::from_secs(LEAST_GRACE_SECONDS));
                let kill_at = self.deadline.max(least);
                actions.push(if kill_at <= now { self.kill() } else { PodAction::WakeAt(kill_at) });
            }
        }
    }

    fn kill(&self) -> PodAction {
        PodAction::Kill { container: self.name.to_owned(), attempt: self.number, id: self.attempt.id.clone() }
    }
}

fn later(at: Timestamp, by: SignedDuration) -> Timestamp {
    at.saturating_add(by).unwrap_or(at)
}
