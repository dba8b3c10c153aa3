//! Finds the Pods that run beside Jobs, such as a database, and makes the history keep their logs.

use std::{collections::BTreeMap, sync::Arc};

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use piecework_api::owner::GroupKind;
use piecework_batch_api::{
    history::{PARENT_JOB_LABEL, PARENT_JOB_UID_LABEL, SERVICE_LABEL},
    sweep::find_manifests,
};
use piecework_client::{
    path::{namespace_path, object_path},
    untyped::{ApiClient, Failure, append_query},
};
use piecework_reconcile::ownership;
use serde_json::json;

use crate::{object::requests::list_typed, submit::created::CreatedJob};

/// The selector for a temporary server, where any Pod without a Job is one of the user's services.
pub const ALL_SERVICES: &str = "!batch.kubernetes.io/job-name";

/// Lists the Pods that match a label selector, and are not the work of any Job.
pub(crate) async fn list(
    client: &ApiClient,
    namespace: &str,
    selector: &str,
) -> Result<Vec<Arc<Pod>>, Failure> {
    let path = append_query(&namespace_path::<Pod>(namespace), &[("labelSelector", selector)]);
    let mut pods = list_typed::<Pod>(client, &path).await?;
    pods.retain(|pod| {
        let controller = ownership::controller(&pod.metadata);
        !controller.is_some_and(|owner| GroupKind::JOB.matches(owner))
            && !pod.labels().contains_key(PARENT_JOB_UID_LABEL)
    });
    Ok(pods)
}

/// Labels the service Pods of a local run, so that their node reports them to the record of the
/// last of `jobs` in their namespace (spec/history.md 2). Call it before they are deleted.
///
/// # Errors
///
/// Fails if a request does.
pub async fn keep_logs(client: &ApiClient, jobs: &[CreatedJob]) -> Result<(), Failure> {
    let local = jobs.iter().filter(|created| find_manifests(&created.job).is_some());
    let last_jobs = BTreeMap::from_iter(local.map(|job| (&job.object.namespace, job)));
    for (namespace, job) in last_jobs {
        let patch = json!({"metadata": {"labels": {
            PARENT_JOB_LABEL: job.object.name,
            PARENT_JOB_UID_LABEL: job.uid,
            SERVICE_LABEL: "true",
        }}});
        for pod in list(client, namespace, ALL_SERVICES).await? {
            match client.merge_patch(&object_path::<Pod>(namespace, &pod.name_any()), &patch).await
            {
                Err(failure) if !failure.is_not_found() => return Err(failure),
                _ => {}
            }
        }
    }
    Ok(())
}
