//! Changes to an existing Job. Each write names its UID, so it cannot affect a newer namesake.

use axum::extract::{Path, State};
use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt;
use piecework_client::untyped::{ApiClient, watcher};
use piecework_jobs::{
    batch,
    control::{self, request_cancellation},
    history::HistoryClient,
};
use serde::Deserialize;
use serde_json::json;

use super::{ActionResponse, perform};
use crate::{ApiError, Gateway, error::JsonBody};

pub(super) async fn set_suspended<const SUSPEND: bool>(
    State(gateway): State<Gateway>,
    Path((namespace, reference)): Path<(String, String)>,
) -> ActionResponse {
    perform(gateway, async move |client| {
        let job = find_live_job(client, &namespace, &reference).await?;
        client.report(&control::set_job_suspended(client, &job, SUSPEND).await?);
        Ok(Vec::new())
    })
    .await
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ScaleRequest {
    parallelism: i32,
}

pub(super) async fn scale(
    State(gateway): State<Gateway>,
    Path((namespace, reference)): Path<(String, String)>,
    body: JsonBody<ScaleRequest>,
) -> ActionResponse {
    let parallelism = body?.parallelism;
    perform(gateway, async move |client| {
        let job = find_live_job(client, &namespace, &reference).await?;
        batch::patch_job_spec(client, &job, json!({"parallelism": parallelism})).await?;
        let name = job.name_any();
        client.report(&format!("job.batch/{name} has parallelism {parallelism}"));
        Ok(Vec::new())
    })
    .await
}

pub(super) async fn cancel(
    State(gateway): State<Gateway>,
    Path((namespace, reference)): Path<(String, String)>,
) -> ActionResponse {
    perform(gateway, async move |client| {
        let job = find_live_job(client, &namespace, &reference).await?;
        let history = HistoryClient::discover(client).await?;
        client.report(&request_cancellation(client, &job, history.as_ref()).await?);
        Ok(Vec::new())
    })
    .await
}

pub(super) async fn delete(
    State(gateway): State<Gateway>,
    Path((namespace, reference)): Path<(String, String)>,
) -> ActionResponse {
    perform(gateway, async move |client| {
        let job = find_live_job(client, &namespace, &reference).await?;
        batch::delete_job(client, &job).await?;
        client.report(&format!("job.batch/{} deleted", job.name_any()));
        Ok(Vec::new())
    })
    .await
}

/// Returns the existing Job whose name or UID is `reference`.
async fn find_live_job(
    client: &ApiClient,
    namespace: &str,
    reference: &str,
) -> Result<Job, ApiError> {
    // A UID is also a valid name, but must never select a Job that is named after it.
    let is_uid = reference.split('-').map(str::len).eq([8, 4, 4, 4, 12]);
    if !is_uid {
        return Ok(batch::get_job(client, namespace, reference).await?);
    }
    let (jobs, _) = watcher::list(client, &batch::jobs_path(namespace)).await?;
    let job = jobs.iter().find(|job| job["metadata"]["uid"] == reference).ok_or_else(|| {
        ApiError::not_found(format!("job/{reference} is not on the server; it may be deleted"))
    })?;
    Ok(batch::decode(job)?)
}
