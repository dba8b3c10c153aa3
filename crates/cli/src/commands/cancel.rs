//! The `cancel` command: fails a Job without deleting it.

use clap::Args;
use piecework_client::untyped::Failure;
use piecework_jobs::{
    control::{find_job, request_cancellation},
    history::{HistoryClient, parse_job},
};

use super::select::resolve_namespace;
use crate::{Context, options::Scope};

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
    let job = find_job(&context.client, namespace, name).await?;
    let result = request_cancellation(&context.client, &job, history).await?;
    context.terminal.write_result(&format!("{result}\n"))
}
