//! Writes that several shells make (finalizers, owner references, disruptions, deletions), and what an answer means.
//!
//! In: an `Api`, the object a decision was made on. Out: what the server said; "it is gone already" counts as done. Never: a write without
//! a UID precondition.

use crate::limits::{DISRUPTION_CONFLICTS, REQUESTS_PER_STAGE};
use futures::{StreamExt, stream};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use kube::{
    Error, Resource,
    api::{DeleteParams, PostParams, Preconditions, PropagationPolicy},
};
use piecework_api::{pod::has_ended, strategy::time};
use piecework_client::Api;
use piecework_client::{
    metadata_only::{self, Written},
    patch::{Patch, is_conflict, patch_status},
    path::find,
};
use piecework_codec::Codec;
use piecework_reconcile::ownership::ObjectRef;
use serde_json::{Value, json};
use std::fmt::Debug;

/// Field manager of all that controllers write.
pub const FIELD_MANAGER: &str = "piecework-controllers";

/// For POST and PUT.
pub fn parameters() -> PostParams {
    PostParams { field_manager: Some(FIELD_MANAGER.into()), ..PostParams::default() }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Done {
    Now,
    /// The object, or the object of that UID, does not exist any more.
    WasGone,
}

/// Removes one finalizer; with `unchanged` only if the object is still as the decision saw it. Out: its new version, or None when it
/// was gone.
pub async fn remove_finalizer<K>(api: &Api<K>, object: &ObjectRef, finalizer: &str, unchanged: bool) -> Result<Option<Written>, Error>
where
    K: Resource + Codec + Clone + Debug,
{
    let mut metadata = piecework_json::json!({"uid": object.uid, "$deleteFromPrimitiveList/finalizers": [finalizer]});
    if unchanged {
        metadata["resourceVersion"] = object.resource_version.clone().into();
    }
    match metadata_only::patch(api, &object.name, FIELD_MANAGER, &Patch::Strategic(piecework_json::json!({"metadata": metadata}))).await {
        Ok(stored) => Ok(Some(stored)),
        Err(error) => finish(api, object, error, unchanged).await.map(|_| None),
    }
}

/// Removes owner references by UID, if the object is still as the decision saw it.
pub async fn drop_owners<K>(api: &Api<K>, object: &ObjectRef, owner_uids: &[String], finalizers: &[&str]) -> Result<Done, Error>
where
    K: Resource + Codec + Clone + Debug,
{
    let references: Vec<Value> = owner_uids.iter().map(|uid| json!({"$patch": "delete", "uid": uid})).collect();
    let mut metadata = json!({"uid": object.uid, "resourceVersion": object.resource_version, "ownerReferences": references});
    if !finalizers.is_empty() {
        metadata["$deleteFromPrimitiveList/finalizers"] = json!(finalizers);
    }
    match metadata_only::patch(api, &object.name, FIELD_MANAGER, &Patch::Strategic(json!({"metadata": metadata}))).await {
        Ok(_) => Ok(Done::Now),
        Err(error) => finish(api, object, error, true).await,
    }
}

/// The condition by which a Job tells a Pod that had to leave from one that failed. `generation`: that of the Pod the decision was made on.
pub fn disruption_target(generation: Option<i64>, reason: &str, message: &str, now: Timestamp) -> Value {
    let mut condition =
        json!({"type": "DisruptionTarget", "status": "True", "reason": reason, "message": message, "lastTransitionTime": time(now)});
    if let Some(generation) = generation {
        condition["observedGeneration"] = Value::from(generation);
    }
    condition
}

/// Says why the Pod has to leave; to be followed by its deletion. `target`: the condition, made by `disruption_target`. Out: false if it
/// has ended or gone since the decision. With the condition its Job would take a real failure for a disruption.
pub async fn disrupt(api: &Api<Pod>, pod: &ObjectRef, target: Value) -> Result<bool, Error> {
    let mark = |metadata: Value| Patch::Strategic(json!({"metadata": metadata, "status": {"conditions": [target]}}));
    let mut version = pod.resource_version.clone();
    for _ in 0..DISRUPTION_CONFLICTS {
        let as_seen = mark(json!({"uid": pod.uid, "resourceVersion": version}));
        match patch_status::<Pod>(api, &pod.name, FIELD_MANAGER, &as_seen).await {
            Err(error) if is_conflict(&error) => {}
            written => return written.map(|_| true),
        }
        match find(api, &pod.name).await? {
            Some(found) if found.metadata.uid.as_deref() == Some(pod.uid.as_str()) && !has_ended(&found) => {
                version = found.metadata.resource_version.unwrap_or_default();
            }
            _ => return Ok(false),
        }
    }
    // Or whoever changes a Pod all the time would keep it on its node.
    let anyway = mark(json!({"uid": pod.uid}));
    patch_status::<Pod>(api, &pod.name, FIELD_MANAGER, &anyway).await.map(|_| true)
}

/// DELETE of exactly that object, with its own grace period.
pub async fn delete<K>(api: &Api<K>, object: &ObjectRef, propagation: PropagationPolicy) -> Result<Done, Error>
where
    K: Resource + Codec + Clone + Debug,
{
    delete_if(api, object, DeleteParams { propagation_policy: Some(propagation), ..DeleteParams::default() }, false).await
}

/// DELETE of exactly that Pod, without a grace period. What becomes of its dependents stays as somebody has chosen it.
pub async fn delete_at_once(api: &Api<Pod>, pod: &ObjectRef) -> Result<Done, Error> {
    delete_if(api, pod, DeleteParams::default().grace_period(0), false).await
}

/// DELETE of that object if it is still as the decision saw it. For decisions about its owners: one whose reference was dropped in the
/// meantime (orphaned, or adopted by another owner) must live.
pub async fn delete_as_seen<K>(api: &Api<K>, object: &ObjectRef, propagation: PropagationPolicy) -> Result<Done, Error>
where
    K: Resource + Codec + Clone + Debug,
{
    delete_if(api, object, DeleteParams { propagation_policy: Some(propagation), ..DeleteParams::default() }, true).await
}

async fn delete_if<K>(api: &Api<K>, object: &ObjectRef, parameters: DeleteParams, versioned: bool) -> Result<Done, Error>
where
    K: Resource + Codec + Clone + Debug,
{
    let preconditions =
        Preconditions { uid: Some(object.uid.clone()), resource_version: versioned.then(|| object.resource_version.clone()) };
    let parameters = parameters.preconditions(preconditions);
    match metadata_only::delete(api, &object.name, &parameters).await {
        Ok(()) => Ok(Done::Now),
        Err(error) => finish(api, object, error, versioned).await,
    }
}

/// Runs all, a bounded number at a time; the first error is told when all have ended.
pub async fn each<R, E, F>(requests: Vec<F>) -> Result<(), E>
where
    F: Future<Output = Result<R, E>>,
{
    let outcomes: Vec<Result<R, E>> = stream::iter(requests).buffered(REQUESTS_PER_STAGE).collect().await;
    outcomes.into_iter().try_for_each(|outcome| outcome.map(drop))
}

/// The server's own words; kube's text repeats the whole Status in the notation of a debugger.
pub fn said(error: &Error) -> String {
    match error {
        Error::Api(status) if !status.message.is_empty() => status.message.clone(),
        other => other.to_string(),
    }
}

/// No answer has come, or that of somebody who got none: a gateway, or a server from its store.
pub fn may_have_happened(error: &kube::Error) -> bool {
    match error {
        kube::Error::Api(status) => matches!(status.code, 502 | 504) || (status.code == 500 && status.message.contains("etcdserver:")),
        _ => true,
    }
}

/// A creation refused because the namespace is going away is no news (spec/jobs.md 4.8).
pub fn namespace_terminating(error: &Error) -> bool {
    let Error::Api(status) = error else { return false };
    status.details.iter().flat_map(|details| &details.causes).any(|cause| cause.reason == "NamespaceTerminating")
}

/// What a refused write means. `versioned`: a conflict is the caller's, for whom the object is not as the decision saw it any more.
async fn finish<K>(api: &Api<K>, object: &ObjectRef, error: Error, versioned: bool) -> Result<Done, Error>
where
    K: Resource + Codec + Clone + Debug,
{
    if versioned && is_conflict(&error) {
        return Err(error);
    }
    metadata_only::unless_gone(api, &object.name, &object.uid, error).await.map(|()| Done::WasGone)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use piecework_api::pod::condition;
    use piecework_apiserver::{ApiServer, Identity, Options, pki::Pki};
    use piecework_store::{EmbeddedOptions, EmbeddedStore};

    #[tokio::test]
    async fn a_pod_that_has_ended_meanwhile_is_not_disrupted() {
        let directory = tempfile::tempdir().unwrap();
        let store = EmbeddedStore::open(&directory.path().join("store"), EmbeddedOptions::default()).unwrap();
        let pki = Pki::open(directory.path()).unwrap();
        let kubelet_client = pki.client_config("system:apiserver", &["system:masters"]).unwrap();
        let token_key = pki.token_key().unwrap();
        let server = ApiServer::new(Options { store, advertise: "127.0.0.1:6443".into(), kubelet_client, token_key }).await.unwrap();
        let client = kube::Client::new(server.in_process(Identity::new("admin", &["system:masters"])), "default");
        let api: Api<Pod> = Api::default_namespaced(client);
        for (name, phase, expected) in [("runs", "Running", true), ("failed", "Failed", false)] {
            let pod = json!({"metadata": {"name": name}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
            let seen = api.create(&parameters(), &piecework_codec::from_value(pod).unwrap()).await.unwrap();
            patch_status::<Pod>(&api, name, "agent", &Patch::Merge(json!({"status": {"phase": phase}}))).await.unwrap();
            let target = disruption_target(None, "DeletionByTaintManager", "why", Timestamp::UNIX_EPOCH);
            let leaves = disrupt(&api, &ObjectRef::of(&seen.metadata), target).await.unwrap();
            let stored = api.get(name).await.unwrap();
            assert_eq!((leaves, condition(&stored, "DisruptionTarget").is_some()), (expected, expected), "{phase}");
        }
    }
}
