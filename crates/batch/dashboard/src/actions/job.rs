//! Changes to an existing Job. Each write names its UID, so it cannot affect a newer namesake.

use axum::extract::{Path, Query, State};
use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt;
use piecework_batch_api::sweep::Continuation;
use piecework_client::untyped::ApiClient;
use piecework_jobs::{
    control::{self, request_cancellation},
    history::HistoryClient,
    object::requests,
};
use serde::Deserialize;
use serde_json::json;

use super::{ActionResponse, perform};
use crate::{
    ApiError, Gateway,
    error::JsonBody,
    views::{job_ref::find_job, runs::list_existing_runs},
};

pub(super) async fn set_suspended<const SUSPEND: bool>(
    State(gateway): State<Gateway>,
    target: JobTarget,
) -> ActionResponse {
    perform(gateway, async move |client| {
        let job = find_live_job(client, target).await?;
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
    target: JobTarget,
    body: JsonBody<ScaleRequest>,
) -> ActionResponse {
    let parallelism = body?.parallelism;
    perform(gateway, async move |client| {
        let job = find_live_job(client, target).await?;
        requests::patch_job_spec(client, &job, json!({"parallelism": parallelism})).await?;
        let name = job.name_any();
        client.report(&format!("job/{name} has parallelism {parallelism}"));
        Ok(Vec::new())
    })
    .await
}

pub(super) async fn cancel(State(gateway): State<Gateway>, target: JobTarget) -> ActionResponse {
    perform(gateway, async move |client| {
        let job = find_live_job(client, target).await?;
        let history = HistoryClient::discover_on_server(client).await?;
        client.report(&request_cancellation(client, &job, history.as_ref()).await?);
        Ok(Vec::new())
    })
    .await
}

/// Given the UID of an original Job, which may be gone, also deletes its reruns.
pub(super) async fn delete(State(gateway): State<Gateway>, target: JobTarget) -> ActionResponse {
    perform(gateway.clone(), async move |client| {
        let (Path((namespace, uid)), _) = &target;
        let mut jobs = Vec::new();
        for run in list_existing_runs(&gateway, namespace, uid).await? {
            let job = find_job(client, namespace, &run.run_name).await?;
            jobs.extend(job.filter(|job| job.metadata.uid.as_ref() == Some(&run.uid)));
        }
        if jobs.is_empty() {
            jobs.push(find_live_job(client, target).await?);
        }
        for job in &jobs {
            requests::delete_job(client, job).await?;
        }
        client.report(&format!("job/{} deleted", Continuation::from_job(&jobs[0]).name));
        Ok(Vec::new())
    })
    .await
}

/// The path has the Job's name, or its UID if the query has the name. The API cannot get by UID.
type JobTarget = (Path<(String, String)>, Query<NameQuery>);

#[derive(Deserialize)]
pub(super) struct NameQuery {
    name: Option<String>,
}

async fn find_live_job(client: &ApiClient, target: JobTarget) -> Result<Job, ApiError> {
    let (Path((namespace, reference)), Query(NameQuery { name })) = target;
    let Some(name) = name else {
        return Ok(requests::get_job(client, &namespace, &reference).await?);
    };
    let job = find_job(client, &namespace, &name).await?;
    job.filter(|job| job.metadata.uid.as_ref() == Some(&reference)).ok_or_else(|| {
        ApiError::not_found(format!("job/{reference} is not on the server; it may be deleted"))
    })
}
