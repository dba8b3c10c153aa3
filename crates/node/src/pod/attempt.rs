//! One run of one container: its state, its hooks, its probes, how far its termination is.
//!
//! In: written by `Observed::apply`. Out: read by `step` and `status`. Never: goes back (an exit stays an exit); decides anything.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Container as ContainerSpec;
use piecework_runtime::{ContainerState, Exit};
use serde::{Deserialize, Serialize};

use super::forced_restart::ForcedRestart;
use super::probe::{self, ProbeKind, ProbeRecord};
use super::spec;

/// One run of one container.
#[derive(Debug, Clone, PartialEq)]
pub struct Attempt {
    pub id: String,
    pub image: String,
    pub image_id: String,
    pub state: AttemptState,
    pub forced_restart: Option<ForcedRestart>,
    /// Means nothing for a container without that hook.
    pub post_start: Hook,
    pub probes: BTreeMap<ProbeKind, ProbeRecord>,
    /// Its end was asked for.
    pub termination: Option<Termination>,
    /// Creation time of the sandbox it ran in, set by `Observation::Checkpoint`. `None` means the
    /// current sandbox.
    pub sandbox_created_at: Option<Timestamp>,
    /// A host shutdown began while it was running.
    pub interrupted: bool,
}

#[derive(Debug, Clone, PartialEq)]
pub enum AttemptState {
    /// `start_container` was called and has not answered.
    Starting,
    Running {
        started_at: Timestamp,
    },
    Exited(Exit),
}

/// A lifecycle hook of one run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Hook {
    #[default]
    Due,
    Running,
    Done,
    Failed,
}

impl Hook {
    pub fn is_over(self) -> bool {
        matches!(self, Hook::Done | Hook::Failed)
    }
}

/// How far the polite end of a run is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Termination {
    pub began_at: Timestamp,
    /// Seconds; set when this container alone is ended, because a probe or its post-start hook failed.
    pub own_grace_seconds: Option<i64>,
    pub pre_stop: Hook,
    /// SIGTERM (or the container's or image's stop signal) was sent.
    pub signalled_at: Option<Timestamp>,
    /// SIGKILL was sent.
    pub killed_at: Option<Timestamp>,
}

impl Termination {
    pub fn new(began_at: Timestamp, own_grace_seconds: Option<i64>) -> Self {
        Termination { began_at, own_grace_seconds, pre_stop: Hook::Due, signalled_at: None, killed_at: None }
    }
}

impl AttemptState {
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

impl Attempt {
    pub fn starting(id: String) -> Self {
        Attempt {
            id,
            image: String::new(),
            image_id: String::new(),
            state: AttemptState::Starting,
            forced_restart: None,
            post_start: Hook::Due,
            probes: BTreeMap::new(),
            termination: None,
            sandbox_created_at: None,
            interrupted: false,
        }
    }

    pub fn is_live(&self) -> bool {
        !matches!(self.state, AttemptState::Exited(_))
    }

    /// Its process runs: since when.
    pub fn running_since(&self) -> Option<Timestamp> {
        if let AttemptState::Running { started_at } = self.state { Some(started_at) } else { None }
    }

    /// The post-start hook is over, or there is none.
    pub fn has_passed_post_start(&self, spec: &ContainerSpec) -> bool {
        spec::post_start(spec).is_none() || self.post_start.is_over()
    }

    /// It runs, its post-start hook was done and its startup probe succeeded (`status.started`).
    pub fn is_started(&self, spec: &ContainerSpec) -> bool {
        self.running_since().is_some()
            && (spec::post_start(spec).is_none() || self.post_start == Hook::Done)
            && (spec.startup_probe.is_none() || probe::verdict(&self.probes, ProbeKind::Startup) == Some(true))
    }

    /// It is started and its readiness probe, if it has one, succeeds (`status.ready`).
    pub fn is_ready(&self, spec: &ContainerSpec) -> bool {
        self.is_started(spec) && (spec.readiness_probe.is_none() || probe::verdict(&self.probes, ProbeKind::Readiness) == Some(true))
    }
}
