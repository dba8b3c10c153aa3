//! Builds a container's API status from its observed state and the decisions in `outcome`
//! (spec/jobs.md 9.2).

use jiff::Timestamp;
use k8s_openapi::{
    api::core::v1::{
        Container as ContainerSpec, ContainerState, ContainerStateRunning,
        ContainerStateTerminated, ContainerStateWaiting, ContainerStatus, VolumeMount,
        VolumeMountStatus,
    },
    apimachinery::pkg::apis::meta::v1::Time,
};
use piecework_api::{text::truncate, time::whole_seconds};
use piecework_runtime::Exit;

use super::{
    attempt::{Attempt, AttemptState},
    observed::{CANCELLED, Container, FAILED_MOUNT, Image, ImageFailure, SANDBOX_CHANGED},
    outcome::{self, Next},
    spec::Policy,
};
use crate::{go_duration, limits::STATUS_TEXT_BYTES};

/// Upstream's message for a container whose exit was not observed.
const LOST_MESSAGE: &str = "The container could not be located when the pod was terminated";

/// The Pod-level state that affects a container's status.
#[derive(Debug, Clone, Copy)]
pub struct PodContext<'a> {
    pub policy: Policy<'a>,
    /// `name_namespace(uid)`, as it appears in messages.
    pub pod: &'a str,
    /// The Pod has init containers, so the default waiting reason is `PodInitializing`.
    pub initializing: bool,
    pub restart: RestartStatus,
    /// When the Pod began stopping.
    pub stopping_since: Option<Timestamp>,
    /// The Pod has finished. Containers that never ran are reported as lost.
    pub finished: bool,
    pub now: Timestamp,
}

/// How to report an exited container that is due to restart after a backoff.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RestartStatus {
    /// Report it as waiting.
    Pending,
    /// Report its exit, because no more containers will start.
    Cancelled,
    /// Report it as lost, as upstream does when the deadline or the node stops the Pod during
    /// backoff.
    Lost,
}

/// Builds the status of one container.
pub fn container_status(
    spec: &ContainerSpec,
    observed: Option<&Container>,
    context: PodContext<'_>,
) -> ContainerStatus {
    let mut status = ContainerStatus {
        name: spec.name.clone(),
        image: truncate(spec.image.as_deref().unwrap_or_default(), STATUS_TEXT_BYTES).to_owned(),
        last_state: Some(ContainerState::default()),
        started: Some(false),
        volume_mounts: volume_mounts(spec),
        ..ContainerStatus::default()
    };
    let Some((container, (number, attempt))) =
        observed.and_then(|observed| Some((observed, observed.newest()?)))
    else {
        status.state = Some(if context.finished {
            lost()
        } else {
            initial_waiting_state(spec, observed, context)
        });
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
        // A container is reported as being created until its `postStart` hook finishes.
        AttemptState::Running { .. } if !attempt.has_passed_post_start(spec) => {
            status.state = Some(waiting_default(context.initializing))
        }
        AttemptState::Running { started_at } => {
            status.state = Some(ContainerState {
                running: Some(ContainerStateRunning {
                    started_at: Some(Time(whole_seconds(*started_at))),
                }),
                ..ContainerState::default()
            });
            status.ready = attempt.is_ready(spec);
            status.started = Some(attempt.is_started(spec));
        }
        AttemptState::Exited(exit) => {
            let exit_state = terminated(&attempt.id, exit);
            // A container that exited because its Pod stopped is not awaiting a restart.
            let awaits_restart =
                context.stopping_since.is_none_or(|since| exit.finished_at <= since);
            let restarting = || {
                restarts_despite_exit_code(container, exit.exit_code, awaits_restart, context)
                    .then(|| waiting_default(context.initializing))
            };
            match restart_wait(spec, container, context)
                .filter(|_| awaits_restart)
                .or_else(restarting)
            {
                Some(wait) => {
                    status.state =
                        Some(if context.restart == RestartStatus::Lost { lost() } else { wait });
                    status.last_state = Some(exit_state);
                }
                None => status.state = Some(exit_state),
            }
        }
        AttemptState::Starting => {}
    }
    status
}

/// Returns the waiting state of an exited container that will restart, or `None` to report its
/// exit.
fn restart_wait(
    spec: &ContainerSpec,
    container: &Container,
    context: PodContext<'_>,
) -> Option<ContainerState> {
    if context.restart == RestartStatus::Cancelled {
        return None;
    }
    let Next::Start { delay_seconds, .. } = outcome::next(context.policy, Some(container)) else {
        return None;
    };
    if let Some(problem) = blocked_state(spec, container, context.now) {
        return Some(problem);
    }
    if delay_seconds == 0 {
        return None;
    }
    let delay = go_duration::format_millis(delay_seconds.saturating_mul(1000));
    Some(waiting(
        "CrashLoopBackOff",
        Some(format!(
            "back-off {delay} restarting failed container={} pod={}",
            spec.name, context.pod
        )),
    ))
}

/// Returns `true` if a probe killed the container and it will restart although its exit code looks
/// final. It must not be reported as terminated, even while the next attempt starts, because the
/// API server would reject any later state.
fn restarts_despite_exit_code(
    container: &Container,
    code: i32,
    awaits_restart: bool,
    context: PodContext<'_>,
) -> bool {
    !context.policy.restarts(code)
        && match outcome::next(context.policy, Some(container)) {
            Next::Live => true,
            Next::Start { .. } => awaits_restart && context.restart != RestartStatus::Cancelled,
            Next::Finished(_) => false,
        }
}

fn initial_waiting_state(
    spec: &ContainerSpec,
    observed: Option<&Container>,
    context: PodContext<'_>,
) -> ContainerState {
    observed
        .and_then(|observed| blocked_state(spec, observed, context.now))
        .unwrap_or_else(|| waiting_default(context.initializing))
}

fn waiting_default(initializing: bool) -> ContainerState {
    waiting(if initializing { "PodInitializing" } else { "ContainerCreating" }, None)
}

/// Returns the waiting state for an error that blocks the next attempt.
fn blocked_state(
    spec: &ContainerSpec,
    container: &Container,
    now: Timestamp,
) -> Option<ContainerState> {
    match &container.image {
        Image::Failed { reason: ImageFailure::InvalidName, message, .. } => {
            Some(waiting("InvalidImageName", Some(message.clone())))
        }
        Image::Failed { reason: ImageFailure::NeverPull, message, .. } => {
            Some(waiting("ErrImageNeverPull", Some(message.clone())))
        }
        Image::Failed { reason: ImageFailure::Pull, message, at, .. }
            if now < outcome::pull_error_until(*at) =>
        {
            Some(waiting("ErrImagePull", Some(message.clone())))
        }
        Image::Failed { reason: ImageFailure::Pull, message, .. } => {
            let image = spec.image.as_deref().unwrap_or_default();
            Some(waiting(
                "ImagePullBackOff",
                Some(format!("Back-off pulling image {image:?}: ErrImagePull: {message}")),
            ))
        }
        Image::Pulling { failures, .. } if *failures > 0 => {
            let image = spec.image.as_deref().unwrap_or_default();
            Some(waiting("ImagePullBackOff", Some(format!("Back-off pulling image {image:?}"))))
        }
        _ => {
            let failure = container.start_failure.as_ref().filter(|failure| {
                ![FAILED_MOUNT, SANDBOX_CHANGED, CANCELLED].contains(&failure.reason)
            });
            failure.map(|failure| waiting(failure.reason, Some(failure.message.clone())))
        }
    }
}

fn waiting(reason: &str, message: Option<String>) -> ContainerState {
    let message = message.map(|message| truncate(&message, STATUS_TEXT_BYTES).to_owned());
    ContainerState {
        waiting: Some(ContainerStateWaiting { reason: Some(reason.to_owned()), message }),
        ..ContainerState::default()
    }
}

/// Builds the `volumeMounts` status.
fn volume_mounts(spec: &ContainerSpec) -> Option<Vec<VolumeMountStatus>> {
    let convert = |mount: &VolumeMount| {
        let read_only = mount.read_only == Some(true);
        // The runtime fails the start if the kernel lacks support, so the request was honored.
        let recursive =
            if matches!(mount.recursive_read_only.as_deref(), Some("Enabled" | "IfPossible")) {
                "Enabled"
            } else {
                "Disabled"
            };
        VolumeMountStatus {
            name: mount.name.clone(),
            mount_path: mount.mount_path.clone(),
            read_only: read_only.then_some(true),
            recursive_read_only: read_only.then(|| recursive.to_owned()),
            ..VolumeMountStatus::default()
        }
    };
    let mounts = spec.volume_mounts.as_deref().filter(|mounts| !mounts.is_empty())?;
    Some(mounts.iter().map(convert).collect())
}

/// Truncates termination messages to `bytes`, the container's share of the Pod's limit.
pub fn shorten_messages(status: &mut ContainerStatus, bytes: usize) {
    for state in [&mut status.state, &mut status.last_state].into_iter().flatten() {
        if let Some(message) =
            state.terminated.as_mut().and_then(|exit_state| exit_state.message.as_mut())
        {
            message.truncate(truncate(message, bytes).len());
        }
    }
}

fn container_id(id: &str) -> String {
    format!("piecework://{id}")
}

/// Converts an exit to a terminated container state.
pub fn terminated(id: &str, exit: &Exit) -> ContainerState {
    let (reason, message) = match &exit.start_error {
        Some(error) => ("StartError", Some(error.clone())),
        None if exit.lost => ("ContainerStatusUnknown", Some(LOST_MESSAGE.to_owned())),
        None => {
            let reason = match exit.exit_code {
                _ if exit.oom_killed => "OOMKilled",
                0 => "Completed",
                _ => "Error",
            };
            (
                reason,
                (!exit.termination_message.is_empty()).then(|| exit.termination_message.clone()),
            )
        }
    };
    ContainerState {
        terminated: Some(ContainerStateTerminated {
            container_id: Some(container_id(id)),
            exit_code: exit.exit_code,
            // Like upstream, leave this unset. The exit code is 128 plus the signal.
            signal: None,
            reason: Some(reason.to_owned()),
            message,
            // Like upstream, use the Unix epoch for a container that never started.
            started_at: Some(Time(exit.started_at.map_or(Timestamp::UNIX_EPOCH, whole_seconds))),
            finished_at: Some(Time(whole_seconds(exit.finished_at))),
        }),
        ..ContainerState::default()
    }
}

/// Returns the state of a container that was waiting to run when its Pod stopped (spec/jobs.md 9.2:
/// exit code 137, status unknown).
fn lost() -> ContainerState {
    ContainerState {
        terminated: Some(ContainerStateTerminated {
            exit_code: 137,
            reason: Some("ContainerStatusUnknown".to_owned()),
            message: Some(LOST_MESSAGE.to_owned()),
            ..ContainerStateTerminated::default()
        }),
        ..ContainerState::default()
    }
}
