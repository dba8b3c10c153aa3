//! The `cancel` command: fails a Job without deleting it.

use clap::Args;
use piecework_batch_api::items::ItemIndexes;
use piecework_client::untyped::Failure;
use piecework_jobs::{
    control::{find_job, request_cancellation, steering::cancel_items},
    history::HistoryClient,
    names::JobName,
    object::authorship::list_own_unfinished_jobs,
};

use super::select::resolve_namespace;
use crate::{Context, Lookup, options::Scope};

/// Options for `cancel`.
#[derive(Debug, Clone, Args)]
#[command(after_help = "The Job's Pods are terminated, and it fails with the reason Cancelled.

Examples:
  piecework cancel sweep
  piecework cancel job/sweep job/report
  piecework cancel sweep --index 3,7-9
  piecework cancel --all")]
pub struct CancelOptions {
    /// The Jobs, as `NAME` or `job/NAME`.
    #[arg(required_unless_present = "all", value_name = "JOB", value_parser = JobName::parse)]
    pub jobs: Vec<JobName>,
    /// Cancel all your unfinished Jobs in the namespace, including those of `piecework run`.
    /// With `-n MEMBER`, cancel those of a team's member. Schedules continue.
    #[arg(long, conflicts_with = "jobs")]
    pub all: bool,
    /// Cancel only these items, such as 3,7-9. The others go on, and the Job fails in the end.
    #[arg(long, value_name = "INDEXES", conflicts_with = "all")]
    pub index: Option<ItemIndexes>,
    #[command(flatten)]
    pub scope: Scope,
}

/// Asks the Job controller to cancel each Job. Finished Jobs are left as they are.
///
/// # Errors
///
/// Fails if a Job's controller would ignore the annotation, or if a request fails.
pub async fn cancel(
    context: &Context,
    options: CancelOptions,
    jobs: Vec<Lookup>,
) -> Result<(), Failure> {
    if options.all {
        return cancel_all(context, &options.scope).await;
    }
    if options.index.is_some() && options.jobs.len() > 1 {
        return Err(Failure::usage("--index selects the items of one Job; name only that Job"));
    }
    let client = &context.client;
    let history = HistoryClient::discover_on_server(client).await?;
    let cancel_one = async |job: Lookup| {
        let job = find_job(client, job.result?).await?;
        let result = match &options.index {
            Some(items) => cancel_items(client, job, history.as_ref(), items).await?,
            None => request_cancellation(client, &job, history.as_ref()).await?,
        };
        context.terminal.write_result(&format!("{result}\n"))
    };
    let mut failures = Vec::new();
    for job in jobs {
        failures.extend(cancel_one(job).await.err());
    }
    Failure::combine(failures)
}

/// A server that fails does not keep the Jobs of the others running.
async fn cancel_all(context: &Context, scope: &Scope) -> Result<(), Failure> {
    let mut results = Vec::new();
    for source in context.iter_all() {
        let cancelled = cancel_own_jobs(source, scope).await;
        results.extend(cancelled.unwrap_or_else(|failure| vec![Err(failure)]));
    }
    if results.is_empty() {
        context.terminal.write_stderr_line("You have no unfinished Jobs.");
    }
    let print = |line: String| context.terminal.write_result(&format!("{line}\n"));
    Failure::combine(results.into_iter().filter_map(|line| line.and_then(print).err()).collect())
}

async fn cancel_own_jobs(
    context: &Context,
    scope: &Scope,
) -> Result<Vec<Result<String, Failure>>, Failure> {
    let namespace = resolve_namespace(context, scope);
    let history = HistoryClient::discover_on_server(&context.client).await?;
    let mut results = Vec::new();
    // Cancel the newest first, so that a waiting Job does not start when a running one is
    // cancelled.
    for job in
        list_own_unfinished_jobs(&context.client, namespace, scope.namespace.is_some()).await?
    {
        results.push(request_cancellation(&context.client, &job, history.as_ref()).await);
    }
    Ok(results)
}
