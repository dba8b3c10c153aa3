//! Typed requests for Jobs and CronJobs, which need no discovery.

use std::sync::Arc;

use k8s_openapi::api::batch::v1::{CronJob, Job};
use kube::ResourceExt;
use piecework_batch_api::sweep::Continuation;
use piecework_client::{
    path::object_path,
    untyped::{ApiClient, Failure, append_query, watcher::list},
};
use piecework_codec::Codec;
use piecework_reconcile::job::conditions::is_finished;
use serde_json::{Value, json};

use crate::suggestion::suggest_for;

/// Fetches a Job.
pub async fn get_job(client: &ApiClient, namespace: &str, name: &str) -> Result<Job, Failure> {
    decode(&client.get(&object_path::<Job>(namespace, name)).await?)
}

/// Fetches a CronJob.
pub async fn get_cron_job(
    client: &ApiClient,
    namespace: &str,
    name: &str,
) -> Result<CronJob, Failure> {
    decode(&client.get(&object_path::<CronJob>(namespace, name)).await?)
}

/// Merges `spec` into the spec of an unfinished Job.
///
/// # Errors
///
/// Fails if the Job has finished or was recreated, or if the request fails.
pub async fn patch_job_spec(client: &ApiClient, job: &Job, spec: Value) -> Result<(), Failure> {
    if is_finished(job) {
        let name = Continuation::from_job(job).name;
        let rerun = suggest_for(client, job, &["rerun", &name]);
        return Err(Failure::usage(format!(
            "job/{name} has already finished; `{rerun}` runs it again"
        )));
    }
    patch_job(client, job, json!({"spec": spec})).await
}

/// Sends a merge patch, which the server rejects if another Job has taken the name.
pub(crate) async fn patch_job(
    client: &ApiClient,
    job: &Job,
    mut patch: Value,
) -> Result<(), Failure> {
    patch["metadata"]["uid"] = json!(job.metadata.uid);
    let path = object_path::<Job>(&job.namespace().unwrap_or_default(), &job.name_any());
    client.merge_patch(&path, &patch).await.map(drop)
}

/// Deletes a Job, and its Pods in the background.
///
/// # Errors
///
/// Fails if the Job is gone or was recreated, or if the request fails.
pub async fn delete_job(client: &ApiClient, job: &Job) -> Result<(), Failure> {
    let options =
        json!({"propagationPolicy": "Background", "preconditions": {"uid": job.metadata.uid}});
    let path = object_path::<Job>(&job.namespace().unwrap_or_default(), &job.name_any());
    client.delete(&path, &options).await.map(drop)
}

/// Converts a response to its Kubernetes type.
///
/// # Errors
///
/// Fails if it does not match the type.
pub fn decode<T: Codec>(object: &Value) -> Result<T, Failure> {
    piecework_codec::from_value(object)
        .map_err(|error| Failure::usage(format!("the server sent an invalid object: {error}")))
}

/// Fetches and decodes all pages of a list.
///
/// # Errors
///
/// Fails if a request fails or an item does not match the type.
pub async fn list_typed<T: Codec>(client: &ApiClient, path: &str) -> Result<Vec<Arc<T>>, Failure> {
    list(client, path).await?.0.iter().map(|item| decode(item).map(Arc::new)).collect()
}

/// Returns `true` if the Job has at least one Pod.
pub async fn has_pods(client: &ApiClient, job: &Job) -> Result<bool, Failure> {
    let path = append_query(&crate::object::fields::build_pods_path(job), &[("limit", "1")]);
    Ok(client.get(&path).await?["items"][0].is_object())
}
