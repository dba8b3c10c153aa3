//! The next step of one claim, and of one volume.
//!
//! In: the object, the world. Out: a step or none. Never: two steps of one object at a time; a step that the object shows already.

use std::collections::BTreeSet;

use k8s_openapi::{
    api::{
        core::v1::{HostPathVolumeSource, ObjectReference, PersistentVolume, PersistentVolumeClaim, PersistentVolumeSpec},
        storage::v1::StorageClass,
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use piecework_api::{
    admission::storage_class,
    volume_binding::{self, NO_PROVISIONER, SELECTED_NODE, is_for, reaches, selected_node, waits_for_consumer},
};
use serde_json::{Value, json};

use super::{
    BIND_COMPLETED, BOUND_BY_CONTROLLER, CLAIM_PROTECTION, Index, PROVISIONED_BY, PROVISIONER, Step, Usage, VOLUME_PROTECTION, World,
};
use crate::ownership::{self, ObjectRef};

/// `taken`: volumes that claims before this one chose in the same look.
pub fn claim<'a>(claim: &PersistentVolumeClaim, world: &World<'a>, index: &Index<'a>, taken: &mut BTreeSet<String>) -> Option<Step> {
    let of = ObjectRef::of(&claim.metadata);
    let usage = world.usage.get(&(of.namespace.clone(), of.name.clone())).cloned().unwrap_or_default();
    if claim.metadata.deletion_timestamp.is_some() {
        let kept = ownership::has_finalizer(&claim.metadata, CLAIM_PROTECTION);
        let patch = without_finalizer(&claim.metadata, CLAIM_PROTECTION);
        return (kept && !usage.held).then_some(Step::Unprotect { claim: of, patch });
    }
    match volume_binding::volume_name(claim) {
        Some(name) => bound(claim, of, index.volumes.get(name).copied(), taken),
        None => unbound(claim, of, &usage, world, taken),
    }
}

/// A claim that names its volume.
fn bound(claim: &PersistentVolumeClaim, of: ObjectRef, volume: Option<&PersistentVolume>, taken: &mut BTreeSet<String>) -> Option<Step> {
    let phase = claim.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or("Pending");
    let Some(volume) = volume else {
        let lost = phase == "Bound" || annotated(&claim.metadata, BIND_COMPLETED);
        let wanted = if lost { "Lost" } else { "Pending" };
        return (phase != wanted).then(|| Step::ClaimStatus { claim: of, status: json!({"phase": wanted}) });
    };
    let claimed = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
    if is_for(volume, claim) {
        if claimed.and_then(|claimed| claimed.uid.as_deref()).unwrap_or_default().is_empty() {
            return Some(reserve(claim, volume, false));
        }
        if !annotated(&claim.metadata, BIND_COMPLETED) {
            let patch = json!({"metadata": {"resourceVersion": of.resource_version, "annotations": {BIND_COMPLETED: "yes"}}});
            return Some(Step::PatchClaim { claim: of, patch });
        }
        let spec = volume.spec.as_ref();
        let status = json!({
            "phase": "Bound",
            "accessModes": spec.and_then(|spec| spec.access_modes.clone()),
            "capacity": spec.and_then(|spec| spec.capacity.clone()),
        });
        let known = serde_json::to_value(&claim.status).unwrap_or(Value::Null);
        let shown = ["phase", "accessModes", "capacity"].iter().all(|field| known[*field] == status[*field]);
        return (!shown).then_some(Step::ClaimStatus { claim: of, status });
    }
    if claimed.is_some() {
        let message = format!("volume {:?} already bound to a different claim.", volume.metadata.name.as_deref().unwrap_or_default());
        return Some(Step::Tell { claim: of, warning: true, reason: "FailedBinding", message });
    }
    match volume_binding::mismatch(claim, volume) {
        Some(why) => {
            let name = volume.metadata.name.as_deref().unwrap_or_default();
            let message = format!("Cannot bind to requested volume {name:?}: {why}");
            Some(Step::Tell { claim: of, warning: true, reason: "VolumeMismatch", message })
        }
        None => taken.insert(volume.metadata.name.clone().unwrap_or_default()).then(|| reserve(claim, volume, false)),
    }
}

/// A claim that leaves the choice to this controller.
fn unbound(claim: &PersistentVolumeClaim, of: ObjectRef, usage: &Usage, world: &World<'_>, taken: &mut BTreeSet<String>) -> Option<Step> {
    let name = |volume: &PersistentVolume| volume.metadata.name.clone().unwrap_or_default();
    // What an administrator or an earlier look has set aside for it.
    let has_uid = |volume: &PersistentVolume| {
        volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref()?.uid.as_deref()).is_some_and(|uid| !uid.is_empty())
    };
    // One that has this very claim waits for it, also when it is deleted; and its name is the only one that can be provisioned.
    let stays = |volume: &PersistentVolume| volume.metadata.deletion_timestamp.is_none() || has_uid(volume);
    if let Some(volume) = world.volumes.iter().find(|volume| is_for(volume, claim) && stays(volume)) {
        if !has_uid(volume) {
            return Some(reserve(claim, volume, false));
        }
        let patch = json!({
            "metadata": {"resourceVersion": of.resource_version, "annotations": {BIND_COMPLETED: "yes", BOUND_BY_CONTROLLER: "yes"}},
            "spec": {"volumeName": name(volume)},
        });
        return Some(Step::PatchClaim { claim: of, patch });
    }
    let class_name = volume_binding::class(claim);
    let class = world.classes.iter().map(AsRef::as_ref).find(|class| class.metadata.name.as_deref() == Some(class_name));
    let delayed = class.is_some_and(waits_for_consumer);
    // That of a Pod to which somebody gave a node by hand counts as well.
    let picked = selected_node(claim).or(usage.node.as_deref()).filter(|_| delayed);
    let node = picked.and_then(|name| world.nodes.iter().map(AsRef::as_ref).find(|node| node.metadata.name.as_deref() == Some(name)));
    if delayed && node.is_none() {
        return without_node(claim, of, usage);
    }
    if let Some(volume) = volume_binding::smallest(claim, world.volumes, node, |volume| !taken.contains(&name(volume))) {
        taken.insert(name(volume));
        return Some(reserve(claim, volume, true));
    }
    if class_name.is_empty() {
        if volume_binding::named_class(claim).is_none()
            && let Some(default) = default_class(world)
        {
            let patch = json!({"metadata": {"resourceVersion": of.resource_version}, "spec": {"storageClassName": default}});
            return Some(Step::PatchClaim { claim: of, patch });
        }
        let message = "no persistent volumes available for this claim and no storage class is set".to_owned();
        return Some(Step::Tell { claim: of, warning: false, reason: "FailedBinding", message });
    }
    let Some(class) = class else {
        let message = format!("storageclass.storage.k8s.io {class_name:?} not found");
        return Some(Step::Tell { claim: of, warning: true, reason: "ProvisioningFailed", message });
    };
    match class.provisioner.as_str() {
        // What the scheduler saw is another claim's by now.
        NO_PROVISIONER if delayed => without_node(claim, of, usage),
        // Another server led when the node was picked, or somebody else picked it.
        PROVISIONER if delayed && picked != world.host => without_node(claim, of, usage),
        PROVISIONER if claim.spec.as_ref().is_some_and(|spec| spec.selector.is_some()) => {
            let message = "claim Selector is not supported".to_owned();
            Some(Step::Tell { claim: of, warning: true, reason: "ProvisioningFailed", message })
        }
        PROVISIONER => Some(Step::Provision { claim: of, volume: Box::new(directory(claim, class)) }),
        NO_PROVISIONER => {
            let message = format!("no volume plugin matched name: {NO_PROVISIONER}");
            Some(Step::Tell { claim: of, warning: true, reason: "ProvisioningFailed", message })
        }
        other => {
            let message = format!(
                "Waiting for a volume to be created either by the external provisioner '{other}' or manually by the system administrator. If volume creation is delayed, please verify that the provisioner is running and correctly registered."
            );
            Some(Step::Tell { claim: of, warning: false, reason: "ExternalProvisioning", message })
        }
    }
}

/// The class that a claim gets which was made when there was no default (upstream does the same since 1.28).
fn default_class(world: &World<'_>) -> Option<String> {
    let classes: Vec<_> = world.classes.iter().filter_map(|class| piecework_codec::to_value(&**class).ok()).collect();
    let mut claim = piecework_json::json!({"spec": {}});
    storage_class::complete(&classes.iter().collect::<Vec<_>>(), &mut claim);
    claim["spec"]["storageClassName"].as_str().map(str::to_owned)
}

/// The scheduler has yet to pick a node for the claim, or has to pick again.
fn without_node(claim: &PersistentVolumeClaim, of: ObjectRef, usage: &Usage) -> Option<Step> {
    if selected_node(claim).is_some() {
        let patch = json!({"metadata": {"resourceVersion": of.resource_version, "annotations": {SELECTED_NODE: null}}});
        return Some(Step::PatchClaim { claim: of, patch });
    }
    let (reason, message) = if !usage.waiting.is_empty() {
        let plural = if usage.waiting.len() == 1 { "" } else { "s" };
        ("WaitForPodScheduled", format!("waiting for pod{plural} {} to be scheduled", usage.waiting.join(",")))
    } else if usage.wanted && usage.node.is_none() {
        // The scheduler is about to speak.
        return None;
    } else {
        ("WaitForFirstConsumer", "waiting for first consumer to be created before binding".to_owned())
    };
    Some(Step::Tell { claim: of, warning: false, reason, message })
}

/// Sets a volume aside for a claim.
fn reserve(claim: &PersistentVolumeClaim, volume: &PersistentVolume, chosen: bool) -> Step {
    Step::PatchVolume { volume: ObjectRef::of(&volume.metadata), patch: reservation(claim, volume, chosen) }
}

/// The merge patch that sets a volume, as it was seen, aside for a claim. `chosen`: nobody has asked for this one, so it may be undone.
pub fn reservation(claim: &PersistentVolumeClaim, volume: &PersistentVolume, chosen: bool) -> Value {
    let mut patch = json!({"metadata": {"resourceVersion": volume.metadata.resource_version}, "spec": {"claimRef": reference(claim)}});
    if chosen {
        patch["metadata"]["annotations"] = json!({BOUND_BY_CONTROLLER: "yes"});
    }
    patch
}

fn reference(claim: &PersistentVolumeClaim) -> ObjectReference {
    ObjectReference {
        api_version: Some("v1".into()),
        kind: Some("PersistentVolumeClaim".into()),
        namespace: claim.metadata.namespace.clone(),
        name: claim.metadata.name.clone(),
        uid: claim.metadata.uid.clone(),
        ..ObjectReference::default()
    }
}

/// The volume of a claim, without its path, which the shell knows.
fn directory(claim: &PersistentVolumeClaim, class: &StorageClass) -> PersistentVolume {
    let asked = claim.spec.clone().unwrap_or_default();
    let storage = asked.resources.and_then(|resources| resources.requests?.get("storage").cloned());
    let annotations = [(PROVISIONED_BY, PROVISIONER), (BOUND_BY_CONTROLLER, "yes")];
    PersistentVolume {
        metadata: ObjectMeta {
            name: Some(format!("pvc-{}", ownership::uid(&claim.metadata))),
            annotations: Some(annotations.map(|(name, value)| (name.to_owned(), value.to_owned())).into()),
            ..ObjectMeta::default()
        },
        spec: Some(PersistentVolumeSpec {
            access_modes: asked.access_modes,
            capacity: storage.map(|storage| [("storage".to_owned(), storage)].into()),
            claim_ref: Some(reference(claim)),
            // The shell makes it, once. Where it is missing later (a restored store, a moved data directory), an empty one would pass for
            // the claim's data.
            host_path: Some(HostPathVolumeSource { path: String::new(), type_: Some("Directory".into()) }),
            persistent_volume_reclaim_policy: class.reclaim_policy.clone().or_else(|| Some("Delete".into())),
            storage_class_name: class.metadata.name.clone(),
            volume_mode: asked.volume_mode,
            ..PersistentVolumeSpec::default()
        }),
        status: None,
    }
}

pub fn volume(volume: &PersistentVolume, world: &World<'_>, index: &Index<'_>) -> Option<Step> {
    let of = ObjectRef::of(&volume.metadata);
    let spec = volume.spec.as_ref()?;
    let phase = volume.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or("Pending");
    let claimed = spec.claim_ref.as_ref().filter(|claimed| !claimed.uid.as_deref().unwrap_or_default().is_empty());
    let claim = claimed.and_then(|claimed| {
        let id = (claimed.namespace.as_deref().unwrap_or_default(), claimed.name.as_deref().unwrap_or_default());
        index.claims.get(&id).copied().filter(|claim| claim.metadata.uid == claimed.uid)
    });
    let becomes = |phase_now: &str| {
        let patch = json!({"phase": phase_now, "reason": null, "message": null});
        (phase != phase_now).then(|| Step::VolumeStatus { volume: of.clone(), status: patch })
    };
    let own = volume.metadata.annotations.as_ref().and_then(|all| all.get(PROVISIONED_BY)).map(String::as_str) == Some(PROVISIONER);
    let path = spec.host_path.as_ref().map(|source| source.path.clone()).unwrap_or_default();
    // A copy under another name, by which somebody shares the directory, has the annotation too.
    let erasable = own && path.rsplit('/').next() == Some(&of.name) && spec.persistent_volume_reclaim_policy.as_deref() == Some("Delete");
    // Whoever deletes a volume before its claim wants the directory gone as well. On a machine that is gone for good nobody removes it.
    let to_erase = || erasable && claimed.is_some() && world.nodes.iter().any(|node| reaches(volume, node));
    let deleted = volume.metadata.deletion_timestamp.is_some();
    if deleted && claim.is_none() && ownership::has_finalizer(&volume.metadata, VOLUME_PROTECTION) && !to_erase() {
        return Some(Step::PatchVolume { volume: of, patch: without_finalizer(&volume.metadata, VOLUME_PROTECTION) });
    }
    let Some(claimed) = claimed else { return becomes("Available") };
    if let Some(claim) = claim {
        let name = claim.spec.as_ref().and_then(|spec| spec.volume_name.as_deref()).unwrap_or_default();
        return match name {
            // The claim has chosen another one; what was chosen for it is free again.
            other if !other.is_empty() && Some(other) != volume.metadata.name.as_deref() => {
                let patch = json!({"metadata": {"resourceVersion": of.resource_version}, "spec": {"claimRef": null}});
                annotated(&volume.metadata, BOUND_BY_CONTROLLER).then_some(Step::PatchVolume { volume: of, patch })
            }
            "" => None,
            _ => becomes("Bound"),
        };
    }
    let release = |status: Value| Step::Release { volume: of.clone(), status, of: claimed.clone() };
    match spec.persistent_volume_reclaim_policy.as_deref() {
        Some("Delete") if erasable => Some(Step::Erase { volume: of, path, of: claimed.clone() }),
        Some("Delete") if phase != "Failed" => Some(release(json!({
            "phase": "Failed", "reason": "VolumeFailedDelete",
            "message": format!("only volumes that {PROVISIONER} made are deleted"),
        }))),
        Some("Delete") => None,
        _ if phase != "Released" => Some(release(json!({"phase": "Released", "reason": null, "message": null}))),
        _ => None,
    }
}

fn annotated(meta: &ObjectMeta, name: &str) -> bool {
    meta.annotations.as_ref().is_some_and(|annotations| annotations.contains_key(name))
}

fn without_finalizer(meta: &ObjectMeta, finalizer: &str) -> Value {
    let others: Vec<&String> = meta.finalizers.iter().flatten().filter(|own| *own != finalizer).collect();
    json!({"metadata": {"resourceVersion": meta.resource_version, "finalizers": others}})
}
