//! What the agent knows of one Pod on this machine: sandbox, images, attempts of containers.
//!
//! In: observations, one at a time, in any order. Out: the state that `step` and `status` read.
//! Never: goes back (an exit stays an exit, a later attempt never disappears); decides anything.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use jiff::{SignedDuration, Timestamp};

use super::attempt::{Attempt, AttemptState, Hook, Termination};
use super::forced_restart::ForcedRestart;
use super::probe::{Answer, ProbeKind, Thresholds};
use crate::limits::ATTEMPTS_REMEMBERED;

/// Everything known about one Pod on this node.
#[derive(Debug, Clone, PartialEq)]
pub struct Observed {
    /// When this agent first saw the Pod; becomes `status.startTime` when the Pod has none.
    pub accepted_at: Timestamp,
    pub sandbox: Sandbox,
    /// Distinguishes a recreated sandbox from its predecessor. Only compared for equality, because
    /// the clock may go backwards across a reboot.
    pub sandbox_created_at: Option<Timestamp>,
    /// Set while the host shuts down: the upper bound on the Pod's grace period.
    pub shutdown_grace: Option<SignedDuration>,
    /// By container name, init containers too.
    pub containers: BTreeMap<String, Container>,
    /// The object was deleted with grace 0 by this agent (finalizers may keep it).
    pub final_delete_done: bool,
    /// The Pod cannot run on this node at all: why.
    pub refused: Option<Refused>,
    /// The node asks it to leave: why.
    pub evicted: Option<Evicted>,
    pub volumes: Volumes,
    /// Since when the Pod as a whole is being stopped.
    pub stopping_since: Option<Timestamp>,
    /// When its grace period is over. A later wish to stop it can only bring this closer.
    pub grace_ends_at: Option<Timestamp>,
    /// Its deadline came before it had ended, whatever the clock says later.
    pub cut_short: bool,
    /// Files and logs were removed.
    pub discarded: bool,
    /// The node's address, which is that of Pods in its network.
    pub host_ip: IpAddr,
}

/// Why the node does not take a Pod (spec/jobs.md 9.5).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refused {
    /// `UnexpectedAdmissionError`, `OutOfcpu`, ….
    pub reason: String,
    pub message: String,
}

/// Why the Pod has to leave its node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Evicted {
    pub message: String,
    /// The node is short of something, which is a disruption. Otherwise the Pod is over a limit of its own, and has failed by that.
    pub by_pressure: bool,
}

/// As a rule they go with the sandbox, after the last status. That may never be written while they fill the store's disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Volumes {
    Kept,
    /// The node needs their room.
    Unwanted,
    Removing,
    /// As far as that was possible.
    Removed,
}

/// The Pod's namespaces, network and parent cgroup.
#[derive(Debug, Clone, PartialEq)]
pub enum Sandbox {
    Absent,
    Creating {
        failures: u32,
    },
    /// `current`: made or confirmed by this agent process. One that was found on disk is confirmed before anything starts in it.
    Ready {
        ip: Option<String>,
        current: bool,
    },
    Failed {
        failures: u32,
        message: String,
        at: Timestamp,
    },
    Removing {
        failures: u32,
    },
    RemoveFailed {
        failures: u32,
        at: Timestamp,
    },
    Removed,
}

/// One container of the Pod, all its attempts.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Container {
    pub image: Image,
    /// By attempt number, from 0; the newest `ATTEMPTS_REMEMBERED`.
    pub attempts: BTreeMap<u32, Attempt>,
    /// Why the next attempt could not be made; nothing was run.
    pub refusal: Option<Refusal>,
}

/// The image of the next attempt.
#[derive(Debug, Clone, Default, PartialEq)]
pub enum Image {
    #[default]
    Unknown,
    /// `stale`: the Pod names another image since this pull began.
    Pulling {
        failures: u32,
        stale: bool,
    },
    Ready,
    Failed {
        failures: u32,
        reason: ImageFailure,
        message: String,
        at: Timestamp,
    },
}

/// Why an image is not there (waiting reasons of spec/jobs.md 9.2).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ImageFailure {
    Pull,
    NeverPull,
    InvalidName,
}

/// The reason of a container whose volume could not be made. Its status does not show it: the Pod waits for the volume.
pub const FAILED_MOUNT: &str = "FailedMount";
/// Reason of a start that was refused because the sandbox has died: it is made anew. Not shown in the status either.
pub const SANDBOX_CHANGED: &str = "SandboxChanged";
/// Reason of a start that was not wanted any more. Nothing was wrong: the status goes on saying what it said.
pub const WITHDRAWN: &str = "Withdrawn";

/// A container that could not be made: `CreateContainerConfigError`, `CreateContainerError` or `FailedMount`.
#[derive(Debug, Clone, PartialEq)]
pub struct Refusal {
    pub failures: u32,
    pub reason: &'static str,
    pub message: String,
    pub at: Timestamp,
}

/// One thing that happened.
#[derive(Debug, Clone, PartialEq)]
pub enum Observation {
    SandboxCreating,
    /// The sandbox may be about to be replaced. Ties the attempts so far to it, which also puts
    /// their exits into the Pod's `Record`.
    Checkpoint,
    /// The host is shutting down, and containers have at most `grace` to exit.
    HostShutdown {
        grace: SignedDuration,
    },
    SandboxReady {
        ip: Option<String>,
        created_at: Timestamp,
    },
    SandboxFailed {
        message: String,
        at: Timestamp,
    },
    SandboxRemoving,
    SandboxRemoved,
    SandboxRemoveFailed {
        at: Timestamp,
    },
    ImagePulling {
        container: String,
    },
    ImageReady {
        container: String,
    },
    /// The Pod names another one now.
    ImageChanged {
        container: String,
    },
    /// The newest attempt is to be followed by another one.
    RestartForced {
        container: String,
        cause: ForcedRestart,
    },
    ImageFailed {
        container: String,
        reason: ImageFailure,
        message: String,
        at: Timestamp,
    },
    Starting {
        container: String,
        attempt: u32,
        id: String,
    },
    /// A volume of the Pod cannot be made yet, so its image was not pulled.
    VolumeMissing {
        container: String,
        message: String,
        at: Timestamp,
    },
    /// The attempt could not be made and left no trace: the same number is free again.
    StartRefused {
        container: String,
        attempt: u32,
        reason: &'static str,
        message: String,
        at: Timestamp,
    },
    State {
        container: String,
        attempt: u32,
        id: String,
        image: String,
        image_id: String,
        state: AttemptState,
    },
    PostStart {
        container: String,
        attempt: u32,
        hook: Hook,
    },
    ProbeBegan {
        container: String,
        attempt: u32,
        kind: ProbeKind,
        at: Timestamp,
    },
    Probed {
        container: String,
        attempt: u32,
        kind: ProbeKind,
        answer: Answer,
        thresholds: Thresholds,
        at: Timestamp,
    },
    /// The node asks the Pod to leave.
    Evicted(Evicted),
    Volumes(Volumes),
    /// The Pod as a whole is being stopped.
    StopBegan {
        at: Timestamp,
    },
    /// Its deadline has come before its end.
    CutShort,
    GraceEnds {
        at: Timestamp,
    },
    TerminationBegan {
        container: String,
        attempt: u32,
        own_grace_seconds: Option<i64>,
        at: Timestamp,
    },
    PreStop {
        container: String,
        attempt: u32,
        hook: Hook,
    },
    TerminateSent {
        container: String,
        attempt: u32,
        at: Timestamp,
    },
    KillSent {
        container: String,
        attempt: u32,
        at: Timestamp,
    },
    FinalDeleteDone,
    Discarded,
}

impl Observed {
    /// A Pod of which nothing exists on this machine yet.
    pub fn new(accepted_at: Timestamp) -> Self {
        Observed {
            accepted_at,
            sandbox: Sandbox::Absent,
            sandbox_created_at: None,
            shutdown_grace: None,
            containers: BTreeMap::new(),
            final_delete_done: false,
            refused: None,
            evicted: None,
            volumes: Volumes::Kept,
            stopping_since: None,
            grace_ends_at: None,
            cut_short: false,
            discarded: false,
            host_ip: Ipv4Addr::LOCALHOST.into(),
        }
    }

    /// Takes in one observation. Late ones never undo newer ones.
    pub fn apply(&mut self, observation: Observation) {
        match observation {
            Observation::SandboxCreating => self.sandbox = Sandbox::Creating { failures: self.sandbox.failures() },
            Observation::Checkpoint => self.checkpoint(),
            Observation::HostShutdown { grace } => self.begin_shutdown(grace),
            Observation::SandboxReady { ip, created_at } => {
                self.sandbox_created_at = Some(created_at);
                if !matches!(self.sandbox, Sandbox::Removing { .. } | Sandbox::RemoveFailed { .. } | Sandbox::Removed) {
                    self.sandbox = Sandbox::Ready { ip, current: true };
                }
            }
            Observation::SandboxFailed { message, at } => {
                if let Sandbox::Creating { failures } = self.sandbox {
                    self.sandbox = Sandbox::Failed { failures: failures + 1, message, at };
                }
            }
            Observation::SandboxRemoving => self.sandbox = Sandbox::Removing { failures: self.sandbox.removal_failures() },
            Observation::SandboxRemoved => self.sandbox = Sandbox::Removed,
            Observation::SandboxRemoveFailed { at } => {
                if let Sandbox::Removing { failures } = self.sandbox {
                    self.sandbox = Sandbox::RemoveFailed { failures: failures + 1, at };
                }
            }
            Observation::ImagePulling { container } => {
                let image = &mut self.container(container).image;
                *image = Image::Pulling { failures: image.failures(), stale: false };
            }
            Observation::ImageReady { container } => self.container(container).image.answer(Image::Ready),
            Observation::ImageChanged { container } => {
                if let Some(container) = self.containers.get_mut(&container) {
                    // What was wrong was wrong with the last one.
                    container.refusal = None;
                    container.image = match container.image {
                        Image::Pulling { .. } => Image::Pulling { failures: 0, stale: true },
                        _ => Image::Unknown,
                    };
                }
            }
            Observation::RestartForced { container, cause } => {
                // Not only the newest: a start in flight is forgotten if it fails.
                let attempts = self.containers.get_mut(&container).into_iter().flat_map(|known| known.attempts.values_mut());
                for attempt in attempts.filter(|attempt| attempt.is_live() || cause == ForcedRestart::AllContainers) {
                    attempt.forced_restart = attempt.forced_restart.max(Some(cause));
                }
            }
            Observation::ImageFailed { container, reason, message, at } => {
                let image = &mut self.container(container).image;
                image.answer(Image::Failed { failures: image.failures() + 1, reason, message, at });
            }
            Observation::Starting { container, attempt, id } => {
                let container = self.container(container);
                container.attempts.entry(attempt).or_insert_with(|| Attempt::starting(id));
                // The next attempt looks at its image again: the pull policy may be Always, and the image may have been removed.
                container.image = Image::Unknown;
                container.forget_old();
            }
            Observation::VolumeMissing { container, message, at } => {
                let container = self.container(container);
                container.image = Image::Unknown;
                container.refuse(FAILED_MOUNT, message, at);
            }
            Observation::StartRefused { container, attempt, reason, message, at } => {
                if let (SANDBOX_CHANGED, Sandbox::Ready { current, .. }) = (reason, &mut self.sandbox) {
                    *current = false;
                }
                let container = self.container(container);
                if container.attempts.get(&attempt).is_some_and(|known| known.state == AttemptState::Starting) {
                    container.attempts.remove(&attempt);
                    container.refuse(reason, message, at);
                }
            }
            Observation::State { container, attempt, id, image, image_id, state } => {
                self.container(container).take_state(attempt, id, image, image_id, state);
            }
            Observation::PostStart { container, attempt, hook } => {
                if let Some(known) = self.attempt(container, attempt) {
                    known.post_start = known.post_start.max(hook);
                }
            }
            Observation::ProbeBegan { container, attempt, kind, at } => {
                if let Some(known) = self.attempt(container, attempt) {
                    known.probes.entry(kind).or_default().begin(at);
                }
            }
            Observation::Probed { container, attempt, kind, answer, thresholds, at } => {
                if let Some(known) = self.attempt(container, attempt) {
                    known.probes.entry(kind).or_default().take(answer, thresholds, at);
                }
            }
            Observation::Evicted(evicted) => {
                self.evicted.get_or_insert(evicted);
            }
            Observation::Volumes(volumes) => self.volumes = self.volumes.max(volumes),
            Observation::StopBegan { at } => {
                self.stopping_since.get_or_insert(at);
            }
            Observation::CutShort => self.cut_short = true,
            Observation::GraceEnds { at } => self.grace_ends_at = Some(at),
            Observation::TerminationBegan { container, attempt, own_grace_seconds, at } => {
                if let Some(known) = self.attempt(container, attempt) {
                    known.termination.get_or_insert_with(|| Termination::new(at, own_grace_seconds));
                }
            }
            Observation::PreStop { container, attempt, hook } => {
                if let Some(termination) = self.termination(container, attempt) {
                    termination.pre_stop = termination.pre_stop.max(hook);
                }
            }
            Observation::TerminateSent { container, attempt, at } => {
                if let Some(termination) = self.termination(container, attempt) {
                    termination.signalled_at.get_or_insert(at);
                }
            }
            Observation::KillSent { container, attempt, at } => {
                if let Some(termination) = self.termination(container, attempt) {
                    termination.killed_at.get_or_insert(at);
                }
            }
            Observation::FinalDeleteDone => self.final_delete_done = true,
            Observation::Discarded => self.discarded = true,
        }
    }

    fn checkpoint(&mut self) {
        // Attempts known only from the API ran in a sandbox that no longer exists.
        let created_at = self.sandbox_created_at.unwrap_or(Timestamp::UNIX_EPOCH);
        for attempt in self.attempts_mut() {
            attempt.sandbox_created_at.get_or_insert(created_at);
        }
    }

    fn begin_shutdown(&mut self, grace: SignedDuration) {
        self.shutdown_grace = Some(grace);
        self.checkpoint();
        for attempt in self.attempts_mut().filter(|attempt| attempt.is_live()) {
            // A container that a failed probe or hook is already terminating has failed on its own.
            attempt.interrupted = attempt.termination.as_ref().is_none_or(|termination| termination.own_grace_seconds.is_none());
        }
    }

    fn attempts_mut(&mut self) -> impl Iterator<Item = &mut Attempt> {
        self.containers.values_mut().flat_map(|container| container.attempts.values_mut())
    }

    /// Whether the attempt ran in a sandbox that has since been replaced.
    pub fn predates_sandbox(&self, attempt: &Attempt) -> bool {
        attempt.sandbox_created_at.zip(self.sandbox_created_at).is_some_and(|(own, current)| own != current)
    }

    fn container(&mut self, name: String) -> &mut Container {
        self.containers.entry(name).or_default()
    }

    fn attempt(&mut self, container: String, attempt: u32) -> Option<&mut Attempt> {
        self.container(container).attempts.get_mut(&attempt)
    }

    fn termination(&mut self, container: String, attempt: u32) -> Option<&mut Termination> {
        self.attempt(container, attempt)?.termination.as_mut()
    }

    /// Attempts that have not ended: being started, or running.
    pub fn live(&self) -> impl Iterator<Item = (&str, u32, &Attempt)> {
        self.containers.iter().flat_map(|(name, container)| {
            container
                .attempts
                .iter()
                .filter(|(_, attempt)| attempt.is_live())
                .map(move |(number, attempt)| (name.as_str(), *number, attempt))
        })
    }
}

impl Sandbox {
    fn failures(&self) -> u32 {
        match self {
            Sandbox::Creating { failures } | Sandbox::Failed { failures, .. } => *failures,
            _ => 0,
        }
    }

    fn removal_failures(&self) -> u32 {
        match self {
            Sandbox::Removing { failures } | Sandbox::RemoveFailed { failures, .. } => *failures,
            _ => 0,
        }
    }
}

impl Image {
    fn failures(&self) -> u32 {
        match self {
            Image::Pulling { failures, .. } | Image::Failed { failures, .. } => *failures,
            _ => 0,
        }
    }

    /// Takes in how a pull ended. That of another image says nothing of the one that is wanted now.
    fn answer(&mut self, answer: Image) {
        *self = if matches!(*self, Image::Pulling { stale: true, .. }) { Image::Unknown } else { answer };
    }
}

impl Container {
    /// The newest attempt, if its process runs.
    pub fn running(&self) -> Option<(u32, &Attempt)> {
        self.attempts.last_key_value().filter(|(_, attempt)| attempt.running_since().is_some()).map(|(number, attempt)| (*number, attempt))
    }

    /// The newest attempt that was really made; one whose start has not answered does not count yet.
    pub fn newest(&self) -> Option<(u32, &Attempt)> {
        self.attempts.iter().rev().find(|(_, attempt)| attempt.state != AttemptState::Starting).map(|(number, attempt)| (*number, attempt))
    }

    /// The attempt before `number`.
    pub fn before(&self, number: u32) -> Option<&Attempt> {
        self.attempts.range(..number).next_back().map(|(_, attempt)| attempt)
    }

    fn refuse(&mut self, reason: &'static str, message: String, at: Timestamp) {
        let failures = self.refusal.as_ref().map_or(0, |refusal| refusal.failures) + 1;
        self.refusal = Some(Refusal { failures, reason, message, at });
    }

    fn take_state(&mut self, number: u32, id: String, image: String, image_id: String, state: AttemptState) {
        let known = self.attempts.entry(number).or_insert_with(|| Attempt::starting(id.clone()));
        if state.rank() > known.state.rank() {
            known.state = state;
        }
        known.id = id;
        if !image.is_empty() {
            known.image = image;
            known.image_id = image_id;
        }
        self.refusal = None;
        self.forget_old();
    }

    fn forget_old(&mut self) {
        while self.attempts.len() > ATTEMPTS_REMEMBERED {
            self.attempts.pop_first();
        }
    }
}
