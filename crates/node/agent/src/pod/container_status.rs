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
use piecework_api::{
    messages::kubelet::format_restart_delay, text::truncate, time::truncate_to_seconds,
};
use piecework_runner::exit::ExitCause;
use piecework_runtime::Exit;

use super::{
    attempt::{Attempt, AttemptState},
    observed::{
        CANCELLED, FAILED_MOUNT, ImageFailure, ImageState, ObservedContainer, SANDBOX_CHANGED,
    },
    outcome::{self, NextState},
    spec::EffectiveRestartPolicy,
};
use crate::{go_duration, limits::STATUS_TEXT_BYTES};

/// Upstream's message for a container whose exit was not observed.
const LOST_MESSAGE: &str = "The container could not be located when the pod was terminated";

/// The Pod-level state that affects a container's status.
#[derive(Debug, Clone, Copy)]
pub struct PodContext<'a> {
    pub policy: EffectiveRestartPolicy<'a>,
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
pub fn build_container_status(
    spec: &ContainerSpec,
    observed: Option<&ObservedContainer>,
    context: PodContext<'_>,
) -> ContainerStatus {
    let mut status = ContainerStatus {
        name: spec.name.clone(),
        image: truncate(spec.image.as_deref().unwrap_or_default(), STATUS_TEXT_BYTES).to_owned(),
        last_state: Some(ContainerState::default()),
        started: Some(false),
        volume_mounts: build_volume_mounts(spec),
        ..ContainerStatus::default()
    };
    let Some((container, (number, attempt))) =
        observed.and_then(|observed| Some((observed, observed.newest_attempt()?)))
    else {
        status.state = Some(if context.finished {
            build_lost_state()
        } else {
            build_initial_waiting_state(spec, observed, context)
        });
        return status;
    };
    status.restart_count = i32::try_from(number).unwrap_or(i32::MAX);
    status.container_id = Some(format_container_id(&attempt.id));
    if !attempt.image.is_empty() {
        status.image.clone_from(&attempt.image);
        status.image_id.clone_from(&attempt.image_id);
    }
    let resources = spec.resources.clone().unwrap_or_default();
    status.allocated_resources = resources.requests.clone().filter(|requests| !requests.is_empty());
    status.resources = Some(resources);
    if let Some(Attempt { id, state: AttemptState::Exited(exit), .. }) =
        container.attempt_before(number)
    {
        status.last_state = Some(build_terminated_state(id, exit));
    }
    match &attempt.state {
        // A container is reported as being created until its `postStart` hook finishes.
        AttemptState::Running { .. } if !attempt.has_passed_post_start(spec) => {
            status.state = Some(build_default_waiting_state(context.initializing))
        }
        AttemptState::Running { started_at } => {
            status.state = Some(ContainerState {
                running: Some(ContainerStateRunning {
                    started_at: Some(Time(truncate_to_seconds(*started_at))),
                }),
                ..ContainerState::default()
            });
            status.ready = attempt.is_ready(spec);
            status.started = Some(attempt.is_started(spec));
        }
        AttemptState::Exited(exit) => {
            let exit_state = build_terminated_state(&attempt.id, exit);
            // A container that exited because its Pod stopped is not awaiting a restart.
            let awaits_restart =
                context.stopping_since.is_none_or(|since| exit.finished_at <= since);
            let restarting = || {
                restarts_despite_exit_code(container, exit.exit_code, awaits_restart, context)
                    .then(|| build_default_waiting_state(context.initializing))
            };
            match build_restart_wait_state(spec, container, context)
                .filter(|_| awaits_restart)
                .or_else(restarting)
            {
                Some(wait) => {
                    status.state = Some(if context.restart == RestartStatus::Lost {
                        build_lost_state()
                    } else {
                        wait
                    });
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
fn build_restart_wait_state(
    spec: &ContainerSpec,
    container: &ObservedContainer,
    context: PodContext<'_>,
) -> Option<ContainerState> {
    if context.restart == RestartStatus::Cancelled {
        return None;
    }
    let NextState::Start { delay_seconds, .. } =
        outcome::decide_next(context.policy, Some(container))
    else {
        return None;
    };
    if let Some(problem) = build_blocked_state(spec, container, context.now) {
        return Some(problem);
    }
    if delay_seconds == 0 {
        return None;
    }
    let delay = go_duration::format_millis(delay_seconds.saturating_mul(1000));
    let message = format_restart_delay(&delay, &spec.name, context.pod);
    Some(build_waiting_state("CrashLoopBackOff", Some(message)))
}

/// Returns `true` if a probe killed the container and it will restart although its exit code looks
/// final. It must not be reported as terminated, even while the next attempt starts, because the
/// API server would reject any later state.
fn restarts_despite_exit_code(
    container: &ObservedContainer,
    code: i32,
    awaits_restart: bool,
    context: PodContext<'_>,
) -> bool {
    !context.policy.restarts(code)
        && match outcome::decide_next(context.policy, Some(container)) {
            NextState::Live => true,
            NextState::Start { .. } => {
                awaits_restart && context.restart != RestartStatus::Cancelled
            }
            NextState::Finished(_) => false,
        }
}

fn build_initial_waiting_state(
    spec: &ContainerSpec,
    observed: Option<&ObservedContainer>,
    context: PodContext<'_>,
) -> ContainerState {
    observed
        .and_then(|observed| build_blocked_state(spec, observed, context.now))
        .unwrap_or_else(|| build_default_waiting_state(context.initializing))
}

fn build_default_waiting_state(initializing: bool) -> ContainerState {
    build_waiting_state(if initializing { "PodInitializing" } else { "ContainerCreating" }, None)
}

/// Returns the waiting state for an error that blocks the next attempt.
fn build_blocked_state(
    spec: &ContainerSpec,
    container: &ObservedContainer,
    now: Timestamp,
) -> Option<ContainerState> {
    match &container.image {
        ImageState::Failed { reason: ImageFailure::InvalidName, message, .. } => {
            Some(build_waiting_state("InvalidImageName", Some(message.clone())))
        }
        ImageState::Failed { reason: ImageFailure::NeverPull, message, .. } => {
            Some(build_waiting_state("ErrImageNeverPull", Some(message.clone())))
        }
        ImageState::Failed { reason: ImageFailure::Pull, message, at, .. }
            if now < outcome::compute_pull_error_expiry(*at) =>
        {
            Some(build_waiting_state("ErrImagePull", Some(message.clone())))
        }
        ImageState::Failed { reason: ImageFailure::Pull, message, .. } => {
            let image = spec.image.as_deref().unwrap_or_default();
            Some(build_waiting_state(
                "ImagePullBackOff",
                Some(format!("Back-off pulling image {image:?}: ErrImagePull: {message}")),
            ))
        }
        ImageState::Pulling { failures, .. } if *failures > 0 => {
            let image = spec.image.as_deref().unwrap_or_default();
            Some(build_waiting_state(
                "ImagePullBackOff",
                Some(format!("Back-off pulling image {image:?}")),
            ))
        }
        _ => {
            let failure = container.start_failure.as_ref().filter(|failure| {
                ![FAILED_MOUNT, SANDBOX_CHANGED, CANCELLED].contains(&failure.reason)
            });
            failure
                .map(|failure| build_waiting_state(failure.reason, Some(failure.message.clone())))
        }
    }
}

fn build_waiting_state(reason: &str, message: Option<String>) -> ContainerState {
    let message = message.map(|message| truncate(&message, STATUS_TEXT_BYTES).to_owned());
    ContainerState {
        waiting: Some(ContainerStateWaiting { reason: Some(reason.to_owned()), message }),
        ..ContainerState::default()
    }
}

/// Builds the `volumeMounts` status.
fn build_volume_mounts(spec: &ContainerSpec) -> Option<Vec<VolumeMountStatus>> {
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

fn format_container_id(id: &str) -> String {
    format!("piecework://{id}")
}

/// Returns the reason and message of an exit.
pub fn describe_exit(exit: &Exit) -> (&'static str, Option<String>) {
    match &exit.start_error {
        Some(error) => ("StartError", Some(error.clone())),
        None if exit.lost => ("ContainerStatusUnknown", Some(LOST_MESSAGE.to_owned())),
        None => {
            let (cause, message) = ExitCause::decode(&exit.termination_message);
            let reason =
                if exit.oom_killed { "OOMKilled" } else { cause.to_reason(exit.exit_code) };
            (reason, (!message.is_empty()).then(|| message.to_owned()))
        }
    }
}

/// Converts an exit to a terminated container state.
pub fn build_terminated_state(id: &str, exit: &Exit) -> ContainerState {
    let (reason, message) = describe_exit(exit);
    ContainerState {
        terminated: Some(ContainerStateTerminated {
            container_id: Some(format_container_id(id)),
            exit_code: exit.exit_code,
            // Like upstream, leave this unset. The exit code is 128 plus the signal.
            signal: None,
            reason: Some(reason.to_owned()),
            message,
            // Like upstream, use the Unix epoch for a container that never started.
            started_at: Some(Time(
                exit.started_at.map_or(Timestamp::UNIX_EPOCH, truncate_to_seconds),
            )),
            finished_at: Some(Time(truncate_to_seconds(exit.finished_at))),
        }),
        ..ContainerState::default()
    }
}

/// Returns the state of a container that was waiting to run when its Pod stopped (spec/jobs.md 9.2:
/// exit code 137, status unknown).
fn build_lost_state() -> ContainerState {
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
