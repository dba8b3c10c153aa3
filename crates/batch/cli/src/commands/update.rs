//! The `update` command: changes the limits of a Job that has not finished.

use std::time::Duration;

use clap::{ArgGroup, Args};
use piecework_client::untyped::Failure;
use piecework_jobs::{
    command::spec::parse_timeout,
    control::{
        find_job,
        steering::{JobUpdate, update_job},
    },
    history::HistoryClient,
    scheduled_runs::{check_argument, require_job},
};

use super::select::resolve_namespace;
use crate::{Context, options::Scope};

/// Options for `update`.
#[derive(Debug, Clone, Args)]
#[command(group(ArgGroup::new("change").required(true).multiple(true)))]
#[command(after_help = "Later reruns keep the new values.

Examples:
  piecework update sweep -j 4
  piecework update sweep --timeout 12h")]
pub struct UpdateOptions {
    /// The Job, as `NAME` or `job/NAME`.
    #[arg(value_name = "JOB", value_parser = check_argument)]
    pub job: String,
    /// Items to run at once. If more are running, they finish first.
    #[arg(short = 'j', long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    #[arg(alias = "jobs", group = "change")]
    pub parallelism: Option<u32>,
    /// The time limit of each attempt, such as 30s or 2h. Running ones count from their start.
    #[arg(long, value_name = "DURATION", value_parser = parse_timeout, group = "change")]
    pub timeout: Option<Duration>,
    #[command(flatten)]
    pub scope: Scope,
}

/// Changes the newest run of a sweep.
///
/// # Errors
///
/// Fails if the Job has finished or cannot honour an option, or if a request fails.
pub async fn update(context: &Context, options: UpdateOptions) -> Result<(), Failure> {
    let namespace = resolve_namespace(context, &options.scope);
    let history = HistoryClient::discover_on_server(&context.client).await?;
    let name = require_job(&context.client, namespace, &options.job).await?;
    let job = find_job(&context.client, namespace, &name).await?;
    let changes = JobUpdate { parallelism: options.parallelism, timeout: options.timeout };
    let result = update_job(&context.client, &job, history.as_ref(), changes).await?;
    context.terminal.write_result(&format!("{result}\n"))
}
