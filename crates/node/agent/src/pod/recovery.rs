//! Rebuilds a Pod's observed state after an agent restart from the runtime, the agent's record and
//! the API status.
//!
//! An attempt that appears in the API is kept even if the host lost all trace of it, so that it
//! does not run twice.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ContainerStateTerminated, ContainerStatus, Pod, PodStatus};
use piecework_runtime::{Exit, SandboxStatus};

use super::{
    attempt::{Attempt, AttemptState, HookState},
    observed::{Observation, ObservedPod, PodEviction, SandboxState, VolumeState},
    probe::{ProbeKind, ProbeRecord},
    record::PodRecord,
    spec,
};

/// Builds the initial observed state of a Pod.
pub fn recover(
    pod: Option<&Pod>,
    on_disk: Option<&SandboxStatus>,
    record: &PodRecord,
    now: Timestamp,
) -> ObservedPod {
    let mut observed = ObservedPod::new(now);
    if let Some(sandbox) = on_disk {
        observed.sandbox = SandboxState::Ready { ip: sandbox.ip.clone(), current: false };
        observed.sandbox_created_at = Some(sandbox.created_at);
        for container in sandbox.containers.values() {
            observed.apply(Observation::State {
                container: container.name.clone(),
                attempt: container.attempt,
                id: container.id.clone(),
                image: container.image.clone(),
                image_id: container.image_id.clone(),
                state: AttemptState::from(container.state.clone()),
            });
        }
    }
    record.restore(&mut observed);
    let Some(status) = pod.and_then(|pod| pod.status.as_ref()) else { return observed };
    if let Some(evicted) =
        find_reported_eviction(status).filter(|_| !pod.is_some_and(spec::has_terminated))
    {
        observed.apply(Observation::Volumes(VolumeState::RemovalRequested));
        observed.apply(Observation::Evicted(evicted));
    }
    for container in spec::container_statuses(status) {
        let has_post_start = pod
            .and_then(|pod| spec::find_container(pod, &container.name))
            .and_then(spec::post_start)
            .is_some();
        restore_probes_and_hooks(&mut observed, container, has_post_start, now);
        restore_lost_exits(&mut observed, container, now);
        let Some((attempt, exit)) = find_reported_attempt(container, now) else { continue };
        let newest = observed
            .containers
            .get(&container.name)
            .and_then(|state| state.attempts.last_key_value())
            .map(|(number, _)| *number);
        if newest.is_none_or(|newest| newest < attempt) {
            observed.apply(Observation::State {
                container: container.name.clone(),
                attempt,
                id: strip_scheme(container.container_id.as_deref()),
                image: container.image.clone(),
                image_id: container.image_id.clone(),
                state: AttemptState::Exited(exit),
            });
        }
    }
    observed
}

/// Recovers a node-pressure eviction from the API status, since a full disk may have prevented
/// writing the record.
fn find_reported_eviction(status: &PodStatus) -> Option<PodEviction> {
    let target = status
        .conditions
        .iter()
        .flatten()
        .find(|condition| condition.type_ == "DisruptionTarget")?;
    let is_from_agent =
        target.status == "True" && target.reason.as_deref() == Some("TerminationByKubelet");
    is_from_agent.then(|| PodEviction {
        message: target.message.clone().unwrap_or_default(),
        by_pressure: true,
    })
}

/// Restores probe and hook results from the API status, so that an agent restart does not make a
/// container unready.
fn restore_probes_and_hooks(
    observed: &mut ObservedPod,
    status: &ContainerStatus,
    has_post_start: bool,
    now: Timestamp,
) {
    let id = strip_scheme(status.container_id.as_deref());
    let Some(container) = observed.containers.get_mut(&status.name) else { return };
    let Some(attempt) = container.attempts.values_mut().find(|attempt| attempt.id == id) else {
        return;
    };
    if has_post_start
        && !attempt.post_start.is_finished()
        && status.state.as_ref().is_some_and(|state| state.running.is_some())
    {
        attempt.post_start = HookState::Done;
    }
    if status.started == Some(true) {
        attempt.probes.insert(ProbeKind::Startup, ProbeRecord::with_verdict(true, now));
        attempt.probes.insert(ProbeKind::Readiness, ProbeRecord::with_verdict(status.ready, now));
    }
}

/// Restores exits that were lost in a host crash from the API status, so that successful containers
/// do not run again.
fn restore_lost_exits(observed: &mut ObservedPod, status: &ContainerStatus, now: Timestamp) {
    let Some(container) = observed.containers.get_mut(&status.name) else { return };
    for terminated in [&status.state, &status.last_state]
        .into_iter()
        .flatten()
        .filter_map(|state| state.terminated.as_ref())
    {
        let id = strip_scheme(terminated.container_id.as_deref());
        if let Some(Attempt { state: AttemptState::Exited(exit), .. }) =
            container.attempts.values_mut().find(|attempt| attempt.id == id)
            && exit.lost
        {
            *exit = to_exit(terminated, now);
        }
    }
}

/// Returns the latest attempt in the API status. If it has no reported exit, it is treated as lost.
fn find_reported_attempt(container: &ContainerStatus, now: Timestamp) -> Option<(u32, Exit)> {
    let id = container.container_id.as_ref()?;
    let attempt = u32::try_from(container.restart_count).ok()?;
    let state = container.state.as_ref();
    let terminated = state.and_then(|state| state.terminated.as_ref()).or_else(|| {
        container
            .last_state
            .as_ref()
            .and_then(|last| last.terminated.as_ref())
            .filter(|last| last.container_id.as_ref() == Some(id))
    });
    let exit = match terminated {
        Some(terminated) => to_exit(terminated, now),
        None => Exit {
            exit_code: 137,
            signal: None,
            oom_killed: false,
            start_error: None,
            lost: true,
            fault: None,
            started_at: state
                .and_then(|state| state.running.as_ref())
                .and_then(|running| running.started_at.as_ref())
                .map(|time| time.0),
            finished_at: now,
            termination_message: String::new(),
            usage: Default::default(),
        },
    };
    Some((attempt, exit))
}

/// Converts a terminated state from the API into an exit.
fn to_exit(terminated: &ContainerStateTerminated, now: Timestamp) -> Exit {
    Exit {
        exit_code: terminated.exit_code,
        signal: terminated.signal,
        oom_killed: terminated.reason.as_deref() == Some("OOMKilled"),
        start_error: (terminated.reason.as_deref() == Some("StartError"))
            .then(|| terminated.message.clone().unwrap_or_default()),
        lost: terminated.reason.as_deref() == Some("ContainerStatusUnknown"),
        fault: None,
        started_at: terminated.started_at.as_ref().map(|time| time.0),
        finished_at: terminated.finished_at.as_ref().map_or(now, |time| time.0),
        termination_message: terminated.message.clone().unwrap_or_default(),
        usage: Default::default(),
    }
}

fn strip_scheme(id: Option<&str>) -> String {
    let id = id.unwrap_or_default();
    id.strip_prefix("piecework://").unwrap_or(id).to_owned()
}
