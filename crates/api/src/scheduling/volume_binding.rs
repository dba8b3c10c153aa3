//! Which volumes would do for a claim: the rule that the scheduler, which picks a node, and the volume controller share.
//!
//! In: a claim, volumes, and the node of its Pod if that matters. Out: the smallest that fits. Never: a volume that is another claim's.

use k8s_openapi::{
    api::{
        core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod, Volume},
        storage::v1::StorageClass,
    },
    apimachinery::pkg::{api::resource::Quantity as ApiQuantity, apis::meta::v1::ObjectMeta},
};
use std::{collections::BTreeMap, sync::Arc};

use crate::{affinity, label_selector, quantity::Quantity};

/// Names the class of a claim or a volume in manifests from before there was a field for it, and wins over that.
pub const OLD_CLASS: &str = "volume.beta.kubernetes.io/storage-class";

/// Of classes whose volumes people make.
pub const NO_PROVISIONER: &str = "kubernetes.io/no-provisioner";
/// Makes directories on the machine of the server that leads, and nowhere else.
pub const PROVISIONER: &str = "piecework.dev/host-directory";
/// Annotation of a claim whose class waits for a Pod: the node that was picked for this Pod.
pub const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
const DIRECTORY: &str = "Filesystem";

/// Whether a volume of a Pod is a claim: one that it names, or one that is made for it.
pub fn is_claim(volume: &Volume) -> bool {
    volume.persistent_volume_claim.is_some() || volume.ephemeral.is_some()
}

/// The name of the claim that is made for an `ephemeral` volume of a Pod.
pub fn own_claim_name(pod: &str, volume: &str) -> String {
    format!("{pod}-{volume}")
}

/// The name of the claim behind a volume of the Pod.
pub fn claim_name(pod: &Pod, volume: &Volume) -> Option<String> {
    let own = || volume.ephemeral.as_ref().map(|_| own_claim_name(pod.metadata.name.as_deref().unwrap_or_default(), &volume.name));
    volume.persistent_volume_claim.as_ref().map(|source| source.claim_name.clone()).or_else(own)
}

/// Why a claim with the name of one that is made for the Pod is not that one. Names are not enough: it may hold somebody else's data.
pub fn not_made_for(claim: &PersistentVolumeClaim, pod: &Pod) -> Option<String> {
    let mut owners = claim.metadata.owner_references.iter().flatten();
    let is_owned = owners.any(|owner| owner.controller == Some(true) && Some(&owner.uid) == pod.metadata.uid.as_ref());
    let key = |of: &ObjectMeta| format!("{}/{}", of.namespace.as_deref().unwrap_or_default(), of.name.as_deref().unwrap_or_default());
    (!is_owned).then(|| format!("PVC {} was not created for pod {} (pod is not owner)", key(&claim.metadata), key(&pod.metadata)))
}

/// Whether claims of the class get their volume when a Pod that wants it has a node.
pub fn waits_for_consumer(class: &StorageClass) -> bool {
    class.volume_binding_mode.as_deref() == Some("WaitForFirstConsumer")
}

pub fn selected_node(claim: &PersistentVolumeClaim) -> Option<&str> {
    claim.metadata.annotations.as_ref()?.get(SELECTED_NODE).map(String::as_str)
}

/// The volume that the claim names.
pub fn volume_name(claim: &PersistentVolumeClaim) -> Option<&str> {
    claim.spec.as_ref()?.volume_name.as_deref().filter(|name| !name.is_empty())
}

/// The class that a claim asks for; "" asks for volumes without one.
pub fn class(claim: &PersistentVolumeClaim) -> &str {
    named_class(claim).unwrap_or_default()
}

/// None for a claim that says nothing, and so gets the default class.
pub fn named_class(claim: &PersistentVolumeClaim) -> Option<&str> {
    old_class(&claim.metadata).or_else(|| claim.spec.as_ref()?.storage_class_name.as_deref())
}

fn old_class(metadata: &ObjectMeta) -> Option<&str> {
    metadata.annotations.as_ref()?.get(OLD_CLASS).map(String::as_str)
}

/// Whether the volume is set aside for this claim: by name (an administrator did it), or with its UID.
pub fn is_for(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    let Some(of) = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref()) else { return false };
    let uid = of.uid.as_deref().unwrap_or_default();
    let same = of.namespace == claim.metadata.namespace && of.name == claim.metadata.name;
    same && (uid.is_empty() || Some(uid) == claim.metadata.uid.as_deref())
}

/// Whether what is in the volume can be had on the node.
pub fn reaches(volume: &PersistentVolume, node: &Node) -> bool {
    let required = volume.spec.as_ref().and_then(|spec| spec.node_affinity.as_ref()?.required.as_ref());
    required.is_none_or(|required| required.node_selector_terms.iter().any(|term| affinity::term_matches(term, node)))
}

/// Why a volume that the claim names cannot be bound to it.
pub fn mismatch(claim: &PersistentVolumeClaim, volume: &PersistentVolume) -> Option<&'static str> {
    let (Some(asked), Some(given)) = (claim.spec.as_ref(), volume.spec.as_ref()) else { return Some("spec is missing") };
    if storage(given.capacity.as_ref()) < requested(claim) {
        return Some("requested PV is too small");
    }
    if old_class(&volume.metadata).or(given.storage_class_name.as_deref()).unwrap_or_default() != class(claim) {
        return Some("storageClassName does not match");
    }
    if given.volume_mode.as_deref().unwrap_or(DIRECTORY) != asked.volume_mode.as_deref().unwrap_or(DIRECTORY) {
        return Some("incompatible volumeMode");
    }
    let modes = given.access_modes.as_deref().unwrap_or_default();
    if !asked.access_modes.iter().flatten().all(|mode| modes.contains(mode)) {
        return Some("incompatible accessMode");
    }
    None
}

/// The smallest volume that is nobody's and does; of equal ones the first by name. With a node, only what it reaches.
pub fn smallest<'a>(
    claim: &PersistentVolumeClaim,
    volumes: impl IntoIterator<Item = &'a Arc<PersistentVolume>>,
    node: Option<&Node>,
    free: impl Fn(&PersistentVolume) -> bool,
) -> Option<&'a Arc<PersistentVolume>> {
    let selector = claim.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    let fits = |volume: &PersistentVolume| {
        let unclaimed = volume.spec.as_ref().is_some_and(|spec| spec.claim_ref.is_none());
        unclaimed
            && volume.metadata.deletion_timestamp.is_none()
            && free(volume)
            && mismatch(claim, volume).is_none()
            && (selector.is_none() || label_selector::matches(selector, volume.metadata.labels.as_ref()))
            && node.is_none_or(|node| reaches(volume, node))
    };
    volumes
        .into_iter()
        .filter(|volume| fits(volume))
        .min_by_key(|volume| (storage(volume.spec.as_ref().and_then(|spec| spec.capacity.as_ref())), volume.metadata.name.clone()))
}

fn storage(list: Option<&BTreeMap<String, ApiQuantity>>) -> Quantity {
    list.and_then(|list| list.get("storage")).and_then(|amount| Quantity::parse(&amount.0).ok()).unwrap_or_default()
}

/// How much the claim asks for.
pub fn requested(claim: &PersistentVolumeClaim) -> Quantity {
    let resources = claim.spec.as_ref().and_then(|spec| spec.resources.as_ref());
    storage(resources.and_then(|resources| resources.requests.as_ref()))
}
