//! Writes and error predicates shared by the controllers.
//!
//! Every write has a UID precondition. Deletions and metadata removals succeed if the object is
//! already gone.

use std::{collections::BTreeMap, fmt::Debug};

use futures::{StreamExt, stream};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use kube::{
    Error, Resource,
    api::{DeleteParams, DynamicObject, PostParams, Preconditions, PropagationPolicy},
};
use piecework_api::{pod::has_terminated, strategy::time};
use piecework_client::{
    Api,
    metadata_only::{self, StoredVersion},
    patch::{Patch, is_conflict, patch_status},
    path::find,
};
use piecework_codec::Codec;
use piecework_reconcile::ownership::ObjectRef;
use serde_json::{Value, json};

use crate::limits::{DISRUPTION_CONFLICTS, REQUESTS_PER_STAGE};

/// The field manager for all controller writes.
pub const FIELD_MANAGER: &str = "piecework-controllers";

/// Returns the parameters for POST and PUT requests.
pub fn post_params() -> PostParams {
    PostParams { field_manager: Some(FIELD_MANAGER.into()), ..PostParams::default() }
}

/// The result of a successful write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteOutcome {
    Applied,
    /// No object with this UID exists.
    AlreadyDeleted,
}

/// Removes a finalizer. Returns the new version, or `None` if the object no longer exists.
///
/// # Errors
///
/// Fails if the request fails, or if `if_unchanged` is set and the resource version differs.
pub async fn remove_finalizer<K>(
    api: &Api<K>,
    object: &ObjectRef,
    finalizer: &str,
    if_unchanged: bool,
) -> Result<Option<StoredVersion>, Error>
where
    K: Resource + Codec + Clone + Debug,
{
    let mut metadata = piecework_json::json!({
        "uid": object.uid,
        "$deleteFromPrimitiveList/finalizers": [finalizer],
    });
    if if_unchanged {
        metadata["resourceVersion"] = object.resource_version.clone().into();
    }
    match metadata_only::patch(
        api,
        &object.name,
        FIELD_MANAGER,
        &Patch::Strategic(piecework_json::json!({"metadata": metadata})),
    )
    .await
    {
        Ok(stored) => Ok(Some(stored)),
        Err(error) => resolve_error(api, object, error, if_unchanged).await.map(|_| None),
    }
}

/// Sets annotations of an object, unless it is gone or was recreated.
///
/// # Errors
///
/// Fails if the request fails for another reason.
pub async fn annotate<K>(
    api: &Api<K>,
    object: &ObjectRef,
    annotations: &BTreeMap<&'static str, String>,
) -> Result<(), Error>
where
    K: Resource + Codec + Clone + Debug,
{
    let mut metadata = piecework_json::json!({"uid": object.uid, "annotations": {}});
    for (name, value) in annotations {
        metadata["annotations"][*name] = value.clone().into();
    }
    let patch = Patch::Merge(piecework_json::json!({"metadata": metadata}));
    match metadata_only::patch(api, &object.name, FIELD_MANAGER, &patch).await {
        Ok(_) => Ok(()),
        Err(error) => resolve_error(api, object, error, false).await.map(drop),
    }
}

/// Removes owner references by UID, along with `finalizers`.
pub async fn drop_owners<K>(
    api: &Api<K>,
    object: &ObjectRef,
    owner_uids: &[String],
    finalizers: &[&str],
) -> Result<WriteOutcome, Error>
where
    K: Resource + Codec + Clone + Debug,
{
    let references: Vec<Value> =
        owner_uids.iter().map(|uid| json!({"$patch": "delete", "uid": uid})).collect();
    let mut metadata = json!({
        "uid": object.uid,
        "resourceVersion": object.resource_version,
        "ownerReferences": references,
    });
    if !finalizers.is_empty() {
        metadata["$deleteFromPrimitiveList/finalizers"] = json!(finalizers);
    }
    match metadata_only::patch(
        api,
        &object.name,
        FIELD_MANAGER,
        &Patch::Strategic(json!({"metadata": metadata})),
    )
    .await
    {
        Ok(_) => Ok(WriteOutcome::Applied),
        Err(error) => resolve_error(api, object, error, true).await,
    }
}

/// Builds the `DisruptionTarget` condition, which lets a Job distinguish disruptions from failures.
/// `generation` becomes `observedGeneration`.
pub fn build_disruption_target(
    generation: Option<i64>,
    reason: &str,
    message: &str,
    now: Timestamp,
) -> Value {
    let mut condition = json!({
        "type": "DisruptionTarget",
        "status": "True",
        "reason": reason,
        "message": message,
        "lastTransitionTime": time(now),
    });
    if let Some(generation) = generation {
        condition["observedGeneration"] = Value::from(generation);
    }
    condition
}

/// Adds `target`, a condition from [`build_disruption_target`], to a Pod that is about to be
/// deleted.
///
/// Returns `false` if the Pod finished or was replaced in the meantime, so that a real failure is
/// not mistaken for a disruption.
///
/// # Errors
///
/// Fails if a request fails, including when the Pod is not found.
pub async fn mark_disrupted(api: &Api<Pod>, pod: &ObjectRef, target: Value) -> Result<bool, Error> {
    let mark = |metadata: Value| {
        Patch::Strategic(json!({"metadata": metadata, "status": {"conditions": [target]}}))
    };
    let mut version = pod.resource_version.clone();
    for _ in 0..DISRUPTION_CONFLICTS {
        let conditional = mark(json!({"uid": pod.uid, "resourceVersion": version}));
        match patch_status::<Pod>(api, &pod.name, FIELD_MANAGER, &conditional).await {
            Err(error) if is_conflict(&error) => {}
            result => return result.map(|_| true),
        }
        match find(api, &pod.name).await? {
            Some(current)
                if current.metadata.uid.as_deref() == Some(pod.uid.as_str())
                    && !has_terminated(&current) =>
            {
                version = current.metadata.resource_version.unwrap_or_default();
            }
            _ => return Ok(false),
        }
    }
    // Drop the version check, so that constant updates cannot block an eviction.
    let unconditional = mark(json!({"uid": pod.uid}));
    patch_status::<Pod>(api, &pod.name, FIELD_MANAGER, &unconditional).await.map(|_| true)
}

/// Deletes the object with its default grace period.
///
/// # Errors
///
/// Fails if the request fails, unless the object is already deleted.
pub async fn delete<K>(
    api: &Api<K>,
    object: &ObjectRef,
    propagation: PropagationPolicy,
) -> Result<WriteOutcome, Error>
where
    K: Resource + Codec + Clone + Debug,
{
    delete_with_preconditions(
        api,
        object,
        DeleteParams { propagation_policy: Some(propagation), ..DeleteParams::default() },
        false,
    )
    .await
}

/// Deletes the object with the propagation policy that its finalizers or its kind select.
///
/// # Errors
///
/// Fails if the request fails, unless the object is already deleted.
pub async fn delete_with_own_policy(
    api: &Api<DynamicObject>,
    object: &ObjectRef,
) -> Result<WriteOutcome, Error> {
    delete_with_preconditions(api, object, DeleteParams::default(), false).await
}

/// Deletes the Pod without a grace period, preserving any earlier propagation policy.
///
/// # Errors
///
/// Fails if the request fails, unless the Pod is already deleted.
pub async fn force_delete(api: &Api<Pod>, pod: &ObjectRef) -> Result<WriteOutcome, Error> {
    delete_with_preconditions(api, pod, DeleteParams::default().grace_period(0), false).await
}

/// Deletes the Pod with a grace period of one second. Unlike after [`force_delete`], it keeps its
/// capacity until its processes have ended.
///
/// # Errors
///
/// Fails if the request fails, unless the Pod is already deleted.
pub async fn cut_grace_period(api: &Api<Pod>, pod: &ObjectRef) -> Result<WriteOutcome, Error> {
    delete_with_preconditions(api, pod, DeleteParams::default().grace_period(1), false).await
}

/// Deletes the object only if it is unchanged, so that a concurrently orphaned or adopted object
/// survives.
pub async fn delete_if_unchanged<K>(
    api: &Api<K>,
    object: &ObjectRef,
    propagation: PropagationPolicy,
) -> Result<WriteOutcome, Error>
where
    K: Resource + Codec + Clone + Debug,
{
    delete_with_preconditions(
        api,
        object,
        DeleteParams { propagation_policy: Some(propagation), ..DeleteParams::default() },
        true,
    )
    .await
}

async fn delete_with_preconditions<K>(
    api: &Api<K>,
    object: &ObjectRef,
    parameters: DeleteParams,
    if_unchanged: bool,
) -> Result<WriteOutcome, Error>
where
    K: Resource + Codec + Clone + Debug,
{
    let preconditions = Preconditions {
        uid: Some(object.uid.clone()),
        resource_version: if_unchanged.then(|| object.resource_version.clone()),
    };
    let parameters = parameters.preconditions(preconditions);
    match metadata_only::delete(api, &object.name, &parameters).await {
        Ok(()) => Ok(WriteOutcome::Applied),
        Err(error) => resolve_error(api, object, error, if_unchanged).await,
    }
}

/// Runs all requests with bounded concurrency.
///
/// # Errors
///
/// Returns the first error, after all requests have finished.
pub async fn run_all<R, E, F>(requests: Vec<F>) -> Result<(), E>
where
    F: Future<Output = Result<R, E>>,
{
    let outcomes: Vec<Result<R, E>> =
        stream::iter(requests).buffered(REQUESTS_PER_STAGE).collect().await;
    outcomes.into_iter().try_for_each(|outcome| outcome.map(drop))
}

/// Returns the server's message, without the `Status` debug dump that kube appends.
pub fn format_error_message(error: &Error) -> String {
    match error {
        Error::Api(status) if !status.message.is_empty() => status.message.clone(),
        other => other.to_string(),
    }
}

/// Returns `true` if the write may have been applied: there was no response, or a gateway or etcd
/// failed.
pub fn has_unknown_outcome(error: &kube::Error) -> bool {
    match error {
        kube::Error::Api(status) => {
            matches!(status.code, 502 | 504)
                || (status.code == 500 && status.message.contains("etcdserver:"))
        }
        _ => true,
    }
}

/// Returns `true` if a create was rejected because its namespace is terminating (spec/jobs.md 4.8).
pub fn is_namespace_terminating(error: &Error) -> bool {
    let Error::Api(status) = error else { return false };
    status
        .details
        .iter()
        .flat_map(|details| &details.causes)
        .any(|cause| cause.reason == "NamespaceTerminating")
}

/// Converts a write error to success if the object is deleted. If `if_unchanged` is set, conflicts
/// are always returned.
async fn resolve_error<K>(
    api: &Api<K>,
    object: &ObjectRef,
    error: Error,
    if_unchanged: bool,
) -> Result<WriteOutcome, Error>
where
    K: Resource + Codec + Clone + Debug,
{
    if if_unchanged && is_conflict(&error) {
        return Err(error);
    }
    metadata_only::ignore_if_deleted(api, &object.name, &object.uid, error)
        .await
        .map(|()| WriteOutcome::AlreadyDeleted)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use piecework_api::pod::condition;
    use piecework_apiserver::{ApiServer, Identity, Options, pki::Pki};
    use piecework_store::{EmbeddedOptions, EmbeddedStore};

    use super::*;

    #[tokio::test]
    async fn does_not_mark_finished_pod_as_disrupted() {
        let directory = tempfile::tempdir().unwrap();
        let store =
            EmbeddedStore::open(&directory.path().join("store"), EmbeddedOptions::default())
                .unwrap();
        let pki = Pki::open(directory.path()).unwrap();
        let kubelet_client =
            pki.build_client_config("system:apiserver", &["system:masters"]).unwrap();
        let token_key = pki.load_token_key().unwrap();
        let server = ApiServer::new(Options {
            store,
            advertise: "127.0.0.1:6443".into(),
            kubelet_client,
            token_key,
        })
        .await
        .unwrap();
        let client = kube::Client::new(
            server.in_process_router(Identity::new("admin", &["system:masters"])),
            "default",
        );
        let api: Api<Pod> = Api::default_namespaced(client);
        for (name, phase, expected) in [("runs", "Running", true), ("failed", "Failed", false)] {
            let pod = json!({
                "metadata": {"name": name},
                "spec": {"containers": [{"name": "c", "image": "i"}]},
            });
            let created = api
                .create(&post_params(), &piecework_codec::from_value(pod).unwrap())
                .await
                .unwrap();
            patch_status::<Pod>(
                &api,
                name,
                "agent",
                &Patch::Merge(json!({"status": {"phase": phase}})),
            )
            .await
            .unwrap();
            let target = build_disruption_target(
                None,
                "DeletionByTaintManager",
                "why",
                Timestamp::UNIX_EPOCH,
            );
            let marked = mark_disrupted(&api, &ObjectRef::from_meta(&created.metadata), target)
                .await
                .unwrap();
            let stored = api.get(name).await.unwrap();
            assert_eq!(
                (marked, condition(&stored, "DisruptionTarget").is_some()),
                (expected, expected),
                "{phase}"
            );
        }
    }
}
