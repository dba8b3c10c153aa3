//! Which claims Pods use: the keys by which the two find each other, and what the API server says now.
//!
//! In: Pods, claims; the steps of one look. Out: keys. Never: more than one list for each namespace: a large Job's claims go by the
//! thousand.

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, Volume};
use kube::{Client, api::ListParams};
use piecework_api::volume_binding::claim_name;
use piecework_client::Api;
use piecework_client::informer::object_key;
use piecework_reconcile::{ownership, volumes::Step};
use std::collections::BTreeSet;

const MAY_RUN: &str = "spec.nodeName!=,status.phase!=Succeeded,status.phase!=Failed";

/// `namespace/claim`, with `/` and the Pod's UID after it for a claim that is made for the Pod.
pub(super) fn keys_of_pod(pod: &Pod) -> Vec<String> {
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let key = |volume: &Volume| {
        let claim = format!("{namespace}/{}", claim_name(pod, volume)?);
        // The claim of an earlier Pod of this name has to go before this one can have its own.
        Some(if volume.ephemeral.is_some() { format!("{claim}/{}", ownership::uid(&pod.metadata)) } else { claim })
    };
    pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten()).filter_map(key).collect()
}

/// A Pod that uses the claim has one of these.
pub(super) fn keys_of_claim(claim: &PersistentVolumeClaim) -> Vec<String> {
    let key = object_key(&claim.metadata);
    let of_owner = ownership::controller(&claim.metadata).map(|owner| format!("{key}/{}", owner.uid));
    std::iter::once(key).chain(of_owner).collect()
}

/// The keys of the Pods that may run in namespaces where a claim is to lose its protection. The cache of Pods has a watch of its own, and
/// may be behind. A Pod that is bound after this list is refused by its node once the protection is gone. Until then it can start, as
/// upstream.
pub(super) async fn now(client: &Client, steps: &[Step]) -> Result<BTreeSet<String>, kube::Error> {
    let namespaces: BTreeSet<&str> =
        steps.iter().filter_map(|step| if let Step::Unprotect { claim, .. } = step { Some(&*claim.namespace) } else { None }).collect();
    let mut used = BTreeSet::new();
    for namespace in namespaces {
        let pods = Api::<Pod>::namespaced(client.clone(), namespace).list(&ListParams::default().fields(MAY_RUN)).await?;
        used.extend(pods.iter().flat_map(keys_of_pod));
    }
    Ok(used)
}
