//! Creates Jobs from a manifest or from an earlier Job.

use axum::extract::{Path, State};
use http::StatusCode;
use piecework_client::untyped::ERROR_LABEL;
use piecework_explain::text::count;
use piecework_manifests::detached::{self, Problem, SubmitError};
use serde::Deserialize;

use super::{ActionResponse, perform};
use crate::{
    ApiError, Gateway,
    error::{Cause, JsonBody},
    form::parse_limits,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct SubmitRequest {
    manifest: String,
    #[serde(default)]
    dry_run: bool,
}

pub(super) async fn submit(
    State(gateway): State<Gateway>,
    Path(namespace): Path<String>,
    body: JsonBody<SubmitRequest>,
) -> ActionResponse {
    gateway.mode.check_new_work()?;
    let SubmitRequest { manifest, dry_run } = body?.0;
    perform(gateway, async move |client| {
        Ok(detached::submit_manifest(client, &namespace, &manifest, dry_run).await?)
    })
    .await
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct RerunRequest {
    failed_only: bool,
    #[serde(default)]
    cpus: String,
    #[serde(default)]
    memory: String,
    #[serde(default)]
    timeout: String,
}

pub(super) async fn rerun(
    State(gateway): State<Gateway>,
    Path((namespace, reference)): Path<(String, String)>,
    body: JsonBody<RerunRequest>,
) -> ActionResponse {
    gateway.mode.check_new_work()?;
    let RerunRequest { failed_only, cpus, memory, timeout } = body?.0;
    let changes = parse_limits(&cpus, &memory, &timeout)?;
    let caller = gateway.caller.as_deref().cloned();
    perform(gateway, async move |client| {
        Ok(detached::submit_rerun(client, &namespace, &reference, failed_only, changes, caller)
            .await?)
    })
    .await
}

impl From<SubmitError> for ApiError {
    fn from(error: SubmitError) -> Self {
        match error {
            SubmitError::Request(failure) => failure.into(),
            SubmitError::Submission(error) => {
                Self::bad_request(error.message.trim_start_matches(ERROR_LABEL))
            }
            SubmitError::Invalid(problems) => {
                let found = count(problems.len() as u64, "problem");
                let message = format!("found {found}; nothing was created");
                let convert = |Problem { field, line, message }| Cause { field, line, message };
                Self {
                    causes: problems.into_iter().map(convert).collect(),
                    ..Self::new(StatusCode::UNPROCESSABLE_ENTITY, "Invalid", message)
                }
            }
        }
    }
}
