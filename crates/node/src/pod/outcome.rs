//! Decisions that `step` and `status` share: why a Pod is being stopped, how it ended, when something is tried again.
//!
//! In: the Pod, what was observed, the time. Out: small values.
//! Never: an action; a difference between what is done and what is reported.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Pod, PodSpec};
use piecework_runtime::Exit;

use super::attempt::{AttemptState, Hook};
use super::observed::{Container, Evicted, FAILED_MOUNT, Observation, Observed, Refusal, Refused, Volumes};
use super::spec::{self, Policy, Role};
use super::{forced_restart, initialization};
use crate::limits::{
    BACKOFF_BASE_SECONDS, BACKOFF_CAP_SECONDS, BACKOFF_RESET_SECONDS, CLAIM_BACKOFF_CAP_SECONDS, MISSING_RETRY_SECONDS,
    MOUNT_BACKOFF_BASE_SECONDS, MOUNT_BACKOFF_CAP_SECONDS, PULL_ERROR_SECONDS,
};

/// Upstream's words: programs look for them.
pub const DEADLINE_MESSAGE: &str = "Pod was active on the node longer than the specified deadline";
/// The kubelet's `status.reason` for a Pod that a node shutdown has failed.
pub const SHUTDOWN_REASON: &str = "Terminated";
/// The kubelet's message for `SHUTDOWN_REASON`.
pub const SHUTDOWN_MESSAGE: &str = "Pod was terminated in response to imminent node shutdown.";

/// Why no container of the Pod may be started any more.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Stop {
    /// Its phase is terminal in the API: set by this agent, or by someone else while containers run.
    Terminal,
    Deleted,
    /// Its own `activeDeadlineSeconds` is over.
    Deadline,
    /// This node cannot run it.
    Refused(Refused),
    /// This node needs its room back, or the Pod took more than it may.
    Evicted,
    /// It has ended by itself; what is left are its sidecars.
    Finished,
    /// The host is shutting down. Unless the exits of its containers finish the Pod, it resumes
    /// after the next boot.
    HostShutdown,
}

/// The end of a Pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ending {
    pub succeeded: bool,
    pub reason: Option<String>,
    pub message: Option<String>,
}

/// What a container does next if nothing stops its Pod.
#[derive(Debug, Clone, PartialEq)]
pub enum Next {
    /// An attempt is running or being started.
    Live,
    /// It has ended and is not run again.
    Ended(Exit),
    /// It runs (again) from this time on, as this attempt.
    Start { attempt: u32, not_before: Option<Timestamp>, delay_seconds: i64 },
}

/// Why the Pod is being stopped, if it is.
pub fn stop(pod: &Pod, observed: &Observed, now: Timestamp) -> Option<Stop> {
    if spec::has_ended(pod) {
        return Some(Stop::Terminal);
    }
    if let Some(refused) = &observed.refused {
        return Some(Stop::Refused(refused.clone()));
    }
    if observed.evicted.is_some() {
        return Some(Stop::Evicted);
    }
    if spec::is_deleted(pod) {
        return Some(Stop::Deleted);
    }
    if observed.cut_short || spec::deadline(pod, observed.accepted_at).is_some_and(|deadline| deadline <= now) {
        return Some(Stop::Deadline);
    }
    let finished = pod.spec.as_ref().and_then(|pod_spec| natural_ending(pod_spec, observed)).map(|_| Stop::Finished);
    finished.or(observed.shutdown_grace.map(|_| Stop::HostShutdown))
}

/// How the Pod ended, once nothing of it runs and nothing will.
pub fn ending(pod: &Pod, observed: &Observed, now: Timestamp) -> Option<Ending> {
    let pod_spec = pod.spec.as_ref()?;
    if observed.live().next().is_some() {
        return None;
    }
    let stop = stop(pod, observed, now);
    if let Some(Stop::Refused(Refused { reason, message })) = stop {
        return Some(Ending { succeeded: false, reason: Some(reason), message: Some(format!("Pod was rejected: {message}")) });
    }
    let natural = natural_ending(pod_spec, observed);
    // After the clock was set back the times of ends no longer tell.
    let overran = spec::deadline(pod, observed.accepted_at).is_some_and(|deadline| {
        (observed.cut_short && now < deadline) || last_exit(pod_spec, observed).is_some_and(|last| last > deadline)
    });
    // A deletion does not undo that.
    match stop.map(|stop| if stop == Stop::Deleted && overran { Stop::Deadline } else { stop }) {
        Some(Stop::Deadline) => {
            // A Pod whose containers had all ended before the deadline ended by itself, however late this is noticed.
            match natural {
                Some(ending) if !overran => Some(ending),
                _ => Some(Ending { succeeded: false, reason: Some("DeadlineExceeded".into()), message: Some(DEADLINE_MESSAGE.into()) }),
            }
        }
        Some(Stop::Evicted) => {
            let message = observed.evicted.as_ref().map(|evicted| evicted.message.clone());
            Some(Ending { succeeded: false, reason: Some("Evicted".into()), message })
        }
        Some(Stop::Finished | Stop::HostShutdown) | None => natural,
        Some(_) => {
            let succeeded = pod_spec.containers.iter().all(|container| last_code(observed, &container.name) == Some(0));
            Some(Ending { succeeded, reason: None, message: None })
        }
    }
}

/// What follows when the node asks the Pod to leave. One that has its result keeps it, and only gives up its room.
pub fn on_eviction(pod: &Pod, observed: &Observed, evicted: Evicted) -> Vec<Observation> {
    let has_result = observed.cut_short || pod.spec.as_ref().and_then(|pod_spec| natural_ending(pod_spec, observed)).is_some();
    let is_done = evicted.by_pressure && has_result;
    let unwanted = Observation::Volumes(Volumes::Unwanted);
    if is_done { vec![unwanted] } else { vec![unwanted, Observation::Evicted(evicted)] }
}

/// All app containers have ended and none is run again, or an init container failed for good, or a host shutdown
/// has failed a container for good. Sidecars may still run.
pub fn natural_ending(pod_spec: &PodSpec, observed: &Observed) -> Option<Ending> {
    let failed = Ending { succeeded: false, reason: None, message: None };
    if failed_by_shutdown(pod_spec, observed) {
        return Some(Ending { succeeded: false, reason: Some(SHUTDOWN_REASON.into()), message: Some(SHUTDOWN_MESSAGE.into()) });
    }
    // Several exits can be observed at once, for example after an agent restart.
    if observed.stopping_since.is_none()
        && last_exit(pod_spec, observed).is_some_and(|last| forced_restart::is_triggered_before(pod_spec, observed, last))
    {
        return None;
    }
    if let Some((role, container)) = initialization::current(pod_spec, observed) {
        let next = next(Policy::of(pod_spec, role, container), observed.containers.get(&container.name));
        return match next {
            Next::Ended(exit) if role == Role::Init && exit.exit_code != 0 => Some(failed),
            _ => None,
        };
    }
    let mut succeeded = true;
    for container in &pod_spec.containers {
        match next(Policy::of(pod_spec, Role::App, container), observed.containers.get(&container.name)) {
            Next::Ended(exit) => succeeded &= exit.exit_code == 0,
            _ => return None,
        }
    }
    Some(Ending { succeeded, ..failed })
}

/// Whether a container that a host shutdown interrupted has failed and will not be restarted.
fn failed_by_shutdown(pod_spec: &PodSpec, observed: &Observed) -> bool {
    spec::roles(pod_spec).any(|(role, container)| {
        let known = observed.containers.get(&container.name);
        known.and_then(Container::newest).is_some_and(|(_, attempt)| attempt.interrupted)
            && matches!(next(Policy::of(pod_spec, role, container), known), Next::Ended(exit) if exit.exit_code != 0)
    })
}

fn last_code(observed: &Observed, name: &str) -> Option<i32> {
    match &observed.containers.get(name)?.newest()?.1.state {
        AttemptState::Exited(exit) => Some(exit.exit_code),
        _ => None,
    }
}

/// The last end of a container that decides about the Pod; sidecars do not.
fn last_exit(pod_spec: &PodSpec, observed: &Observed) -> Option<Timestamp> {
    spec::roles(pod_spec)
        .filter(|(role, _)| *role != Role::Sidecar)
        .filter_map(|(_, container)| match &observed.containers.get(&container.name)?.newest()?.1.state {
            AttemptState::Exited(exit) => Some(exit.finished_at),
            _ => None,
        })
        .max()
}

/// What a container does next under its restart policy.
pub fn next(policy: Policy<'_>, container: Option<&Container>) -> Next {
    let first = Next::Start { attempt: 0, not_before: None, delay_seconds: 0 };
    let Some(container) = container else { return first };
    let Some((number, attempt)) = container.attempts.last_key_value() else { return first };
    match &attempt.state {
        AttemptState::Starting | AttemptState::Running { .. } => Next::Live,
        AttemptState::Exited(exit) => {
            let killed = attempt.termination.as_ref().is_some_and(|termination| termination.own_grace_seconds.is_some());
            // A hook fails also when its container has just ended well. As for the kubelet, the code decides then.
            let again = if killed && attempt.post_start != Hook::Failed {
                policy.restarts_killed(exit.exit_code)
            } else {
                policy.restarts(exit.exit_code)
            };
            if !again && attempt.forced_restart.is_none() {
                return Next::Ended(exit.clone());
            }
            let delay_seconds = if attempt.interrupted { 0 } else { restart_delay(container) };
            let not_before = (delay_seconds > 0).then(|| later(exit.finished_at, delay_seconds));
            Next::Start { attempt: number + 1, not_before, delay_seconds }
        }
    }
}

/// Seconds between the last exit and the next start: 0, then 10 doubling to 300; a long run starts the count again (spec/jobs.md 9.3).
fn restart_delay(container: &Container) -> i64 {
    let mut restarts: u32 = 0;
    for attempt in container.attempts.values() {
        if let AttemptState::Exited(exit) = &attempt.state {
            let ran = exit.started_at.map_or(0, |started| exit.finished_at.duration_since(started).as_secs());
            restarts = if ran >= BACKOFF_RESET_SECONDS { 1 } else { restarts + 1 };
        }
    }
    // The first restart is immediate; after it every one waits.
    if restarts <= 1 { 0 } else { backoff_seconds(restarts - 1, BACKOFF_BASE_SECONDS, BACKOFF_CAP_SECONDS) }
}

/// Delay after the n-th failure in a row (n from 1): `base`, doubling, at most `cap`.
pub fn backoff_seconds(failures: u32, base: i64, cap: i64) -> i64 {
    let doubled = base.saturating_mul(1_i64.checked_shl(failures.saturating_sub(1).min(40)).unwrap_or(i64::MAX));
    doubled.min(cap)
}

/// When something that failed at `at` for the n-th time in a row is tried again.
pub fn retry_at(at: Timestamp, failures: u32, base: i64, cap: i64) -> Timestamp {
    later(at, backoff_seconds(failures, base, cap))
}

/// When a container is tried again that could not be made.
pub fn refused_until(pod_spec: &PodSpec, container: &str, refusal: &Refusal) -> Timestamp {
    let has_claim = || pod_spec.volumes.iter().flatten().any(piecework_api::volume_binding::is_claim);
    let (base, cap) = match refusal.reason {
        FAILED_MOUNT if has_claim() => (MOUNT_BACKOFF_BASE_SECONDS, CLAIM_BACKOFF_CAP_SECONDS),
        FAILED_MOUNT => (MOUNT_BACKOFF_BASE_SECONDS, MOUNT_BACKOFF_CAP_SECONDS),
        // Each try asks the registry, too.
        _ if spec::always_pulls(pod_spec, container) => (BACKOFF_BASE_SECONDS, BACKOFF_CAP_SECONDS),
        _ => (MISSING_RETRY_SECONDS, MISSING_RETRY_SECONDS),
    };
    retry_at(refusal.at, refusal.failures, base, cap)
}

/// Until when a pull that failed at `at` shows its error; then it shows that it waits.
pub fn pull_error_until(at: Timestamp) -> Timestamp {
    later(at, PULL_ERROR_SECONDS)
}

fn later(at: Timestamp, seconds: i64) -> Timestamp {
    at.saturating_add(SignedDuration::from_secs(seconds)).unwrap_or(at)
}
