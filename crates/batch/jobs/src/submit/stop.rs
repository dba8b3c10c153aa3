//! Stops the Jobs and Pods of an interrupted run.

use std::collections::BTreeSet;

use futures::StreamExt;
use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
use kube::ResourceExt;
use piecework_api::pod::has_terminated;
use piecework_batch_api::{attempts::is_command, extensions::STOP_SIGNAL_ANNOTATION};
use piecework_client::{
    path::namespace_path,
    untyped::{ApiClient, Failure, append_query, object::wait_for_deletion},
};
use piecework_reconcile::job::conditions::is_finished;
use serde_json::json;

use super::created::{CreatedJob, delete};
use crate::{
    control::{can_cancel, request_cancellation},
    limits::MAX_CONCURRENT_DELETES,
    object::{
        fields::owns,
        requests::patch_job,
        status::is_parallel,
        watch::{Update, watch},
    },
};

const UNFINISHED: &str = "status.phase!=Succeeded,status.phase!=Failed,spec.nodeName!=";

/// Returns whether stopping `job` cancels it, because deleting it would delete its finished items.
pub fn keeps_job(job: &CreatedJob) -> bool {
    job.is_on_kubernetes && can_cancel(&job.job)
}

/// Asks the nodes to stop a command with `signal`. If that fails, it gets its usual stop signal.
async fn request_signal(client: &ApiClient, job: &CreatedJob, signal: &str) {
    let patch = json!({"metadata": {"annotations": {STOP_SIGNAL_ANNOTATION: signal}}});
    if !job.is_on_kubernetes && is_parallel(&job.job) {
        // This one request keeps items from starting while each Pod gets its own.
        let _ = patch_job(client, &job.job, patch.clone()).await;
    }
    let Ok(pods) = job.list_pods(client, UNFINISHED).await else { return };
    let annotate = async |pod| drop(client.merge_patch(&job.pod_path(pod), &patch).await);
    futures::stream::iter(&pods).for_each_concurrent(MAX_CONCURRENT_DELETES, annotate).await;
}

/// Deletes or [cancels](keeps_job) `jobs`, and waits until their Pods have ended. Commands get
/// `signal`, such as `SIGINT`.
pub async fn stop_jobs_and_wait(
    client: &ApiClient,
    jobs: &[CreatedJob],
    signal: Option<&str>,
) -> Result<(), Failure> {
    for job in jobs {
        if let Some(signal) = signal.filter(|_| is_command(&job.job.metadata)) {
            request_signal(client, job, signal).await;
        }
        let result = match keeps_job(job) {
            true => request_cancellation(client, &job.job, None).await.map(drop),
            false => delete(client, job).await,
        };
        match result {
            Ok(()) => {}
            Err(failure) if failure.is_not_found() || failure.code() == 409 => {}
            Err(failure) => return Err(failure),
        }
    }
    for job in jobs {
        match keeps_job(job) {
            true => wait_for_end(client, job).await?,
            false => wait_for_deletion(client, &job.object, &job.uid).await?,
        }
        wait_for_pods(client, job).await?;
    }
    Ok(())
}

async fn wait_for_end(client: &ApiClient, created: &CreatedJob) -> Result<(), Failure> {
    let selector = format!("metadata.name={}", created.object.name);
    let path = append_query(
        &namespace_path::<Job>(&created.object.namespace),
        &[("fieldSelector", &selector)],
    );
    let is_active = |job: &Job| job.uid().as_ref() == Some(&created.uid) && !is_finished(job);
    let mut changes = watch::<Job>(client, &path);
    while let Some(change) = changes.next().await {
        if !change?.into_existing().iter().any(is_active) {
            break;
        }
    }
    Ok(())
}

/// Deletes the unfinished Pods without a grace period. Errors are ignored, because graceful
/// deletion is already under way.
pub async fn force_delete_pods(client: &ApiClient, jobs: &[CreatedJob]) {
    for job in jobs {
        let Ok(pods) = job.list_pods(client, UNFINISHED).await else { continue };
        let options = json!({"apiVersion": "v1", "kind": "DeleteOptions", "gracePeriodSeconds": 0});
        let force_delete = async |pod| drop(client.delete(&job.pod_path(pod), &options).await);
        futures::stream::iter(&pods)
            .for_each_concurrent(MAX_CONCURRENT_DELETES, force_delete)
            .await;
    }
}

async fn wait_for_pods(client: &ApiClient, job: &CreatedJob) -> Result<(), Failure> {
    let is_awaited = |pod: &Pod| owns(&job.job, pod) && !(keeps_job(job) && has_terminated(pod));
    let mut changes = watch::<Pod>(client, &job.pods_path);
    let mut remaining = BTreeSet::new();
    while let Some(change) = changes.next().await {
        match change? {
            Update::Listed(pods) => {
                remaining = pods.iter().filter(|pod| is_awaited(pod)).map(Pod::uid).collect()
            }
            Update::Changed(pod) if is_awaited(&pod) => {
                remaining.insert(pod.uid());
            }
            Update::Changed(pod) | Update::Deleted(pod) => {
                remaining.remove(&pod.uid());
            }
        }
        if remaining.is_empty() {
            break;
        }
    }
    Ok(())
}
