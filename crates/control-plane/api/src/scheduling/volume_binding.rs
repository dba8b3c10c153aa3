//! Matches PersistentVolumes to claims. Shared by the scheduler and the volume controller.

use std::{collections::BTreeMap, sync::Arc};

use k8s_openapi::{
    api::{
        core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod, Volume},
        storage::v1::StorageClass,
    },
    apimachinery::pkg::{api::resource::Quantity as ApiQuantity, apis::meta::v1::ObjectMeta},
};

use crate::{affinity, label_selector, quantity::Quantity, reserved::ACCOUNT_ANNOTATION};

/// Legacy storage class annotation, which takes precedence over `storageClassName`.
pub const LEGACY_CLASS_ANNOTATION: &str = "volume.beta.kubernetes.io/storage-class";

/// Provisioner of classes whose volumes are created manually.
pub const NO_PROVISIONER: &str = "kubernetes.io/no-provisioner";
/// Built-in provisioner, which creates directories on the leading server's host.
pub const PROVISIONER: &str = "piecework.dev/host-directory";
/// Annotation on a `WaitForFirstConsumer` claim that names the node selected for its Pod.
pub const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
const DEFAULT_VOLUME_MODE: &str = "Filesystem";

/// Returns true if a Pod volume is backed by a named or ephemeral claim.
pub fn is_claim(volume: &Volume) -> bool {
    volume.persistent_volume_claim.is_some() || volume.ephemeral.is_some()
}

/// Returns the name of the claim created for a Pod's `ephemeral` volume.
pub fn ephemeral_claim_name(pod: &str, volume: &str) -> String {
    format!("{pod}-{volume}")
}

/// Returns the name of the claim that backs a Pod volume.
pub fn claim_name(pod: &Pod, volume: &Volume) -> Option<String> {
    let ephemeral = || {
        volume.ephemeral.as_ref().map(|_| {
            ephemeral_claim_name(pod.metadata.name.as_deref().unwrap_or_default(), &volume.name)
        })
    };
    volume
        .persistent_volume_claim
        .as_ref()
        .map(|source| source.claim_name.clone())
        .or_else(ephemeral)
}

/// Returns an error message if an ephemeral claim is not owned by the Pod. A claim that only
/// matches by name may hold another workload's data.
pub fn check_ownership(claim: &PersistentVolumeClaim, pod: &Pod) -> Option<String> {
    let mut owners = claim.metadata.owner_references.iter().flatten();
    let is_owned = owners.any(|owner| {
        owner.controller == Some(true) && Some(&owner.uid) == pod.metadata.uid.as_ref()
    });
    let key = |metadata: &ObjectMeta| {
        format!(
            "{}/{}",
            metadata.namespace.as_deref().unwrap_or_default(),
            metadata.name.as_deref().unwrap_or_default()
        )
    };
    (!is_owned).then(|| {
        format!(
            "PVC {} was not created for pod {} (pod is not owner)",
            key(&claim.metadata),
            key(&pod.metadata)
        )
    })
}

/// Returns true if the class delays binding until a consuming Pod has a node.
pub fn waits_for_consumer(class: &StorageClass) -> bool {
    class.volume_binding_mode.as_deref() == Some("WaitForFirstConsumer")
}

/// Returns the node selected for the claim's first consumer.
pub fn selected_node(claim: &PersistentVolumeClaim) -> Option<&str> {
    claim.metadata.annotations.as_ref()?.get(SELECTED_NODE).map(String::as_str)
}

/// Returns the claim's `spec.volumeName`, if set.
pub fn volume_name(claim: &PersistentVolumeClaim) -> Option<&str> {
    claim.spec.as_ref()?.volume_name.as_deref().filter(|name| !name.is_empty())
}

/// Returns the claim's storage class. The empty string selects volumes without a class.
pub fn class(claim: &PersistentVolumeClaim) -> &str {
    explicit_class(claim).unwrap_or_default()
}

/// Returns the claim's explicit storage class, or `None` if the default class applies.
pub fn explicit_class(claim: &PersistentVolumeClaim) -> Option<&str> {
    legacy_class(&claim.metadata).or_else(|| claim.spec.as_ref()?.storage_class_name.as_deref())
}

fn legacy_class(metadata: &ObjectMeta) -> Option<&str> {
    metadata.annotations.as_ref()?.get(LEGACY_CLASS_ANNOTATION).map(String::as_str)
}

/// Returns true if the volume's `claimRef` names this claim. A reference without a UID, as set by
/// an administrator, matches by name.
pub fn is_reserved_for(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    let Some(claim_ref) = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref()) else {
        return false;
    };
    let uid = claim_ref.uid.as_deref().unwrap_or_default();
    let same_name =
        claim_ref.namespace == claim.metadata.namespace && claim_ref.name == claim.metadata.name;
    same_name && (uid.is_empty() || Some(uid) == claim.metadata.uid.as_deref())
}

/// Returns true if the node satisfies the volume's node affinity.
pub fn is_accessible_from(volume: &PersistentVolume, node: &Node) -> bool {
    let required =
        volume.spec.as_ref().and_then(|spec| spec.node_affinity.as_ref()?.required.as_ref());
    required.is_none_or(|required| {
        required.node_selector_terms.iter().any(|term| affinity::term_matches(term, node))
    })
}

/// Returns the reason the volume cannot be bound to the claim, if any.
pub fn find_mismatch(
    claim: &PersistentVolumeClaim,
    volume: &PersistentVolume,
) -> Option<&'static str> {
    let (Some(claim_spec), Some(volume_spec)) = (claim.spec.as_ref(), volume.spec.as_ref()) else {
        return Some("spec is missing");
    };
    if parse_storage(volume_spec.capacity.as_ref()) < requested_storage(claim) {
        return Some("requested PV is too small");
    }
    if legacy_class(&volume.metadata)
        .or(volume_spec.storage_class_name.as_deref())
        .unwrap_or_default()
        != class(claim)
    {
        return Some("storageClassName does not match");
    }
    if volume_spec.volume_mode.as_deref().unwrap_or(DEFAULT_VOLUME_MODE)
        != claim_spec.volume_mode.as_deref().unwrap_or(DEFAULT_VOLUME_MODE)
    {
        return Some("incompatible volumeMode");
    }
    let modes = volume_spec.access_modes.as_deref().unwrap_or_default();
    if !claim_spec.access_modes.iter().flatten().all(|mode| modes.contains(mode)) {
        return Some("incompatible accessMode");
    }
    None
}

/// Finds the smallest unclaimed volume that satisfies the claim and is accessible from `node`, if
/// given. Ties are broken by name. A member's claim matches none: it gets only a volume that is
/// provisioned or reserved for it.
pub fn find_best_match<'a>(
    claim: &PersistentVolumeClaim,
    volumes: impl IntoIterator<Item = &'a Arc<PersistentVolume>>,
    node: Option<&Node>,
    is_available: impl Fn(&PersistentVolume) -> bool,
) -> Option<&'a Arc<PersistentVolume>> {
    if claim.metadata.annotations.as_ref().is_some_and(|all| all.contains_key(ACCOUNT_ANNOTATION)) {
        return None;
    }
    let selector = claim.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    let fits = |volume: &PersistentVolume| {
        let unclaimed = volume.spec.as_ref().is_some_and(|spec| spec.claim_ref.is_none());
        unclaimed
            && volume.metadata.deletion_timestamp.is_none()
            && is_available(volume)
            && find_mismatch(claim, volume).is_none()
            && (selector.is_none()
                || label_selector::matches(selector, volume.metadata.labels.as_ref()))
            && node.is_none_or(|node| is_accessible_from(volume, node))
    };
    volumes.into_iter().filter(|volume| fits(volume)).min_by_key(|volume| {
        (
            parse_storage(volume.spec.as_ref().and_then(|spec| spec.capacity.as_ref())),
            volume.metadata.name.clone(),
        )
    })
}

fn parse_storage(list: Option<&BTreeMap<String, ApiQuantity>>) -> Quantity {
    list.and_then(|list| list.get("storage"))
        .and_then(|amount| Quantity::parse(&amount.0).ok())
        .unwrap_or_default()
}

/// Returns the claim's storage request.
pub fn requested_storage(claim: &PersistentVolumeClaim) -> Quantity {
    let resources = claim.spec.as_ref().and_then(|spec| spec.resources.as_ref());
    parse_storage(resources.and_then(|resources| resources.requests.as_ref()))
}
