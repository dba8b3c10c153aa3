//! Claims and volumes: which volume a claim gets, what is made for it, and what becomes of a volume whose claim has gone (upstream's
//! PersistentVolume controller, and its protection of storage in use).
//!
//! In: every claim, volume, class and node, and the Pods by the claims that they use. Out: at most one next step for each claim and
//! each volume: what follows is decided when the step shows. Never: I/O; a step for data (`Erase`) that the shell may take without
//! asking the API server whether the claim is really gone, because caches of different kinds are not of one moment.

pub mod ephemeral;
mod steps;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, sync::Arc};

use k8s_openapi::api::{
    core::v1::{Node, ObjectReference, PersistentVolume, PersistentVolumeClaim},
    storage::v1::StorageClass,
};
pub use piecework_api::volume_binding::PROVISIONER;
use serde_json::Value;

use crate::ownership::ObjectRef;
pub use steps::reservation;

/// The class that is there from the start.
pub const DEFAULT_CLASS: &str = "local";
/// Keeps a claim while Pods use it.
pub const CLAIM_PROTECTION: &str = "kubernetes.io/pvc-protection";
/// Keeps a volume while a claim is bound to it.
pub const VOLUME_PROTECTION: &str = "kubernetes.io/pv-protection";
/// On a volume: what made it.
pub const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
/// On a volume or claim: the binding was this controller's choice, so it may undo it.
pub const BOUND_BY_CONTROLLER: &str = "pv.kubernetes.io/bound-by-controller";
const BIND_COMPLETED: &str = "pv.kubernetes.io/bind-completed";

/// Which Pods use a claim.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Usage {
    /// A Pod on a node names it: the claim must stay, even when that Pod has ended (upstream's rule).
    pub held: bool,
    /// A Pod that has not ended names it.
    pub wanted: bool,
    /// The node of such a Pod: what it mounts must stay.
    pub node: Option<String>,
    /// Names of such Pods for which no node was found.
    pub waiting: Vec<String>,
}

/// Everything that a decision may look at.
pub struct World<'a> {
    pub claims: &'a [Arc<PersistentVolumeClaim>],
    pub volumes: &'a [Arc<PersistentVolume>],
    pub classes: &'a [Arc<StorageClass>],
    pub nodes: &'a [Arc<Node>],
    /// The node where `PROVISIONER` makes directories now; None: it makes none.
    pub host: Option<&'a str>,
    /// By namespace and name of the claim; a claim without an entry is not used.
    pub usage: &'a BTreeMap<(String, String), Usage>,
}

/// One step.
#[derive(Debug, Clone, PartialEq)]
pub enum Step {
    /// Merge patch of a volume or a claim, as it was seen.
    PatchVolume {
        volume: ObjectRef,
        patch: Value,
    },
    PatchClaim {
        claim: ObjectRef,
        patch: Value,
    },
    /// If really no Pod uses the claim: this merge patch, which takes its protection away.
    Unprotect {
        claim: ObjectRef,
        patch: Value,
    },
    /// Merge patch of `/status`.
    VolumeStatus {
        volume: ObjectRef,
        status: Value,
    },
    ClaimStatus {
        claim: ObjectRef,
        status: Value,
    },
    /// Make a directory named after the volume and create the volume with its path.
    Provision {
        claim: ObjectRef,
        volume: Box<PersistentVolume>,
    },
    /// If the claim `of` is really gone: remove the directory, then the volume with its protection.
    Erase {
        volume: ObjectRef,
        path: String,
        of: ObjectReference,
    },
    /// If the claim `of` is really gone: this status.
    Release {
        volume: ObjectRef,
        status: Value,
        of: ObjectReference,
    },
    /// An Event about a claim; once for each text.
    Tell {
        claim: ObjectRef,
        warning: bool,
        reason: &'static str,
        message: String,
    },
}

/// What to do now.
pub fn reconcile(world: &World<'_>) -> Vec<Step> {
    let index = Index::of(world);
    let mut taken = std::collections::BTreeSet::new();
    let mut steps: Vec<Step> = Vec::new();
    // The oldest claim chooses first.
    let mut claims: Vec<&PersistentVolumeClaim> = world.claims.iter().map(AsRef::as_ref).collect();
    claims.sort_by_key(|claim| (claim.metadata.creation_timestamp.clone(), claim.metadata.namespace.clone(), claim.metadata.name.clone()));
    for claim in claims {
        steps.extend(steps::claim(claim, world, &index, &mut taken));
    }
    steps.extend(world.volumes.iter().filter_map(|volume| steps::volume(volume, world, &index)));
    steps
}

/// Objects by name.
struct Index<'a> {
    claims: BTreeMap<(&'a str, &'a str), &'a PersistentVolumeClaim>,
    volumes: BTreeMap<&'a str, &'a PersistentVolume>,
}

impl<'a> Index<'a> {
    fn of(world: &World<'a>) -> Self {
        let id = |claim: &'a PersistentVolumeClaim| {
            (claim.metadata.namespace.as_deref().unwrap_or_default(), claim.metadata.name.as_deref().unwrap_or_default())
        };
        Index {
            claims: world.claims.iter().map(|claim| (id(claim), &**claim)).collect(),
            volumes: world.volumes.iter().map(|volume| (volume.metadata.name.as_deref().unwrap_or_default(), &**volume)).collect(),
        }
    }
}
