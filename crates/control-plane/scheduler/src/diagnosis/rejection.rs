//! The reasons for rejecting a node, in kube-scheduler's wording.

use std::{collections::BTreeMap, fmt};

use piecework_batch_api::attempts::FAILED_DEVICES_REASON;

const INSUFFICIENT: &str = "Insufficient ";

/// Why a Pod cannot use a node.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rejection {
    /// Too little of the named resource is free.
    Insufficient(String),
    MissingSpec,
    Cordoned,
    NodeName,
    Taint,
    NodeAffinity,
    PortConflict,
    TooManyPods,
    /// Another Pod uses a ReadWriteOncePod claim.
    ClaimInUse,
    NoMatchingVolume,
    VolumeAffinity,
    /// The node's topology domain has too many matching Pods.
    MaxSkew,
    MissingTopologyLabel,
    PodAffinity,
    /// The Pod's anti-affinity selects an existing Pod.
    AntiAffinity,
    /// An existing Pod's anti-affinity selects the Pod.
    ExistingAntiAffinity,
    /// The Pod would fit, but the capacity is reserved for another one.
    Reserved,
    /// The last retry of an item waits for a device on which it has not failed.
    FailedDevices,
    PreemptionUnhelpful,
    NoVictims,
}

impl Rejection {
    /// The variants without data. The parser recognizes only those listed here.
    pub(super) const FIXED: [Self; 19] = [
        Self::MissingSpec,
        Self::Cordoned,
        Self::NodeName,
        Self::Taint,
        Self::NodeAffinity,
        Self::PortConflict,
        Self::TooManyPods,
        Self::ClaimInUse,
        Self::NoMatchingVolume,
        Self::VolumeAffinity,
        Self::MaxSkew,
        Self::MissingTopologyLabel,
        Self::PodAffinity,
        Self::AntiAffinity,
        Self::ExistingAntiAffinity,
        Self::Reserved,
        Self::FailedDevices,
        Self::PreemptionUnhelpful,
        Self::NoVictims,
    ];

    /// Returns whether particular Pods are in the way, whatever they request.
    pub(crate) fn is_pod_conflict(&self) -> bool {
        matches!(
            self,
            Self::ClaimInUse | Self::MaxSkew | Self::AntiAffinity | Self::ExistingAntiAffinity
        )
    }

    fn parse(text: &str) -> Option<Self> {
        match text.strip_prefix(INSUFFICIENT) {
            Some(name) => (!name.contains(' ')).then(|| Self::Insufficient(name.into())),
            None => Self::FIXED.into_iter().find(|reason| reason.to_string() == text),
        }
    }
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Insufficient(resource) => return write!(f, "{INSUFFICIENT}{resource}"),
            Self::MissingSpec => "pod without a spec",
            Self::Cordoned => "node(s) were unschedulable",
            Self::NodeName => "node(s) didn't match the requested node name",
            Self::Taint => "node(s) had untolerated taint(s)",
            Self::NodeAffinity => "node(s) didn't match Pod's node affinity/selector",
            Self::PortConflict => "node(s) didn't have free ports for the requested pod ports",
            Self::TooManyPods => "Too many pods",
            Self::ClaimInUse => {
                "node has pod using PersistentVolumeClaim with the same name and ReadWriteOncePod \
                 access mode"
            }
            Self::NoMatchingVolume => "node(s) didn't find available persistent volumes to bind",
            Self::VolumeAffinity => "node(s) didn't match PersistentVolume's node affinity",
            Self::MaxSkew => "node(s) didn't match pod topology spread constraints",
            Self::MissingTopologyLabel => {
                "node(s) didn't match pod topology spread constraints (missing required label)"
            }
            Self::PodAffinity => "node(s) didn't match pod affinity rules",
            Self::AntiAffinity => "node(s) didn't match pod anti-affinity rules",
            Self::ExistingAntiAffinity => {
                "node(s) didn't satisfy existing pods anti-affinity rules"
            }
            Self::Reserved => "node(s) were reserved for a pod ahead in the queue",
            Self::FailedDevices => FAILED_DEVICES_REASON,
            Self::PreemptionUnhelpful => "Preemption is not helpful for scheduling",
            Self::NoVictims => "No preemption victims found for incoming pod",
        })
    }
}

/// The number of rejected nodes per reason, written as `1 Too many pods, 2 Insufficient cpu`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RejectionCounts(BTreeMap<Rejection, usize>);

impl RejectionCounts {
    /// Counts one more node for `reason`.
    pub fn add(&mut self, reason: Rejection) {
        *self.0.entry(reason).or_default() += 1;
    }

    pub(super) fn contains(&self, reason: &Rejection) -> bool {
        self.0.contains_key(reason)
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        let entries = text.split(", ").map(|entry| {
            let (count, reason) = entry.split_once(' ')?;
            Some((Rejection::parse(reason)?, count.parse().ok()?))
        });
        entries.collect::<Option<_>>().map(Self)
    }
}

impl fmt::Display for RejectionCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut entries =
            Vec::from_iter(self.0.iter().map(|(reason, count)| format!("{count} {reason}")));
        // Upstream sorts the entries as strings, including the leading count.
        entries.sort();
        f.write_str(&entries.join(", "))
    }
}
