//! The `why` command: explains a waiting or failed Job, or a CronJob.

use clap::Args;
use jiff::tz::TimeZone;
use piecework_client::untyped::Failure;
use piecework_explain::{CronJobExplanation, Explanation};
use piecework_jobs::snapshot;
use piecework_manifests::json::format_pretty;
use serde_json::json;

use super::{
    select::resolve_namespace,
    suspend::{Workload, parse_workload},
};
use crate::{Context, JobAccess, JobQuery, ServerFlags, options::Scope};

/// Options for `why`.
#[derive(Debug, Clone, Args)]
#[command(after_help = "Examples:
  piecework why sweep
  piecework wait job/sweep || piecework why sweep
  piecework why job/sweep -o json
  piecework why cronjob/nightly")]
pub struct WhyOptions {
    /// The Job, as `NAME` or `job/NAME`, which may have been deleted, or `cronjob/NAME`.
    #[arg(value_name = "JOB", value_parser = parse_workload)]
    workload: Workload,
    #[command(flatten)]
    pub scope: Scope,
    /// The output format.
    #[arg(short, long, value_name = "FORMAT", value_parser = ["json"])]
    pub output: Option<String>,
}

impl WhyOptions {
    pub(crate) fn names_job(&self) -> bool {
        matches!(self.workload, Workload::Job(_))
    }

    pub(crate) fn build_job_query(&self) -> JobQuery {
        match &self.workload {
            Workload::Job(name) => JobQuery::new(JobAccess::Read, &self.scope, [name]),
            Workload::CronJob(_) => JobQuery { access: JobAccess::Object, jobs: Vec::new() },
        }
    }
}

/// Prints the explanation of a Job or CronJob.
///
/// # Errors
///
/// Fails if the object cannot be read.
pub async fn why(
    context: &Context,
    options: WhyOptions,
    server: &ServerFlags,
) -> Result<(), Failure> {
    let namespace = resolve_namespace(context, &options.scope);
    let arguments = server.to_arguments(options.scope.namespace.as_deref());
    let (text, object) = match &options.workload {
        Workload::Job(name) => {
            let explanation = explain_job(context, namespace, name, &arguments).await?;
            (explanation.to_string(), json!(explanation))
        }
        Workload::CronJob(name) => {
            let explanation = explain_cron_job(context, namespace, name, &arguments).await?;
            (explanation.to_string(), json!(explanation))
        }
    };
    context.terminal.write_result(&options.output.as_ref().map_or(text, |_| format_pretty(&object)))
}

async fn explain_cron_job(
    context: &Context,
    namespace: &str,
    name: &str,
    arguments: &[String],
) -> Result<CronJobExplanation, Failure> {
    let mut snapshot =
        snapshot::gather_cron_job(&context.client, &*context.clock, namespace, name).await?;
    snapshot.command_arguments = arguments.to_vec();
    let job = match snapshot.select_job() {
        Some(job) => match explain_job(context, namespace, job, arguments).await {
            Err(failure) if failure.is_not_found() => None,
            result => Some(result?),
        },
        None => None,
    };
    Ok(snapshot.explain(TimeZone::try_system().unwrap_or(TimeZone::UTC), job))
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
