//! Computes the next step for a single claim or volume, or none if it is up to date.

use std::collections::BTreeSet;

use k8s_openapi::{
    api::{
        core::v1::{
            HostPathVolumeSource, ObjectReference, PersistentVolume, PersistentVolumeClaim,
            PersistentVolumeSpec,
        },
        storage::v1::StorageClass,
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use piecework_api::{
    admission::storage_class,
    volume_binding::{
        self, NO_PROVISIONER, SELECTED_NODE, is_accessible_from, is_reserved_for, selected_node,
        waits_for_consumer,
    },
};
use serde_json::{Value, json};

use super::{
    BIND_COMPLETED, BOUND_BY_CONTROLLER, CLAIM_PROTECTION, ClaimUsage, PROVISIONED_BY, PROVISIONER,
    StorageIndex, StorageSnapshot, VOLUME_PROTECTION, VolumeStep, expansion,
};
use crate::ownership::{self, ObjectRef};

/// Returns the claim's next step. `reserved` holds the volumes chosen for earlier claims in this
/// reconciliation.
pub fn reconcile_claim<'a>(
    claim: &PersistentVolumeClaim,
    snapshot: &StorageSnapshot<'a>,
    index: &StorageIndex<'a>,
    reserved: &mut BTreeSet<String>,
) -> Option<VolumeStep> {
    let object = ObjectRef::from_meta(&claim.metadata);
    let usage = snapshot
        .usage
        .get(&(object.namespace.clone(), object.name.clone()))
        .cloned()
        .unwrap_or_default();
    if claim.metadata.deletion_timestamp.is_some() {
        let is_protected = ownership::has_finalizer(&claim.metadata, CLAIM_PROTECTION);
        let patch = build_finalizer_removal_patch(&claim.metadata, CLAIM_PROTECTION);
        return (is_protected && !usage.has_scheduled_pod)
            .then_some(VolumeStep::Unprotect { claim: object, patch });
    }
    match volume_binding::volume_name(claim) {
        Some(name) => reconcile_bound(claim, object, index.volumes.get(name).copied(), reserved),
        None => reconcile_unbound(claim, object, &usage, snapshot, reserved),
    }
}

/// Handles a claim with `spec.volumeName` set.
fn reconcile_bound(
    claim: &PersistentVolumeClaim,
    object: ObjectRef,
    volume: Option<&PersistentVolume>,
    reserved: &mut BTreeSet<String>,
) -> Option<VolumeStep> {
    let phase =
        claim.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or("Pending");
    let Some(volume) = volume else {
        let lost = phase == "Bound" || has_annotation(&claim.metadata, BIND_COMPLETED);
        let desired_phase = if lost { "Lost" } else { "Pending" };
        return (phase != desired_phase).then(|| VolumeStep::ClaimStatus {
            claim: object,
            status: json!({"phase": desired_phase}),
        });
    };
    let claim_ref = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
    if is_reserved_for(volume, claim) {
        if claim_ref.and_then(|claim_ref| claim_ref.uid.as_deref()).unwrap_or_default().is_empty() {
            return Some(reserve(claim, volume, false));
        }
        if !has_annotation(&claim.metadata, BIND_COMPLETED) {
            let patch = json!({
                "metadata": {
                    "resourceVersion": object.resource_version,
                    "annotations": {BIND_COMPLETED: "yes"},
                },
            });
            return Some(VolumeStep::PatchClaim { claim: object, patch });
        }
        let spec = volume.spec.as_ref();
        let status = json!({
            "phase": "Bound",
            "accessModes": spec.and_then(|spec| spec.access_modes.clone()),
            "capacity": spec.and_then(|spec| spec.capacity.clone()),
        });
        let current = serde_json::to_value(&claim.status).unwrap_or(Value::Null);
        let is_current = ["phase", "accessModes", "capacity"]
            .iter()
            .all(|field| current[*field] == status[*field]);
        if is_current {
            return expansion::plan(claim, volume);
        }
        return Some(VolumeStep::ClaimStatus { claim: object, status });
    }
    if claim_ref.is_some() {
        let message = format!(
            "volume {:?} already bound to a different claim.",
            volume.metadata.name.as_deref().unwrap_or_default()
        );
        return Some(VolumeStep::EmitEvent {
            claim: object,
            warning: true,
            reason: "FailedBinding",
            message,
        });
    }
    match volume_binding::find_mismatch(claim, volume) {
        Some(reason) => {
            let name = volume.metadata.name.as_deref().unwrap_or_default();
            let message = format!("Cannot bind to requested volume {name:?}: {reason}");
            Some(VolumeStep::EmitEvent {
                claim: object,
                warning: true,
                reason: "VolumeMismatch",
                message,
            })
        }
        None => reserved
            .insert(volume.metadata.name.clone().unwrap_or_default())
            .then(|| reserve(claim, volume, false)),
    }
}

/// Finds or provisions a volume for a claim without `spec.volumeName`.
fn reconcile_unbound(
    claim: &PersistentVolumeClaim,
    object: ObjectRef,
    usage: &ClaimUsage,
    snapshot: &StorageSnapshot<'_>,
    reserved: &mut BTreeSet<String>,
) -> Option<VolumeStep> {
    let name = |volume: &PersistentVolume| volume.metadata.name.clone().unwrap_or_default();
    // Prefer a volume reserved by an administrator or an earlier reconciliation.
    let has_uid = |volume: &PersistentVolume| {
        volume
            .spec
            .as_ref()
            .and_then(|spec| spec.claim_ref.as_ref()?.uid.as_deref())
            .is_some_and(|uid| !uid.is_empty())
    };
    // Bind a terminating volume that has this claim's UID: its deletion waits for the claim, and
    // provisioning would need the same name.
    let is_bindable =
        |volume: &PersistentVolume| volume.metadata.deletion_timestamp.is_none() || has_uid(volume);
    if let Some(volume) =
        snapshot.volumes.iter().find(|volume| is_reserved_for(volume, claim) && is_bindable(volume))
    {
        if !has_uid(volume) {
            return Some(reserve(claim, volume, false));
        }
        let patch = json!({
            "metadata": {
                "resourceVersion": object.resource_version,
                "annotations": {BIND_COMPLETED: "yes", BOUND_BY_CONTROLLER: "yes"},
            },
            "spec": {"volumeName": name(volume)},
        });
        return Some(VolumeStep::PatchClaim { claim: object, patch });
    }
    let class_name = volume_binding::class(claim);
    let class = snapshot
        .classes
        .iter()
        .map(AsRef::as_ref)
        .find(|class| class.metadata.name.as_deref() == Some(class_name));
    let delayed = class.is_some_and(waits_for_consumer);
    // Fall back to the node of a manually assigned Pod.
    let node_name = selected_node(claim).or(usage.node.as_deref()).filter(|_| delayed);
    let node = node_name.and_then(|name| {
        snapshot
            .nodes
            .iter()
            .map(AsRef::as_ref)
            .find(|node| node.metadata.name.as_deref() == Some(name))
    });
    if delayed && node.is_none() {
        return await_node_selection(claim, object, usage);
    }
    if let Some(volume) = volume_binding::find_best_match(claim, snapshot.volumes, node, |volume| {
        !reserved.contains(&name(volume))
    }) {
        reserved.insert(name(volume));
        return Some(reserve(claim, volume, true));
    }
    if class_name.is_empty() {
        if volume_binding::explicit_class(claim).is_none()
            && let Some(default) = find_default_class(snapshot)
        {
            let patch = json!({
                "metadata": {"resourceVersion": object.resource_version},
                "spec": {"storageClassName": default},
            });
            return Some(VolumeStep::PatchClaim { claim: object, patch });
        }
        let message =
            "no persistent volumes available for this claim and no storage class is set".to_owned();
        return Some(VolumeStep::EmitEvent {
            claim: object,
            warning: false,
            reason: "FailedBinding",
            message,
        });
    }
    let Some(class) = class else {
        let message = format!("storageclass.storage.k8s.io {class_name:?} not found");
        return Some(VolumeStep::EmitEvent {
            claim: object,
            warning: true,
            reason: "ProvisioningFailed",
            message,
        });
    };
    match class.provisioner.as_str() {
        // Another claim took the volume that the scheduler saw.
        NO_PROVISIONER if delayed => await_node_selection(claim, object, usage),
        // The node was selected under a different leader or by another client.
        PROVISIONER if delayed && node_name != snapshot.host => {
            await_node_selection(claim, object, usage)
        }
        PROVISIONER if claim.spec.as_ref().is_some_and(|spec| spec.selector.is_some()) => {
            let message = "claim Selector is not supported".to_owned();
            Some(VolumeStep::EmitEvent {
                claim: object,
                warning: true,
                reason: "ProvisioningFailed",
                message,
            })
        }
        PROVISIONER => Some(VolumeStep::Provision {
            claim: object,
            volume: Box::new(build_local_volume(claim, class)),
        }),
        NO_PROVISIONER => {
            let message = format!("no volume plugin matched name: {NO_PROVISIONER}");
            Some(VolumeStep::EmitEvent {
                claim: object,
                warning: true,
                reason: "ProvisioningFailed",
                message,
            })
        }
        other => {
            let message = format!(
                "Waiting for a volume to be created either by the external provisioner '{other}' \
                 or manually by the system administrator. If volume creation is delayed, please \
                 verify that the provisioner is running and correctly registered."
            );
            Some(VolumeStep::EmitEvent {
                claim: object,
                warning: false,
                reason: "ExternalProvisioning",
                message,
            })
        }
    }
}

/// Returns the default class for retroactive assignment, as upstream does since 1.28.
fn find_default_class(snapshot: &StorageSnapshot<'_>) -> Option<String> {
    let classes: Vec<_> = snapshot
        .classes
        .iter()
        .filter_map(|class| piecework_codec::to_value(&**class).ok())
        .collect();
    let mut claim = piecework_json::json!({"spec": {}});
    storage_class::apply_default(&classes.iter().collect::<Vec<_>>(), &mut claim);
    claim["spec"]["storageClassName"].as_str().map(str::to_owned)
}

/// Waits for the scheduler to select a node, clearing any unusable selection.
fn await_node_selection(
    claim: &PersistentVolumeClaim,
    object: ObjectRef,
    usage: &ClaimUsage,
) -> Option<VolumeStep> {
    if selected_node(claim).is_some() {
        let patch = json!({
            "metadata": {
                "resourceVersion": object.resource_version,
                "annotations": {SELECTED_NODE: null},
            },
        });
        return Some(VolumeStep::PatchClaim { claim: object, patch });
    }
    let (reason, message) = if !usage.unschedulable_pods.is_empty() {
        let plural = if usage.unschedulable_pods.len() == 1 { "" } else { "s" };
        (
            "WaitForPodScheduled",
            format!(
                "waiting for pod{plural} {} to be scheduled",
                usage.unschedulable_pods.join(",")
            ),
        )
    } else if usage.has_active_pod && usage.node.is_none() {
        // The scheduler has not processed the Pod yet.
        return None;
    } else {
        (
            "WaitForFirstConsumer",
            "waiting for first consumer to be created before binding".to_owned(),
        )
    };
    Some(VolumeStep::EmitEvent { claim: object, warning: false, reason, message })
}

/// Reserves a volume for a claim.
fn reserve(
    claim: &PersistentVolumeClaim,
    volume: &PersistentVolume,
    by_controller: bool,
) -> VolumeStep {
    VolumeStep::PatchVolume {
        volume: ObjectRef::from_meta(&volume.metadata),
        patch: build_reservation_patch(claim, volume, by_controller),
    }
}

/// Returns the merge patch that reserves the observed version of `volume` for `claim`.
/// `by_controller` marks a binding that no user requested, which may be undone.
pub fn build_reservation_patch(
    claim: &PersistentVolumeClaim,
    volume: &PersistentVolume,
    by_controller: bool,
) -> Value {
    let mut patch = json!({
        "metadata": {"resourceVersion": volume.metadata.resource_version},
        "spec": {"claimRef": build_claim_ref(claim)},
    });
    if by_controller {
        patch["metadata"]["annotations"] = json!({BOUND_BY_CONTROLLER: "yes"});
    }
    patch
}

fn build_claim_ref(claim: &PersistentVolumeClaim) -> ObjectReference {
    ObjectReference {
        api_version: Some("v1".into()),
        kind: Some("PersistentVolumeClaim".into()),
        namespace: claim.metadata.namespace.clone(),
        name: claim.metadata.name.clone(),
        uid: claim.metadata.uid.clone(),
        ..ObjectReference::default()
    }
}

/// Builds the volume to provision for a claim. The controller fills in the path.
fn build_local_volume(claim: &PersistentVolumeClaim, class: &StorageClass) -> PersistentVolume {
    let claim_spec = claim.spec.clone().unwrap_or_default();
    let storage =
        claim_spec.resources.and_then(|resources| resources.requests?.get("storage").cloned());
    let annotations = [(PROVISIONED_BY, PROVISIONER), (BOUND_BY_CONTROLLER, "yes")];
    PersistentVolume {
        metadata: ObjectMeta {
            name: Some(format!("pvc-{}", ownership::uid(&claim.metadata))),
            annotations: Some(
                annotations.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
            ),
            ..ObjectMeta::default()
        },
        spec: Some(PersistentVolumeSpec {
            access_modes: claim_spec.access_modes,
            capacity: storage.map(|storage| [("storage".to_owned(), storage)].into()),
            claim_ref: Some(build_claim_ref(claim)),
            // Not `DirectoryOrCreate`: if the directory is lost (restored store, moved data
            // directory), an empty one would hide the data loss.
            host_path: Some(HostPathVolumeSource {
                path: String::new(),
                type_: Some("Directory".into()),
            }),
            persistent_volume_reclaim_policy: class
                .reclaim_policy
                .clone()
                .or_else(|| Some("Delete".into())),
            storage_class_name: class.metadata.name.clone(),
            volume_mode: claim_spec.volume_mode,
            ..PersistentVolumeSpec::default()
        }),
        status: None,
    }
}

/// Returns the volume's next step.
pub fn reconcile_volume(
    volume: &PersistentVolume,
    snapshot: &StorageSnapshot<'_>,
    index: &StorageIndex<'_>,
) -> Option<VolumeStep> {
    let object = ObjectRef::from_meta(&volume.metadata);
    let spec = volume.spec.as_ref()?;
    let phase =
        volume.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or("Pending");
    let claim_ref = spec
        .claim_ref
        .as_ref()
        .filter(|claim_ref| !claim_ref.uid.as_deref().unwrap_or_default().is_empty());
    let claim = claim_ref.and_then(|claim_ref| {
        let id = (
            claim_ref.namespace.as_deref().unwrap_or_default(),
            claim_ref.name.as_deref().unwrap_or_default(),
        );
        index.claims.get(&id).copied().filter(|claim| claim.metadata.uid == claim_ref.uid)
    });
    let set_phase = |new_phase: &str| {
        let patch = json!({"phase": new_phase, "reason": null, "message": null});
        (phase != new_phase)
            .then(|| VolumeStep::VolumeStatus { volume: object.clone(), status: patch })
    };
    let is_local = volume
        .metadata
        .annotations
        .as_ref()
        .and_then(|annotations| annotations.get(PROVISIONED_BY))
        .map(String::as_str)
        == Some(PROVISIONER);
    let path = spec.host_path.as_ref().map(|source| source.path.clone()).unwrap_or_default();
    // Check the name too, since a copy that shares the directory also has the annotation.
    let erasable = is_local
        && path.rsplit('/').next() == Some(&object.name)
        && spec.persistent_volume_reclaim_policy.as_deref() == Some("Delete");
    // Erase the directory even if the volume is deleted before its claim, unless its node no longer
    // exists.
    let needs_erasing = || {
        erasable
            && claim_ref.is_some()
            && snapshot.nodes.iter().any(|node| is_accessible_from(volume, node))
    };
    let deleted = volume.metadata.deletion_timestamp.is_some();
    if deleted
        && claim.is_none()
        && ownership::has_finalizer(&volume.metadata, VOLUME_PROTECTION)
        && !needs_erasing()
    {
        return Some(VolumeStep::PatchVolume {
            volume: object,
            patch: build_finalizer_removal_patch(&volume.metadata, VOLUME_PROTECTION),
        });
    }
    let Some(claim_ref) = claim_ref else { return set_phase("Available") };
    if let Some(claim) = claim {
        let name =
            claim.spec.as_ref().and_then(|spec| spec.volume_name.as_deref()).unwrap_or_default();
        return match name {
            // The claim is bound to another volume, so undo the reservation.
            other if !other.is_empty() && Some(other) != volume.metadata.name.as_deref() => {
                let patch = json!({
                    "metadata": {"resourceVersion": object.resource_version},
                    "spec": {"claimRef": null},
                });
                has_annotation(&volume.metadata, BOUND_BY_CONTROLLER)
                    .then_some(VolumeStep::PatchVolume { volume: object, patch })
            }
            "" => None,
            _ => set_phase("Bound"),
        };
    }
    let release = |status: Value| VolumeStep::Release {
        volume: object.clone(),
        status,
        claim_ref: claim_ref.clone(),
    };
    match spec.persistent_volume_reclaim_policy.as_deref() {
        Some("Delete") if erasable => {
            Some(VolumeStep::Erase { volume: object, path, claim_ref: claim_ref.clone() })
        }
        Some("Delete") if phase != "Failed" => Some(release(json!({
            "phase": "Failed", "reason": "VolumeFailedDelete",
            "message": format!("only volumes created by {PROVISIONER} are deleted"),
        }))),
        Some("Delete") => None,
        _ if phase != "Released" => {
            Some(release(json!({"phase": "Released", "reason": null, "message": null})))
        }
        _ => None,
    }
}

fn has_annotation(meta: &ObjectMeta, name: &str) -> bool {
    meta.annotations.as_ref().is_some_and(|annotations| annotations.contains_key(name))
}

fn build_finalizer_removal_patch(meta: &ObjectMeta, finalizer: &str) -> Value {
    let others: Vec<&String> =
        meta.finalizers.iter().flatten().filter(|name| *name != finalizer).collect();
    json!({"metadata": {"resourceVersion": meta.resource_version, "finalizers": others}})
}
