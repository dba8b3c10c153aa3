//! The `suspend` and `resume` commands, which set `spec.suspend` of Jobs and CronJobs.

use clap::Args;
use piecework_client::untyped::Failure;
use piecework_jobs::{
    control,
    names::{JobName, Kind},
};

use crate::{Context, Lookup, options::Scope};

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
    #[arg(required = true, value_name = "JOB", value_parser = JobName::parse)]
    pub(crate) workloads: Vec<JobName>,
    #[command(flatten)]
    pub(crate) scope: Scope,
}

/// Suspends or resumes each workload.
///
/// # Errors
///
/// Finished Jobs and failed requests are returned together at the end.
pub async fn set_suspended(
    context: &Context,
    workloads: Vec<Lookup>,
    suspend: bool,
) -> Result<(), Failure> {
    let mut failures = Vec::new();
    for workload in workloads {
        failures.extend(update(context, workload, suspend).await.err());
    }
    Failure::combine(failures)
}

async fn update(context: &Context, workload: Lookup, suspend: bool) -> Result<(), Failure> {
    let (client, workload) = (&context.client, workload.result?);
    let result = if workload.kind == Kind::Schedule {
        control::set_cron_job_suspended(client, &workload, suspend).await?
    } else {
        let job = control::find_job(client, workload).await?;
        control::set_job_suspended(client, &job, suspend).await?
    };
    context.terminal.write_result(&format!("{result}\n"))
}
