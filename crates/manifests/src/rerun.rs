//! Combines a rerun with the objects that it needs.

use piecework_api::items::INPUTS_LABEL;
use piecework_client::untyped::{ApiClient, Failure};
use piecework_jobs::{
    build::references,
    rerun::{RerunSpec, plan},
    submit::request::SubmitRequest,
};
use serde_json::Value;

use crate::{
    read::{read_all, read_on_thread},
    workload::Workload,
};

/// Builds a rerun with the objects in `files`, except their Jobs and CronJobs. Reports a note and
/// returns `None` if no item is left.
///
/// # Errors
///
/// Fails if the Job is unknown or unfinished, or if something that it needs is unavailable.
pub async fn prepare(
    client: &ApiClient,
    spec: &RerunSpec,
    files: Vec<String>,
    request: &SubmitRequest,
) -> Result<Option<Workload>, Failure> {
    let Some(rerun) = plan(client, &request.namespace, spec).await? else { return Ok(None) };
    let job = rerun.manifest.clone();
    let mut objects = read_supplied(client.clone(), files).await?;
    if request.is_ephemeral_server {
        let missing = references::find_missing(&job, &objects);
        if !missing.is_empty() {
            return Err(Failure::usage(format!(
                "job/{} needs {}, which history does not keep; pass a manifest with -f FILE",
                spec.job,
                missing.join(", ")
            )));
        }
    }
    objects.extend(rerun.copy_inputs().await?);
    objects.push(job);
    Ok(Some(Workload::from_objects(objects, false)))
}

async fn read_supplied(client: ApiClient, files: Vec<String>) -> Result<Vec<Value>, Failure> {
    if files.is_empty() {
        return Ok(Vec::new());
    }
    let mut objects = read_on_thread(move || read_all(&files, client.reporter())).await?;
    objects.retain(|object| {
        object["apiVersion"] != "batch/v1" && object["metadata"]["labels"][INPUTS_LABEL].is_null()
    });
    Ok(objects)
}
