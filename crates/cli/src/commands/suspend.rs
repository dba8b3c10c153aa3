//! The `suspend` and `resume` commands, which set `spec.suspend` of Jobs and CronJobs.

use clap::Args;
use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt;
use serde_json::json;

use super::select::resolve_namespace;
use crate::{
    Context, JobAccess, JobQuery, batch, error::Failure, history::parse_job, options::Scope,
};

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
    #[arg(required = true, value_name = "JOB", value_parser = parse_workload)]
    workloads: Vec<Workload>,
    #[command(flatten)]
    scope: Scope,
}

impl SuspendOptions {
    pub(crate) fn build_job_query(&self) -> JobQuery {
        let names = self.workloads.iter().filter_map(|workload| match workload {
            Workload::Job(name) => Some(name),
            Workload::CronJob(_) => None,
        });
        JobQuery::new(JobAccess::Control, &self.scope, names)
    }
}

#[derive(Debug, Clone)]
enum Workload {
    Job(String),
    CronJob(String),
}

fn parse_workload(argument: &str) -> Result<Workload, &'static str> {
    parse_job(argument)
        .map(Workload::Job)
        .or_else(|_| batch::parse_cron_job(argument).map(Workload::CronJob))
        .map_err(|_| "expected NAME, job/NAME or cronjob/NAME")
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
    workload: &Workload,
    suspend: bool,
) -> Result<(), Failure> {
    match workload {
        Workload::Job(name) => {
            let job = batch::get_job(&context.client, namespace, name).await?;
            update_job(context, &job, suspend).await
        }
        Workload::CronJob(name) => update_cron_job(context, namespace, name, suspend).await,
    }
}

/// Suspends or resumes a Job.
///
/// # Errors
///
/// Fails if the Job has finished or was recreated, or if the request fails.
pub async fn update_job(context: &Context, job: &Job, suspend: bool) -> Result<(), Failure> {
    batch::patch_job_spec(&context.client, job, json!({"suspend": suspend})).await?;
    report(context, "job", &job.name_any(), suspend)
}

/// Suspends or resumes a CronJob.
///
/// # Errors
///
/// Fails if the request fails.
pub async fn update_cron_job(
    context: &Context,
    namespace: &str,
    name: &str,
    suspend: bool,
) -> Result<(), Failure> {
    let path = batch::cron_job_path(namespace, name);
    context.client.merge_patch(&path, &json!({"spec": {"suspend": suspend}})).await?;
    report(context, "cronjob", name, suspend)
}

fn report(context: &Context, kind: &str, name: &str, suspend: bool) -> Result<(), Failure> {
    let result = if suspend { "suspended" } else { "resumed" };
    context.terminal.write_result(&format!("{kind}.batch/{name} {result}\n"))
}
