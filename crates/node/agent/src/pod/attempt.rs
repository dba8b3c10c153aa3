//! The state of one container attempt, including its hooks, probes and termination progress.
//!
//! `ObservedPod::apply` only moves this state forward; `step` and `status` read it.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Container as ContainerSpec;
use piecework_runner::exit::ExitCause;
use piecework_runtime::{ContainerState, Exit};
use serde::{Deserialize, Serialize};

use super::{
    probe::{self, ProbeKind, ProbeRecord},
    spec,
};

/// One run of a container. Each restart is a new attempt.
#[derive(Debug, Clone, PartialEq)]
pub struct Attempt {
    pub id: String,
    pub image: String,
    pub image_id: String,
    pub state: AttemptState,
    pub forced_restart: Option<ForcedRestart>,
    /// Ignored if the container has no `postStart` hook.
    pub post_start: HookState,
    pub probes: BTreeMap<ProbeKind, ProbeRecord>,
    /// Set once termination has been requested.
    pub termination: Option<Termination>,
    /// Creation time of the sandbox it ran in, set by `Observation::Checkpoint`. `None` means the
    /// current sandbox.
    pub sandbox_created_at: Option<Timestamp>,
    /// A host shutdown began while it was running.
    pub interrupted: bool,
}

/// The lifecycle state of an attempt.
#[derive(Debug, Clone, PartialEq)]
pub enum AttemptState {
    /// `start_container` was called and has not returned yet.
    Starting,
    Running {
        started_at: Timestamp,
    },
    Exited(Exit),
}

/// The progress of a lifecycle hook.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum HookState {
    #[default]
    Due,
    Running,
    Done,
    Failed,
}

impl HookState {
    /// Returns `true` if the hook has succeeded or failed.
    pub fn is_finished(self) -> bool {
        matches!(self, HookState::Done | HookState::Failed)
    }
}

/// The progress of a graceful termination.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Termination {
    pub began_at: Timestamp,
    /// Set when only this container is being terminated, because a probe or its `postStart` hook
    /// failed.
    pub own_grace_seconds: Option<i64>,
    pub pre_stop: HookState,
    /// SIGTERM (or the container's or image's stop signal) was sent.
    pub signalled_at: Option<Timestamp>,
    /// SIGKILL was sent.
    pub killed_at: Option<Timestamp>,
}

impl Termination {
    /// Creates a termination in which no hook has run and no signal has been sent yet.
    pub fn new(began_at: Timestamp, own_grace_seconds: Option<i64>) -> Self {
        Termination {
            began_at,
            own_grace_seconds,
            pre_stop: HookState::Due,
            signalled_at: None,
            killed_at: None,
        }
    }
}

impl AttemptState {
    /// Returns when the process started, or failed to.
    pub fn start_time(&self) -> Option<Timestamp> {
        match self {
            Self::Starting => None,
            Self::Running { started_at } => Some(*started_at),
            Self::Exited(exit) => Some(exit.started_at.unwrap_or(exit.finished_at)),
        }
    }

    pub(super) fn rank(&self) -> u8 {
        match self {
            AttemptState::Starting => 0,
            AttemptState::Running { .. } => 1,
            AttemptState::Exited(_) => 2,
        }
    }
}

impl From<ContainerState> for AttemptState {
    fn from(state: ContainerState) -> Self {
        match state {
            ContainerState::Running { started_at } => AttemptState::Running { started_at },
            ContainerState::Exited(exit) => AttemptState::Exited(exit),
        }
    }
}

/// Why an attempt is followed by another one, whatever its exit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ForcedRestart {
    /// The container is stopped gracefully and started from the new image.
    ImageChanged,
    /// All containers are killed, and the Pod starts over in the same sandbox.
    AllContainers,
}

impl Attempt {
    /// Returns the exit code, once the attempt has exited.
    pub fn exit_code(&self) -> Option<i32> {
        match &self.state {
            AttemptState::Exited(exit) => Some(exit.exit_code),
            _ => None,
        }
    }

    /// Returns whether the attempt was told to stop, along with its Pod, before it exited.
    pub fn was_stopped(&self) -> bool {
        self.was_stopped_by_agent() || self.was_stopped_from_outside()
    }

    /// Returns whether its runner got a stop signal that did not come from the agent.
    pub fn was_stopped_from_outside(&self) -> bool {
        let AttemptState::Exited(exit) = &self.state else { return false };
        ExitCause::decode(&exit.termination_message).0 == ExitCause::Stopped
            && !self.was_stopped_by_agent()
    }

    fn was_stopped_by_agent(&self) -> bool {
        let (AttemptState::Exited(exit), Some(stop)) = (&self.state, &self.termination) else {
            return false;
        };
        stop.own_grace_seconds.is_none() && exit.finished_at >= stop.began_at
    }

    /// Creates an attempt whose start is in progress.
    pub fn starting(id: String) -> Self {
        Attempt {
            id,
            image: String::new(),
            image_id: String::new(),
            state: AttemptState::Starting,
            forced_restart: None,
            post_start: HookState::Due,
            probes: BTreeMap::new(),
            termination: None,
            sandbox_created_at: None,
            interrupted: false,
        }
    }

    /// Returns `true` if the attempt is starting or running.
    pub fn is_live(&self) -> bool {
        !matches!(self.state, AttemptState::Exited(_))
    }

    /// Returns the start time if the process is running.
    pub fn running_since(&self) -> Option<Timestamp> {
        if let AttemptState::Running { started_at } = self.state { Some(started_at) } else { None }
    }

    /// Returns `true` if the `postStart` hook has finished or there is none.
    pub fn has_passed_post_start(&self, spec: &ContainerSpec) -> bool {
        spec::post_start(spec).is_none() || self.post_start.is_finished()
    }

    /// Computes `status.started`: the process is running, and its `postStart` hook and startup
    /// probe succeeded.
    pub fn is_started(&self, spec: &ContainerSpec) -> bool {
        self.running_since().is_some()
            && (spec::post_start(spec).is_none() || self.post_start == HookState::Done)
            && (spec.startup_probe.is_none()
                || probe::get_verdict(&self.probes, ProbeKind::Startup) == Some(true))
    }

    /// Computes `status.ready`: the attempt has started and its readiness probe, if any, is
    /// passing.
    pub fn is_ready(&self, spec: &ContainerSpec) -> bool {
        self.is_started(spec)
            && (spec.readiness_probe.is_none()
                || probe::get_verdict(&self.probes, ProbeKind::Readiness) == Some(true))
    }
}
