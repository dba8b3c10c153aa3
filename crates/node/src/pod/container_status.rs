//! The status of one container (spec/jobs.md 9.2).
//!
//! In: the container of the Pod, what was observed of it, whether the Pod is being stopped or over. Out: a `ContainerStatus`.
//! Never: a decision; everything it says was decided in `outcome`.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{
    Container as ContainerSpec, ContainerState, ContainerStateRunning, ContainerStateTerminated, ContainerStateWaiting, ContainerStatus,
    VolumeMount, VolumeMountStatus,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use piecework_api::text::cut;
use piecework_api::time::whole_seconds;
use piecework_runtime::Exit;

use super::attempt::{Attempt, AttemptState};
use super::observed::{Container, FAILED_MOUNT, Image, ImageFailure, SANDBOX_CHANGED, WITHDRAWN};
use super::outcome::{self, Next};
use super::spec::Policy;
use crate::go_duration;
use crate::limits::STATUS_TEXT_BYTES;

/// What upstream says of a container whose end nobody saw.
const LOST: &str = "The container could not be located when the pod was terminated";

/// Where the Pod is, as far as one of its containers cares.
#[derive(Debug, Clone, Copy)]
pub struct Surroundings<'a> {
    pub policy: Policy<'a>,
    /// `name_namespace(uid)`, as it appears in messages.
    pub pod: &'a str,
    /// The Pod has init containers: whatever waits, waits for them first.
    pub initializing: bool,
    pub restart: Restart,
    /// Since when what still ran is being ended.
    pub stopping_since: Option<Timestamp>,
    /// Nothing runs any more and nothing will; what never ran is accounted for as lost.
    pub over: bool,
    pub now: Timestamp,
}

/// What is told of a container that has ended and would run again after a while.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Restart {
    /// That it waits.
    Awaited,
    /// How it ended: nothing is started any more.
    Dropped,
    /// It waited until its Pod was ended by its deadline or its node. Upstream misses its end then.
    Missed,
}

/// The status of one container.
pub fn container_status(spec: &ContainerSpec, known: Option<&Container>, around: Surroundings<'_>) -> ContainerStatus {
    let mut status = ContainerStatus {
        name: spec.name.clone(),
        image: cut(spec.image.as_deref().unwrap_or_default(), STATUS_TEXT_BYTES).to_owned(),
        last_state: Some(ContainerState::default()),
        started: Some(false),
        volume_mounts: volume_mounts(spec),
        ..ContainerStatus::default()
    };
    let Some((container, (number, attempt))) = known.and_then(|known| Some((known, known.newest()?))) else {
        status.state = Some(if around.over { lost() } else { waiting_first(spec, known, around) });
        return status;
    };
    status.restart_count = i32::try_from(number).unwrap_or(i32::MAX);
    status.container_id = Some(container_id(&attempt.id));
    if !attempt.image.is_empty() {
        status.image.clone_from(&attempt.image);
        status.image_id.clone_from(&attempt.image_id);
    }
    let resources = spec.resources.clone().unwrap_or_default();
    status.allocated_resources = resources.requests.clone().filter(|requests| !requests.is_empty());
    status.resources = Some(resources);
    if let Some(Attempt { id, state: AttemptState::Exited(exit), .. }) = container.before(number) {
        status.last_state = Some(terminated(id, exit));
    }
    match &attempt.state {
        // Until its post-start hook is over a container counts as being made.
        AttemptState::Running { .. } if !attempt.has_passed_post_start(spec) => status.state = Some(waiting_default(around.initializing)),
        AttemptState::Running { started_at } => {
            status.state = Some(ContainerState {
                running: Some(ContainerStateRunning { started_at: Some(Time(whole_seconds(*started_at))) }),
                ..ContainerState::default()
            });
            status.ready = attempt.is_ready(spec);
            status.started = Some(attempt.is_started(spec));
        }
        AttemptState::Exited(exit) => {
            let ended = terminated(&attempt.id, exit);
            // What ended with its Pod waits for nothing.
            let waits = around.stopping_since.is_none_or(|since| exit.finished_at <= since);
            let comes_back = || unforeseen_restart(container, exit.exit_code, waits, around).then(|| waiting_default(around.initializing));
            match restart_wait(spec, container, around).filter(|_| waits).or_else(comes_back) {
                Some(wait) => {
                    status.state = Some(if around.restart == Restart::Missed { lost() } else { wait });
                    status.last_state = Some(ended);
                }
                None => status.state = Some(ended),
            }
        }
        AttemptState::Starting => {}
    }
    status
}

/// The waiting state of a container that has ended and runs again later; None: it shows how it ended.
fn restart_wait(spec: &ContainerSpec, container: &Container, around: Surroundings<'_>) -> Option<ContainerState> {
    if around.restart == Restart::Dropped {
        return None;
    }
    let Next::Start { delay_seconds, .. } = outcome::next(around.policy, Some(container)) else { return None };
    if let Some(problem) = problem(spec, container, around.now) {
        return Some(problem);
    }
    if delay_seconds == 0 {
        return None;
    }
    let delay = go_duration::spell(delay_seconds.saturating_mul(1000));
    Some(waiting("CrashLoopBackOff", Some(format!("back-off {delay} restarting failed container={} pod={}", spec.name, around.pod))))
}

/// A probe has ended it, so it runs again although its code says that it is over for good. Its end must not become its state then,
/// not even while the next attempt is being made: the API server would take no other state any more.
fn unforeseen_restart(container: &Container, code: i32, waits: bool, around: Surroundings<'_>) -> bool {
    !around.policy.restarts(code)
        && match outcome::next(around.policy, Some(container)) {
            Next::Live => true,
            Next::Start { .. } => waits && around.restart != Restart::Dropped,
            Next::Ended(_) => false,
        }
}

fn waiting_first(spec: &ContainerSpec, known: Option<&Container>, around: Surroundings<'_>) -> ContainerState {
    known.and_then(|known| problem(spec, known, around.now)).unwrap_or_else(|| waiting_default(around.initializing))
}

fn waiting_default(initializing: bool) -> ContainerState {
    waiting(if initializing { "PodInitializing" } else { "ContainerCreating" }, None)
}

/// What keeps the next attempt from being made.
fn problem(spec: &ContainerSpec, container: &Container, now: Timestamp) -> Option<ContainerState> {
    match &container.image {
        Image::Failed { reason: ImageFailure::InvalidName, message, .. } => Some(waiting("InvalidImageName", Some(message.clone()))),
        Image::Failed { reason: ImageFailure::NeverPull, message, .. } => Some(waiting("ErrImageNeverPull", Some(message.clone()))),
        Image::Failed { reason: ImageFailure::Pull, message, at, .. } if now < outcome::pull_error_until(*at) => {
            Some(waiting("ErrImagePull", Some(message.clone())))
        }
        Image::Failed { reason: ImageFailure::Pull, message, .. } => {
            let image = spec.image.as_deref().unwrap_or_default();
            Some(waiting("ImagePullBackOff", Some(format!("Back-off pulling image {image:?}: ErrImagePull: {message}"))))
        }
        Image::Pulling { failures, .. } if *failures > 0 => {
            let image = spec.image.as_deref().unwrap_or_default();
            Some(waiting("ImagePullBackOff", Some(format!("Back-off pulling image {image:?}"))))
        }
        _ => {
            let refusal =
                container.refusal.as_ref().filter(|refusal| ![FAILED_MOUNT, SANDBOX_CHANGED, WITHDRAWN].contains(&refusal.reason));
            refusal.map(|refusal| waiting(refusal.reason, Some(refusal.message.clone())))
        }
    }
}

fn waiting(reason: &str, message: Option<String>) -> ContainerState {
    let message = message.map(|message| cut(&message, STATUS_TEXT_BYTES).to_owned());
    ContainerState { waiting: Some(ContainerStateWaiting { reason: Some(reason.to_owned()), message }), ..ContainerState::default() }
}

/// How the volumes were mounted, by the names that the Pod has for them.
fn volume_mounts(spec: &ContainerSpec) -> Option<Vec<VolumeMountStatus>> {
    let told = |mount: &VolumeMount| {
        let read_only = mount.read_only == Some(true);
        // The runtime refuses where the kernel cannot, so a wish is what was done.
        let throughout =
            if matches!(mount.recursive_read_only.as_deref(), Some("Enabled" | "IfPossible")) { "Enabled" } else { "Disabled" };
        VolumeMountStatus {
            name: mount.name.clone(),
            mount_path: mount.mount_path.clone(),
            read_only: read_only.then_some(true),
            recursive_read_only: read_only.then(|| throughout.to_owned()),
            ..VolumeMountStatus::default()
        }
    };
    let mounts = spec.volume_mounts.as_deref().filter(|mounts| !mounts.is_empty())?;
    Some(mounts.iter().map(told).collect())
}

/// Cuts termination messages: all containers of a Pod share what its status has room for.
pub fn shorten_messages(status: &mut ContainerStatus, bytes: usize) {
    for state in [&mut status.state, &mut status.last_state].into_iter().flatten() {
        if let Some(message) = state.terminated.as_mut().and_then(|ended| ended.message.as_mut()) {
            message.truncate(cut(message, bytes).len());
        }
    }
}

fn container_id(id: &str) -> String {
    format!("piecework://{id}")
}

/// The API form of an exit.
pub fn terminated(id: &str, exit: &Exit) -> ContainerState {
    let (reason, message) = match &exit.start_error {
        Some(error) => ("StartError", Some(error.clone())),
        None if exit.lost => ("ContainerStatusUnknown", Some(LOST.to_owned())),
        None => {
            let reason = match exit.exit_code {
                _ if exit.oom_killed => "OOMKilled",
                0 => "Completed",
                _ => "Error",
            };
            (reason, (!exit.termination_message.is_empty()).then(|| exit.termination_message.clone()))
        }
    };
    ContainerState {
        terminated: Some(ContainerStateTerminated {
            container_id: Some(container_id(id)),
            exit_code: exit.exit_code,
            // Upstream's nodes do not tell it either; 128 and the signal is the exit code.
            signal: None,
            reason: Some(reason.to_owned()),
            message,
            // As upstream: one that never began has the beginning of time.
            started_at: Some(Time(exit.started_at.map_or(Timestamp::UNIX_EPOCH, whole_seconds))),
            finished_at: Some(Time(whole_seconds(exit.finished_at))),
        }),
        ..ContainerState::default()
    }
}

/// A container that never ran, or waited to run again, when its Pod was stopped (spec/jobs.md 9.2: 137, state lost).
fn lost() -> ContainerState {
    ContainerState {
        terminated: Some(ContainerStateTerminated {
            exit_code: 137,
            reason: Some("ContainerStatusUnknown".to_owned()),
            message: Some(LOST.to_owned()),
            ..ContainerStateTerminated::default()
        }),
        ..ContainerState::default()
    }
}
