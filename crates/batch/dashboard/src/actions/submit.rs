//! Creates Jobs from the form, from a manifest or from an earlier Job.

use axum::extract::{Path, State};
use http::StatusCode;
use piecework_client::untyped::ERROR_LABEL;
use piecework_explain::text::count;
use piecework_jobs::{
    command::spec::{CommandSpec, StalePolicy},
    submit::{
        request::SubmitRequest,
        rerun::{self, RerunSpec},
        submission::Submission,
    },
    sweep::{ItemSelection, Sweep},
};
use piecework_manifests::detached::{self, Problem, SubmitError};
use serde::Deserialize;

use super::{ActionResponse, perform};
use crate::{
    ApiError, Gateway,
    error::{Cause, JsonBody},
    form::{parse_field, parse_limits},
    views::form_manifest::QuickJob,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct NewWork {
    #[serde(default)]
    manifest: String,
    /// Takes the place of a manifest.
    form: Option<QuickJob>,
    #[serde(default)]
    dry_run: bool,
}

pub(super) async fn submit(
    State(gateway): State<Gateway>,
    Path(namespace): Path<String>,
    body: JsonBody<NewWork>,
) -> ActionResponse {
    gateway.mode.check_new_work()?;
    let NewWork { manifest, form, dry_run } = body?.0;
    let request = build_request(&gateway, namespace);
    perform(gateway, async move |client| {
        let Some(form) = form else {
            return Ok(
                detached::submit_manifest(client, &request.namespace, &manifest, dry_run).await?
            );
        };
        let plan = form.plan(client).await?;
        let job = Submission::new(client, &request).await?.submit_detached(plan, dry_run).await?;
        if dry_run {
            client.report("The Job is valid. Nothing was created.");
        }
        Ok(Vec::from_iter(job))
    })
    .await
}

fn build_request(gateway: &Gateway, namespace: String) -> SubmitRequest {
    let caller = gateway.caller.as_deref().cloned();
    SubmitRequest { namespace, caller, detach: true, ..SubmitRequest::default() }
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
    /// As for `--stale`, or empty.
    #[serde(default)]
    stale: String,
}

pub(super) async fn rerun(
    State(gateway): State<Gateway>,
    Path((namespace, reference)): Path<(String, String)>,
    body: JsonBody<RerunRequest>,
) -> ActionResponse {
    gateway.mode.check_new_work()?;
    let RerunRequest { failed_only, cpus, memory, timeout, stale } = body?.0;
    let execution = parse_limits(&cpus, &memory, &timeout)?;
    let stale = parse_field("stale", &stale, |text| match text {
        "rerun" => Ok(StalePolicy::Rerun),
        "keep" => Ok(StalePolicy::Keep),
        _ => Err("expected rerun or keep"),
    })?;
    let selection = if failed_only { ItemSelection::Unsuccessful } else { ItemSelection::All };
    let spec = RerunSpec {
        selection,
        changes: CommandSpec { execution, stale, ..CommandSpec::default() },
    };
    let mut request = build_request(&gateway, namespace);
    perform(gateway, async move |client| {
        let sweep = Sweep::find(client, &request.namespace, &reference).await?.advance().await?;
        rerun::check_owner(&sweep, &spec, &mut request).await?;
        let Some(plan) = rerun::plan(&sweep, &spec, &[], &request).await? else {
            return Ok(Vec::new());
        };
        let job = Submission::new(client, &request).await?.submit_detached(plan, false).await?;
        Ok(Vec::from_iter(job))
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
