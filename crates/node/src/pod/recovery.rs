//! Joins what is on disk with what the API says, after an agent restart.
//!
//! In: the Pod, the runtime's record of its sandbox, the agent's own, the time. Out: `Observed` as if the agent had never stopped.
//! Never: forgets a run that the API knows of, even if the machine lost every trace: it would be run twice.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ContainerStateTerminated, ContainerStatus, Pod, PodStatus};
use piecework_runtime::{Exit, SandboxStatus};

use super::attempt::{Attempt, AttemptState, Hook};
use super::observed::{Evicted, Observation, Observed, Sandbox, Volumes};
use super::probe::{ProbeKind, ProbeRecord};
use super::record::Record;
use super::spec;

/// What is known of a Pod when the agent first meets it.
pub fn join(pod: Option<&Pod>, on_disk: Option<&SandboxStatus>, record: &Record, now: Timestamp) -> Observed {
    let mut observed = Observed::new(now);
    if let Some(sandbox) = on_disk {
        observed.sandbox = Sandbox::Ready { ip: sandbox.ip.clone(), current: false };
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
    if let Some(evicted) = told_eviction(status).filter(|_| !pod.is_some_and(spec::has_ended)) {
        observed.apply(Observation::Volumes(Volumes::Unwanted));
        observed.apply(Observation::Evicted(evicted));
    }
    for container in spec::container_statuses(status) {
        let hooked = pod.and_then(|pod| spec::find_container(pod, &container.name)).and_then(spec::post_start).is_some();
        remember(&mut observed, container, hooked, now);
        recall(&mut observed, container, now);
        let Some((attempt, exit)) = recorded_run(container, now) else { continue };
        let newest = observed.containers.get(&container.name).and_then(|known| known.attempts.last_key_value()).map(|(number, _)| *number);
        if newest.is_none_or(|newest| newest < attempt) {
            observed.apply(Observation::State {
                container: container.name.clone(),
                attempt,
                id: plain_id(container.container_id.as_deref()),
                image: container.image.clone(),
                image_id: container.image_id.clone(),
                state: AttemptState::Exited(exit),
            });
        }
    }
    observed
}

/// An eviction by pressure as the API has it: a full disk may have taken no record of it.
fn told_eviction(status: &PodStatus) -> Option<Evicted> {
    let target = status.conditions.iter().flatten().find(|condition| condition.type_ == "DisruptionTarget")?;
    let is_own = target.status == "True" && target.reason.as_deref() == Some("TerminationByKubelet");
    is_own.then(|| Evicted { message: target.message.clone().unwrap_or_default(), by_pressure: true })
}

/// What probes and hooks had said of a container that still runs is taken from the API: it does not become unready because the agent was
/// restarted.
fn remember(observed: &mut Observed, status: &ContainerStatus, hooked: bool, now: Timestamp) {
    let id = plain_id(status.container_id.as_deref());
    let Some(container) = observed.containers.get_mut(&status.name) else { return };
    let Some(attempt) = container.attempts.values_mut().find(|attempt| attempt.id == id) else { return };
    if hooked && !attempt.post_start.is_over() && status.state.as_ref().is_some_and(|state| state.running.is_some()) {
        attempt.post_start = Hook::Done;
    }
    if status.started == Some(true) {
        attempt.probes.insert(ProbeKind::Startup, ProbeRecord::remembered(true, now));
        attempt.probes.insert(ProbeKind::Readiness, ProbeRecord::remembered(status.ready, now));
    }
}

/// A crash of the machine takes the records of ends. Of those that were told the API still says how they were: whoever has succeeded is not
/// run again.
fn recall(observed: &mut Observed, status: &ContainerStatus, now: Timestamp) {
    let Some(container) = observed.containers.get_mut(&status.name) else { return };
    for ended in [&status.state, &status.last_state].into_iter().flatten().filter_map(|state| state.terminated.as_ref()) {
        let id = plain_id(ended.container_id.as_deref());
        if let Some(Attempt { state: AttemptState::Exited(exit), .. }) = container.attempts.values_mut().find(|attempt| attempt.id == id)
            && exit.lost
        {
            *exit = told(ended, now);
        }
    }
}

/// The newest run that the API knows of and that the machine may have lost; one that had not ended there has ended unseen.
fn recorded_run(container: &ContainerStatus, now: Timestamp) -> Option<(u32, Exit)> {
    let id = container.container_id.as_ref()?;
    let attempt = u32::try_from(container.restart_count).ok()?;
    let state = container.state.as_ref();
    let ended = state.and_then(|state| state.terminated.as_ref()).or_else(|| {
        container.last_state.as_ref().and_then(|last| last.terminated.as_ref()).filter(|last| last.container_id.as_ref() == Some(id))
    });
    let exit = match ended {
        Some(ended) => told(ended, now),
        None => Exit {
            exit_code: 137,
            signal: None,
            oom_killed: false,
            start_error: None,
            lost: true,
            started_at: state.and_then(|state| state.running.as_ref()).and_then(|running| running.started_at.as_ref()).map(|time| time.0),
            finished_at: now,
            termination_message: String::new(),
        },
    };
    Some((attempt, exit))
}

/// An end as the API has it.
fn told(ended: &ContainerStateTerminated, now: Timestamp) -> Exit {
    Exit {
        exit_code: ended.exit_code,
        signal: ended.signal,
        oom_killed: ended.reason.as_deref() == Some("OOMKilled"),
        start_error: (ended.reason.as_deref() == Some("StartError")).then(|| ended.message.clone().unwrap_or_default()),
        lost: ended.reason.as_deref() == Some("ContainerStatusUnknown"),
        started_at: ended.started_at.as_ref().map(|time| time.0),
        finished_at: ended.finished_at.as_ref().map_or(now, |time| time.0),
        termination_message: ended.message.clone().unwrap_or_default(),
    }
}

fn plain_id(id: Option<&str>) -> String {
    let id = id.unwrap_or_default();
    id.strip_prefix("piecework://").unwrap_or(id).to_owned()
}
