//! Renews the node's heartbeat Lease (spec/jobs.md 9.7). Ownership is checked beforehand by
//! `name_claim::wait`.

use jiff::Timestamp;
use k8s_openapi::{
    api::coordination::v1::{Lease, LeaseSpec},
    apimachinery::pkg::apis::meta::v1::{MicroTime, ObjectMeta, OwnerReference},
};
use kube::api::PostParams;
use piecework_api::node_lease::NAMESPACE;
use piecework_client::{
    Api,
    patch::{Patch, is_not_found, patch},
};
use serde_json::json;

use crate::registration::COMPONENT;

/// Renews the Lease, creating it if needed. `name` and `uid` identify the Node.
///
/// # Errors
///
/// Returns the API error if the patch or create request fails.
pub async fn renew(
    client: &kube::Client,
    name: &str,
    uid: &str,
    seconds: i32,
    now: Timestamp,
) -> Result<(), kube::Error> {
    let api: Api<Lease> = Api::namespaced(client.clone(), NAMESPACE);
    let renewed = Patch::Merge(json!({"spec": {
        "holderIdentity": name, "leaseDurationSeconds": seconds, "renewTime": MicroTime(now),
    }}));
    match patch(&api, name, COMPONENT, &renewed).await {
        Ok(_) => Ok(()),
        Err(error) if is_not_found(&error) => {
            api.create(&PostParams::default(), &new_lease(name, uid, seconds, now)).await.map(drop)
        }
        Err(error) => Err(error),
    }
}

/// Builds a Lease owned by the Node, so that it is garbage collected with it.
fn new_lease(name: &str, uid: &str, seconds: i32, now: Timestamp) -> Lease {
    let owner = OwnerReference {
        api_version: "v1".into(),
        kind: "Node".into(),
        name: name.into(),
        uid: uid.into(),
        ..OwnerReference::default()
    };
    Lease {
        metadata: ObjectMeta {
            name: Some(name.into()),
            namespace: Some(NAMESPACE.into()),
            owner_references: Some(vec![owner]),
            ..ObjectMeta::default()
        },
        spec: Some(LeaseSpec {
            holder_identity: Some(name.into()),
            lease_duration_seconds: Some(seconds),
            renew_time: Some(MicroTime(now)),
            ..LeaseSpec::default()
        }),
    }
}
