//! Checks the successes of a command that runs on Kubernetes without a launcher (ADR 0062).
//!
//! Kubernetes counts a program as successful if it is stopped and then exits with 0. Its Pod is
//! removed, so only the Pods that remain prove a success.

use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
use kube::ResourceExt;
use piecework_api::pod::phase;
use piecework_batch_api::sweep::Continuation;
use piecework_client::{
    path::namespace_path,
    untyped::{ApiClient, Failure, append_query},
};

use crate::{
    object::{
        access::job_status,
        requests::list_typed,
        status::{is_false_success, lacks_launcher},
    },
    suggestion::suggest_for,
};

/// Checks that no success of `job` can be that of a stopped program.
///
/// # Errors
///
/// Fails with [`Failure::Incomplete`] if one can.
pub async fn confirm_successes(client: &ApiClient, job: &Job) -> Result<(), Failure> {
    let counted = job_status(job).succeeded.unwrap_or(0).unsigned_abs() as usize;
    if counted == 0 || !lacks_launcher(job) || client.is_piecework().await? {
        return Ok(());
    }
    let path = namespace_path::<Pod>(&job.namespace().unwrap_or_default());
    let selector = format!("batch.kubernetes.io/controller-uid={}", job.uid().unwrap_or_default());
    let path = append_query(&path, &[("labelSelector", &selector)]);
    let mut pods = list_typed::<Pod>(client, &path).await?;
    pods.retain(|pod| phase(pod) == "Succeeded" && !is_false_success(job, pod));
    if pods.len() >= counted {
        return Ok(());
    }
    Err(Failure::Incomplete(format!(
        "a Pod of job/{} was deleted, so its program may have been stopped before it \
         finished; run all items again with `{}`",
        job.name_any(),
        suggest_for(client, job, &["rerun", &Continuation::from_job(job).name])
    )))
}
