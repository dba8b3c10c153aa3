//! Removes the Jobs and Pods of an interrupted run.

use std::collections::BTreeSet;

use futures::StreamExt;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use piecework_api::extensions::STOP_SIGNAL_ANNOTATION;
use piecework_client::untyped::{ApiClient, Failure, object::wait_for_deletion};
use serde_json::json;

use super::created::{CreatedJob, delete};
use crate::{
    fields::{is_command_job, owns},
    limits::MAX_CONCURRENT_DELETES,
    watch::{Update, watch},
};

/// Asks the nodes to stop a command with `signal`. If that fails, it gets its usual stop signal.
async fn request_signal(client: &ApiClient, job: &CreatedJob, signal: &str) {
    let unfinished = "status.phase!=Succeeded,status.phase!=Failed,spec.nodeName!=";
    let Ok(pods) = job.list_pods(client, unfinished).await else { return };
    let patch = json!({"metadata": {"annotations": {STOP_SIGNAL_ANNOTATION: signal}}});
    let annotate = async |pod| drop(client.merge_patch(&job.pod_path(pod), &patch).await);
    futures::stream::iter(&pods).for_each_concurrent(MAX_CONCURRENT_DELETES, annotate).await;
}

/// Deletes `jobs` and waits until their Pods are gone. Commands get `signal`, such as `SIGINT`.
///
/// # Errors
///
/// Fails if a deletion or a watch fails.
pub async fn delete_jobs_and_wait(
    client: &ApiClient,
    jobs: &[CreatedJob],
    signal: Option<&str>,
) -> Result<(), Failure> {
    for job in jobs {
        if let Some(signal) = signal.filter(|_| is_command_job(&job.job)) {
            request_signal(client, job, signal).await;
        }
        match delete(client, job).await {
            Ok(()) => {}
            Err(failure) if failure.is_not_found() || failure.code() == 409 => {}
            Err(failure) => return Err(failure),
        }
    }
    for job in jobs {
        wait_for_deletion(client, &job.object, &job.uid).await?;
        wait_for_pod_deletion(client, job).await?;
    }
    Ok(())
}

/// Deletes the Pods without a grace period. Errors are ignored, because graceful deletion is
/// already under way.
pub async fn force_delete_pods(client: &ApiClient, jobs: &[CreatedJob]) {
    for job in jobs {
        let Ok(pods) = job.list_pods(client, "").await else { continue };
        let options = json!({"apiVersion": "v1", "kind": "DeleteOptions", "gracePeriodSeconds": 0});
        let force_delete = async |pod| drop(client.delete(&job.pod_path(pod), &options).await);
        futures::stream::iter(&pods)
            .for_each_concurrent(MAX_CONCURRENT_DELETES, force_delete)
            .await;
    }
}

async fn wait_for_pod_deletion(client: &ApiClient, job: &CreatedJob) -> Result<(), Failure> {
    let mut changes = watch::<Pod>(client, &job.pods_path);
    let mut remaining = BTreeSet::new();
    while let Some(change) = changes.next().await {
        match change? {
            Update::Listed(pods) => {
                remaining = pods.iter().filter(|pod| owns(&job.job, pod)).map(Pod::uid).collect()
            }
            Update::Changed(pod) if owns(&job.job, &pod) => {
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
