//! The `why` command: explains a waiting or failed Job.

use clap::Args;
use piecework_client::untyped::Failure;
use piecework_explain::Explanation;
use piecework_jobs::{history::parse_job, snapshot};
use piecework_manifests::json::format_pretty;
use serde_json::json;

use super::select::resolve_namespace;
use crate::{Context, ServerFlags, options::Scope};

/// Options for `why`.
#[derive(Debug, Clone, Args)]
#[command(after_help = "Examples:
  piecework why sweep
  piecework wait job/sweep || piecework why sweep
  piecework why job/sweep -o json")]
pub struct WhyOptions {
    /// The Job, as `NAME` or `job/NAME`. It may have been deleted.
    #[arg(value_parser = parse_job)]
    pub job: String,
    #[command(flatten)]
    pub scope: Scope,
    /// The output format.
    #[arg(short, long, value_name = "FORMAT", value_parser = ["json"])]
    pub output: Option<String>,
}

/// Prints the explanation of a Job.
///
/// # Errors
///
/// Fails if the Job cannot be read.
pub async fn why(
    context: &Context,
    options: WhyOptions,
    server: &ServerFlags,
) -> Result<(), Failure> {
    let namespace = resolve_namespace(context, &options.scope);
    let arguments = server.to_arguments(options.scope.namespace.as_deref());
    let explanation = explain_job(context, namespace, &options.job, &arguments).await?;
    context.terminal.write_result(&match options.output {
        Some(_) => format_pretty(&json!(explanation)),
        None => explanation.to_string(),
    })
}

/// Explains the Job with this name, or else the newest record of one. `arguments`, which come from
/// [`ServerFlags::to_arguments`], are appended to the suggested commands.
///
/// # Errors
///
/// Fails if neither the Job nor its record can be read. Other failed requests become notes.
pub async fn explain_job(
    context: &Context,
    namespace: &str,
    name: &str,
    arguments: &[String],
) -> Result<Explanation, Failure> {
    let mut snapshot = snapshot::gather(&context.client, &*context.clock, namespace, name).await?;
    snapshot.command_arguments = arguments.to_vec();
    Ok(piecework_explain::explain(&snapshot))
}
