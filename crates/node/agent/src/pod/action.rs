//! The actions that the Pod state machine asks its worker to perform.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::PodStatus;

use super::probe::ProbeKind;

/// An action for the worker, which marks it as in flight in `ObservedPod` before executing it.
#[derive(Debug, Clone, PartialEq)]
pub enum PodAction {
    /// Create the namespaces, network and parent cgroup, or verify a sandbox found on disk.
    CreateSandbox,
    /// Make the container's image available according to its pull policy.
    PullImage {
        container: String,
    },
    StartContainer {
        container: String,
        attempt: u32,
    },
    /// Mark every container for a restart, beginning with the init containers.
    RestartAll,
    RunPostStart {
        container: String,
        attempt: u32,
        id: String,
    },
    Probe {
        container: String,
        attempt: u32,
        id: String,
        kind: ProbeKind,
    },
    /// Record that the Pod has begun stopping.
    BeginStop,
    /// Record the end of the Pod's grace period.
    EndGraceAt(Timestamp),
    /// Record that the container has begun terminating.
    BeginTermination {
        container: String,
        attempt: u32,
        own_grace_seconds: Option<i64>,
        reason: TerminationReason,
    },
    RunPreStop {
        container: String,
        attempt: u32,
        id: String,
    },
    /// Send the stop signal (SIGTERM unless the container or image overrides it).
    Terminate {
        container: String,
        attempt: u32,
        id: String,
    },
    /// Send SIGKILL.
    Kill {
        container: String,
        attempt: u32,
        id: String,
    },
    /// Remove the volumes before the sandbox.
    RemoveVolumes,
    /// Remove the remaining containers, network, cgroups and volumes. Logs are kept.
    RemoveSandbox,
    /// Remove the logs and volumes of a Pod that no longer exists.
    Discard,
    /// Write this status.
    UpdateStatus(Box<PodStatus>),
    /// DELETE with grace 0 and the uid as precondition.
    FinalDelete,
    /// Call `step` again at this time, even if nothing else happens.
    WakeAt(Timestamp),
}

/// The reason that a container is terminated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TerminationReason {
    PodStopping,
    PostStartFailed,
    StartupFailed,
    LivenessFailed,
    ImageChanged,
}
