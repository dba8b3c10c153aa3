//! The `trigger` command: starts a CronJob's Job now, subject to its concurrency policy.

use clap::Args;
use k8s_openapi::api::batch::v1::Job;
use piecework_client::untyped::Failure;
use piecework_jobs::{control::trigger::start_job, names::parse_cron_job, object::requests};
use piecework_manifests::json::format_pretty;

use super::select::resolve_namespace;
use crate::{Context, options::Scope};

/// Options for `trigger`.
#[derive(Debug, Clone, Args)]
#[command(after_help = "Prints the Job's name. If another is active, concurrencyPolicy applies:
Forbid exits with 2, and Replace deletes the active Job.

Examples:
  piecework trigger nightly
  piecework wait $(piecework trigger cronjob/nightly)")]
pub struct TriggerOptions {
    /// The CronJob, as `NAME` or `cronjob/NAME`. It may be suspended.
    #[arg(value_name = "CRONJOB", value_parser = parse_cron_job)]
    name: String,
    #[command(flatten)]
    scope: Scope,
    /// The output format.
    #[arg(short, long, value_name = "FORMAT", value_parser = ["name", "json"])]
    output: Option<String>,
}

/// Creates a Job from a CronJob and prints it.
///
/// # Errors
///
/// Fails if the concurrency policy forbids it, or if a request fails.
pub async fn trigger(context: &Context, options: TriggerOptions) -> Result<(), Failure> {
    let namespace = resolve_namespace(context, &options.scope);
    let job = start_job(&context.client, namespace, &options.name).await?;
    let name = requests::decode::<Job>(&job)?.metadata.name.unwrap_or_default();
    context.terminal.write_result(&match options.output.as_deref() {
        Some("json") => format_pretty(&job),
        Some(_) => format!("job.batch/{name}\n"),
        None => format!("{name}\n"),
    })
}
