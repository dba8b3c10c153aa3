//! Changes to a Job with its reruns.
//!
//! The path has the UID of any of its runs, and each write has that of the run that it changes. So
//! an action reaches a rerun that the page has not seen yet, but never a later Job of that name.

use axum::extract::{Path, State};
use k8s_openapi::api::batch::v1::Job;
use piecework_client::untyped::ApiClient;
use piecework_jobs::{
    control::{self, request_cancellation},
    history::HistoryClient,
    names::{self, Access, JobName},
    object::requests,
    sweep::Sweep,
};
use piecework_reconcile::job::conditions::is_finished;
use serde::Deserialize;
use serde_json::json;

use super::{ActionResponse, perform};
use crate::{ApiError, Gateway, error::JsonBody};

/// A namespace and a UID.
type JobTarget = Path<(String, String)>;

pub(super) async fn set_suspended<const SUSPEND: bool>(
    State(gateway): State<Gateway>,
    target: JobTarget,
) -> ActionResponse {
    perform(gateway, async move |client| {
        let sweep = find_target(client, target).await?;
        client.report(&control::set_job_suspended(client, require_newest(&sweep)?, SUSPEND).await?);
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
        let sweep = find_target(client, target).await?;
        let spec = json!({"parallelism": parallelism});
        requests::patch_job_spec(client, require_newest(&sweep)?, spec).await?;
        client.report(&format!("job/{} has parallelism {parallelism}", sweep.name()));
        Ok(Vec::new())
    })
    .await
}

pub(super) async fn cancel(State(gateway): State<Gateway>, target: JobTarget) -> ActionResponse {
    perform(gateway, async move |client| {
        let sweep = find_target(client, target).await?;
        let job = require_newest(&sweep)?;
        let history = HistoryClient::discover_on_server(client).await?;
        match request_cancellation(client, job, history.as_ref()).await? {
            answer if is_finished(job) => client.warn(&format!("{answer}; nothing was cancelled")),
            answer => client.report(&answer),
        }
        Ok(Vec::new())
    })
    .await
}

pub(super) async fn delete(State(gateway): State<Gateway>, target: JobTarget) -> ActionResponse {
    perform(gateway, async move |client| {
        let sweep = find_target(client, target).await?;
        let runs = sweep.list_existing().await?;
        if runs.is_empty() {
            return Err(describe_absence(&sweep));
        }
        for run in &runs {
            requests::delete_job(client, &run.job).await?;
        }
        client.report(&format!("job/{} deleted", sweep.name()));
        Ok(Vec::new())
    })
    .await
}

async fn find_target(
    client: &ApiClient,
    Path((namespace, uid)): JobTarget,
) -> Result<Sweep, ApiError> {
    let job = names::resolve(client, &namespace, &JobName::of_job(&uid), Access::Read).await?;
    if job.uid != uid {
        return Err(ApiError::not_found(format!("no Job has the UID {uid}; reload the page")));
    }
    Ok(Sweep::open_available(client, &job).await?.0.advance().await?)
}

fn require_newest(sweep: &Sweep) -> Result<&Job, ApiError> {
    sweep.newest.exists.then_some(&sweep.newest.job).ok_or_else(|| describe_absence(sweep))
}

fn describe_absence(sweep: &Sweep) -> ApiError {
    ApiError::not_found(format!("job/{} is only in the history; nothing was changed", sweep.name()))
}
