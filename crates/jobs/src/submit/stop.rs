//! Removes the Jobs and Pods of an interrupted run.

use std::{collections::BTreeSet, pin::pin};

use futures::StreamExt;
use piecework_api::extensions::STOP_SIGNAL_ANNOTATION;
use piecework_client::untyped::{
    ApiClient, Failure, append_query,
    object::wait_for_deletion,
    watcher::{Change, follow, list},
};
use serde_json::json;

use super::created::{CreatedJob, delete};
use crate::{fields::is_command_job, limits::MAX_CONCURRENT_DELETES};

/// Asks the nodes to stop a command with `signal`. If that fails, it gets its usual stop signal.
async fn request_signal(client: &ApiClient, job: &CreatedJob, signal: &str) {
    let unfinished =
        [("fieldSelector", "status.phase!=Succeeded,status.phase!=Failed,spec.nodeName!=")];
    let Ok((pods, _)) = list(client, &append_query(&job.pods_path, &unfinished)).await else {
        return;
    };
    let patch = json!({"metadata": {"annotations": {STOP_SIGNAL_ANNOTATION: signal}}});
    let annotate = async |pod| drop(client.merge_patch(&job.pod_path(pod), &patch).await);
    futures::stream::iter(pods.iter().filter(|pod| job.owns(pod)))
        .for_each_concurrent(MAX_CONCURRENT_DELETES, annotate)
        .await;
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
        let Ok((pods, _)) = list(client, &job.pods_path).await else { continue };
        let force_delete = async |pod: &serde_json::Value| {
            let path = job.pod_path(pod);
            let _ = client
                .delete(
                    &path,
                    &json!({"apiVersion": "v1", "kind": "DeleteOptions", "gracePeriodSeconds": 0}),
                )
                .await;
        };
        futures::stream::iter(pods.iter().filter(|pod| job.owns(pod)))
            .for_each_concurrent(MAX_CONCURRENT_DELETES, force_delete)
            .await;
    }
}

async fn wait_for_pod_deletion(client: &ApiClient, job: &CreatedJob) -> Result<(), Failure> {
    let mut changes = pin!(follow(client, &job.pods_path));
    let mut remaining: BTreeSet<String> = BTreeSet::new();
    while let Some(change) = changes.next().await {
        let uid = |pod: &serde_json::Value| {
            pod["metadata"]["uid"].as_str().unwrap_or_default().to_string()
        };
        match change? {
            Change::Listed(pods) => {
                remaining = pods.iter().filter(|pod| job.owns(pod)).map(uid).collect()
            }
            Change::Changed(pod) if job.owns(&pod) => {
                remaining.insert(uid(&pod));
            }
            Change::Changed(pod) | Change::Deleted(pod) => {
                remaining.remove(&uid(&pod));
            }
        }
        if remaining.is_empty() {
            break;
        }
    }
    Ok(())
}
