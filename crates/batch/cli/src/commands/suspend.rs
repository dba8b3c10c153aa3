//! The `suspend` and `resume` commands, which set `spec.suspend` of Jobs and CronJobs.

use clap::Args;
use piecework_client::untyped::Failure;
use piecework_jobs::{
    control,
    scheduled_runs::{Named, check_argument, resolve},
};

use super::select::resolve_namespace;
use crate::{Context, JobAccess, JobQuery, options::Scope};

/// Options for `suspend` and `resume`.
#[derive(Debug, Clone, Args)]
#[command(
    after_help = "Items that were running start again from the beginning when a Job is resumed.

Examples:
  piecework suspend sweep
  piecework resume sweep
  piecework suspend cronjob/nightly"
)]
pub struct SuspendOptions {
    /// The Jobs or CronJobs, as `NAME`, `job/NAME` or `cronjob/NAME`.
    #[arg(required = true, value_name = "JOB", value_parser = check_argument)]
    workloads: Vec<String>,
    #[command(flatten)]
    scope: Scope,
}

impl SuspendOptions {
    pub(crate) fn build_job_query(&self) -> JobQuery {
        JobQuery::new(JobAccess::Control, &self.scope, &self.workloads)
    }
}

/// Suspends or resumes each workload.
///
/// # Errors
///
/// Finished Jobs and failed requests are returned together at the end.
pub async fn set_suspended(
    context: &Context,
    options: SuspendOptions,
    suspend: bool,
) -> Result<(), Failure> {
    let namespace = resolve_namespace(context, &options.scope);
    let mut failures = Vec::new();
    for workload in &options.workloads {
        failures.extend(update(context, namespace, workload, suspend).await.err());
    }
    Failure::combine(failures)
}

async fn update(
    context: &Context,
    namespace: &str,
    workload: &str,
    suspend: bool,
) -> Result<(), Failure> {
    let result = match &resolve(&context.client, namespace, workload).await? {
        Named::Job(name) => {
            let job = control::find_job(&context.client, namespace, name).await?;
            control::set_job_suspended(&context.client, &job, suspend).await?
        }
        Named::Schedule(name) => {
            control::set_cron_job_suspended(&context.client, namespace, name, suspend).await?
        }
    };
    context.terminal.write_result(&format!("{result}\n"))
}
