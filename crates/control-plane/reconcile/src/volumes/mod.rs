//! Binds, provisions, reclaims and protects PersistentVolumes and their claims, like upstream's
//! PersistentVolume and protection controllers.
//!
//! Each reconciliation yields at most one step per object, and the next follows once that is
//! observed. Caches of different kinds are not mutually consistent, so the controller must confirm
//! destructive steps with a live read.

pub mod ephemeral;
mod expansion;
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
pub use steps::build_reservation_patch;

use crate::ownership::ObjectRef;

/// The name of the built-in StorageClass.
pub const DEFAULT_CLASS: &str = "local";
/// Keeps a claim while Pods use it.
pub const CLAIM_PROTECTION: &str = "kubernetes.io/pvc-protection";
/// Keeps a volume while a claim is bound to it.
pub const VOLUME_PROTECTION: &str = "kubernetes.io/pv-protection";
/// The annotation that names a volume's provisioner.
pub const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
/// The annotation for a binding that this controller chose and may therefore undo.
pub const BOUND_BY_CONTROLLER: &str = "pv.kubernetes.io/bound-by-controller";
const BIND_COMPLETED: &str = "pv.kubernetes.io/bind-completed";

/// Builds the built-in default StorageClass.
pub fn build_default_class() -> StorageClass {
    let mut class = StorageClass {
        provisioner: PROVISIONER.into(),
        allow_volume_expansion: Some(true),
        reclaim_policy: Some("Delete".into()),
        volume_binding_mode: Some("WaitForFirstConsumer".into()),
        ..StorageClass::default()
    };
    class.metadata.name = Some(DEFAULT_CLASS.into());
    class.metadata.annotations =
        Some([("storageclass.kubernetes.io/is-default-class".into(), "true".into())].into());
    class
}

/// How Pods use a claim.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClaimUsage {
    /// A scheduled Pod references it. This blocks deletion even after the Pod terminates, as
    /// upstream does.
    pub has_scheduled_pod: bool,
    /// A non-terminated Pod references it.
    pub has_active_pod: bool,
    /// The node of such a Pod.
    pub node: Option<String>,
    /// Names of such Pods that could not be scheduled.
    pub unschedulable_pods: Vec<String>,
}

/// The cached objects that reconciliation reads.
pub struct StorageSnapshot<'a> {
    pub claims: &'a [Arc<PersistentVolumeClaim>],
    pub volumes: &'a [Arc<PersistentVolume>],
    pub classes: &'a [Arc<StorageClass>],
    pub nodes: &'a [Arc<Node>],
    /// The node on which `PROVISIONER` currently creates directories, if any.
    pub host: Option<&'a str>,
    /// By namespace and name of the claim; a claim without an entry is not used.
    pub usage: &'a BTreeMap<(String, String), ClaimUsage>,
}

/// An action on a claim or volume.
#[derive(Debug, Clone, PartialEq)]
pub enum VolumeStep {
    /// Applies a merge patch, conditional on the observed version.
    PatchVolume { volume: ObjectRef, patch: Value },
    /// Like `PatchVolume`, for a claim.
    PatchClaim { claim: ObjectRef, patch: Value },
    /// Removes the protection finalizer after confirming that no Pod uses the claim.
    Unprotect { claim: ObjectRef, patch: Value },
    /// Applies a merge patch to the volume's `/status`.
    VolumeStatus { volume: ObjectRef, status: Value },
    /// Applies a merge patch to the claim's `/status`.
    ClaimStatus { claim: ObjectRef, status: Value },
    /// Creates a directory named after the volume, then the volume with that path.
    Provision { claim: ObjectRef, volume: Box<PersistentVolume> },
    /// Deletes the directory, the volume and its finalizer, after confirming that `claim_ref` is
    /// gone.
    Erase { volume: ObjectRef, path: String, claim_ref: ObjectReference },
    /// Writes this status after confirming that `claim_ref` is gone.
    Release { volume: ObjectRef, status: Value, claim_ref: ObjectReference },
    /// Emits an Event on a claim, once per message.
    EmitEvent { claim: ObjectRef, warning: bool, reason: &'static str, message: String },
}

/// Returns the next step for each claim and volume that needs one.
pub fn reconcile(snapshot: &StorageSnapshot<'_>) -> Vec<VolumeStep> {
    let index = StorageIndex::new(snapshot);
    let mut reserved = std::collections::BTreeSet::new();
    let mut steps: Vec<VolumeStep> = Vec::new();
    // The oldest claim chooses first.
    let mut claims: Vec<&PersistentVolumeClaim> =
        snapshot.claims.iter().map(AsRef::as_ref).collect();
    claims.sort_by_key(|claim| {
        (
            claim.metadata.creation_timestamp.clone(),
            claim.metadata.namespace.clone(),
            claim.metadata.name.clone(),
        )
    });
    for claim in claims {
        steps.extend(steps::reconcile_claim(claim, snapshot, &index, &mut reserved));
    }
    steps.extend(
        snapshot
            .volumes
            .iter()
            .filter_map(|volume| steps::reconcile_volume(volume, snapshot, &index)),
    );
    steps
}

/// Objects by name.
struct StorageIndex<'a> {
    claims: BTreeMap<(&'a str, &'a str), &'a PersistentVolumeClaim>,
    volumes: BTreeMap<&'a str, &'a PersistentVolume>,
}

impl<'a> StorageIndex<'a> {
    fn new(snapshot: &StorageSnapshot<'a>) -> Self {
        let id = |claim: &'a PersistentVolumeClaim| {
            (
                claim.metadata.namespace.as_deref().unwrap_or_default(),
                claim.metadata.name.as_deref().unwrap_or_default(),
            )
        };
        StorageIndex {
            claims: snapshot.claims.iter().map(|claim| (id(claim), &**claim)).collect(),
            volumes: snapshot
                .volumes
                .iter()
                .map(|volume| (volume.metadata.name.as_deref().unwrap_or_default(), &**volume))
                .collect(),
        }
    }
}
