//! The `cancel` command: fails a Job without deleting it.

use clap::Args;
use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt;
use piecework_api::{
    extensions::{CANCEL_ANNOTATION, PREFIX},
    history::JobOutcome,
};
use piecework_reconcile::job::{BUILTIN_MANAGER, conditions::is_finished};
use serde_json::json;

use super::select::resolve_namespace;
use crate::{
    Context, batch,
    error::Failure,
    history::{HistoryClient, parse_job},
    options::Scope,
};

/// Options for `cancel`.
#[derive(Debug, Clone, Args)]
#[command(after_help = "The Job's Pods are terminated, and it fails with the reason Cancelled.

Examples:
  piecework cancel sweep
  piecework cancel job/sweep job/report")]
pub struct CancelOptions {
    /// The Jobs, as `NAME` or `job/NAME`.
    #[arg(required = true, value_name = "JOB", value_parser = parse_job)]
    pub jobs: Vec<String>,
    #[command(flatten)]
    pub scope: Scope,
}

/// Asks the Job controller to cancel each Job. Finished Jobs are left as they are.
///
/// # Errors
///
/// Fails if a Job's controller would ignore the annotation, or if a request fails.
pub async fn cancel(context: &Context, options: CancelOptions) -> Result<(), Failure> {
    let namespace = resolve_namespace(context, &options.scope);
    let history = HistoryClient::discover(&context.client).await?;
    let mut failures = Vec::new();
    for name in &options.jobs {
        failures.extend(cancel_job(context, namespace, name, history.as_ref()).await.err());
    }
    Failure::combine(failures)
}

async fn cancel_job(
    context: &Context,
    namespace: &str,
    name: &str,
    history: Option<&HistoryClient>,
) -> Result<(), Failure> {
    let job = batch::get_job(&context.client, namespace, name).await;
    if job.as_ref().is_err_and(Failure::is_not_found)
        && let Some(history) = history
        && let Ok(record) = history.get(namespace, name).await
        && record.metadata.name == name
        && record.outcome == JobOutcome::Active
    {
        return Err(Failure::usage(format!(
            "job/{name} belongs to a `piecework run`; interrupt that run with Ctrl-C or SIGINT"
        )));
    }
    request_cancellation(context, &job?, history).await
}

/// Asks the Job controller to cancel `job`, unless it has finished.
///
/// # Errors
///
/// Fails if its controller would ignore the request, if it was recreated, or if the request fails.
pub async fn request_cancellation(
    context: &Context,
    job: &Job,
    history: Option<&HistoryClient>,
) -> Result<(), Failure> {
    let name = job.name_any();
    if is_finished(job) {
        return context.terminal.write_result(&format!("job.batch/{name} has already finished\n"));
    }
    if !is_supported(job, history.is_some()) {
        let manager = find_manager(job);
        return Err(Failure::usage(format!(
            "cannot cancel job/{name}: its controller, {manager}, would ignore \
             {CANCEL_ANNOTATION}; suspend or delete the Job instead"
        )));
    }
    let metadata = json!({"uid": job.metadata.uid, "annotations": {CANCEL_ANNOTATION: "true"}});
    let path = batch::job_path(&job.namespace().unwrap_or_default(), &name);
    context.client.merge_patch(&path, &json!({"metadata": metadata})).await?;
    context.terminal.write_result(&format!("job.batch/{name} cancelled\n"))
}

/// Returns whether the Job's controller is known to honour a cancellation.
pub fn is_supported(job: &Job, server_has_history: bool) -> bool {
    let manager = find_manager(job);
    manager.starts_with(PREFIX) || (server_has_history && manager == BUILTIN_MANAGER)
}

fn find_manager(job: &Job) -> &str {
    job.spec.as_ref().and_then(|spec| spec.managed_by.as_deref()).unwrap_or(BUILTIN_MANAGER)
}
