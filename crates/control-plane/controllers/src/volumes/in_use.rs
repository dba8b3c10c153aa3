//! Determines which claims are in use by Pods.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, Volume};
use kube::{Client, api::ListParams};
use piecework_api::volume_binding::claim_name;
use piecework_client::{Api, informer::object_key};
use piecework_reconcile::{ownership, volumes::VolumeStep};

const ACTIVE_PODS_SELECTOR: &str = "spec.nodeName!=,status.phase!=Succeeded,status.phase!=Failed";

/// Returns `namespace/claim` for each of the Pod's claims, with `/` and the Pod's UID appended for
/// ephemeral ones.
pub(super) fn build_pod_keys(pod: &Pod) -> Vec<String> {
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let key = |volume: &Volume| {
        let claim = format!("{namespace}/{}", claim_name(pod, volume)?);
        // A new Pod must not protect the claim of an earlier Pod with the same name.
        Some(if volume.ephemeral.is_some() {
            format!("{claim}/{}", ownership::uid(&pod.metadata))
        } else {
            claim
        })
    };
    pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten()).filter_map(key).collect()
}

/// Returns the keys by which a Pod can use this claim.
pub(super) fn build_claim_keys(claim: &PersistentVolumeClaim) -> Vec<String> {
    let key = object_key(&claim.metadata);
    let owner_key =
        ownership::controller(&claim.metadata).map(|owner| format!("{key}/{}", owner.uid));
    std::iter::once(key).chain(owner_key).collect()
}

/// Lists active Pods once per namespace in which a claim is about to lose its protection, and
/// returns their keys.
///
/// The Pod cache may lag behind the claim cache. A Pod bound after this list is rejected by its
/// node once the protection is removed. Until then it can start, as upstream.
pub(super) async fn fetch_used_keys(
    client: &Client,
    steps: &[VolumeStep],
) -> Result<BTreeSet<String>, kube::Error> {
    let namespaces: BTreeSet<&str> = steps
        .iter()
        .filter_map(|step| {
            if let VolumeStep::Unprotect { claim, .. } = step {
                Some(&*claim.namespace)
            } else {
                None
            }
        })
        .collect();
    let mut used = BTreeSet::new();
    for namespace in namespaces {
        let pods = Api::<Pod>::namespaced(client.clone(), namespace)
            .list(&ListParams::default().fields(ACTIVE_PODS_SELECTOR))
            .await?;
        used.extend(pods.iter().flat_map(build_pod_keys));
    }
    Ok(used)
}
