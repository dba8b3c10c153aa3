//! `wait` without `--for`: waits until Jobs end, and exits with their outcome.
//!
//! The wait follows the first UID that it sees, so a recreated Job cannot answer for the original.

use std::pin::pin;

use futures::{StreamExt, stream};
use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt;
use piecework_api::history::JobOutcome;
use piecework_client::untyped::{
    Failure,
    discovery::Resources,
    limits::RECONNECT_DELAY,
    object::SelectedObject,
    watcher::{Change, follow},
};
use piecework_jobs::{
    access::job_status,
    batch,
    collect::collects_files,
    history::{HistoryClient, parse_job},
    status::{determine_outcome, to_count},
};
use piecework_manifests::json::format_pretty;
use serde::Serialize;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

use super::{
    select::{Selection, select},
    wait::parse_timeout,
};
use crate::{
    Context, ServerFlags,
    exit_code::EXIT_FAILED,
    limits::{MAX_CONCURRENT_WAITS, RECORD_POLL_INTERVAL, WAIT_LOOKUP_TIMEOUT},
    options::WaitOptions,
};

/// The last known state of a Job.
#[derive(Debug, Serialize)]
struct JobResult {
    name: String,
    namespace: String,
    uid: String,
    outcome: JobOutcome,
    reason: String,
    message: String,
    succeeded: u64,
    failed: u64,
    /// Set if only the history has the Job.
    #[serde(skip)]
    is_archived: bool,
    #[serde(skip)]
    collects_files: bool,
}

impl JobResult {
    /// Reads a Job, whose outcome is `otherwise` unless it has finished.
    fn decode(job: &Value, otherwise: JobOutcome) -> Result<Self, Failure> {
        let job: Job = batch::decode(job)?;
        let (outcome, condition) = determine_outcome(&job).unzip();
        Ok(Self {
            name: job.name_any(),
            namespace: job.namespace().unwrap_or_default(),
            uid: job.uid().unwrap_or_default(),
            outcome: outcome.unwrap_or(otherwise),
            reason: condition.and_then(|found| found.reason.clone()).unwrap_or_default(),
            message: condition.and_then(|found| found.message.clone()).unwrap_or_default(),
            succeeded: to_count(job_status(&job).succeeded),
            failed: to_count(job_status(&job).failed),
            is_archived: false,
            collects_files: collects_files(&job),
        })
    }

    fn format_line(&self) -> String {
        let Self { name, reason, message, .. } = self;
        match self.outcome {
            JobOutcome::Complete => format!("job.batch/{name} completed\n"),
            JobOutcome::Failed => {
                format!("job.batch/{name} failed: {reason}: {message}; see `piecework why`\n")
            }
            _ => format!("job.batch/{name} was deleted or interrupted before it finished\n"),
        }
    }
}

/// Waits for all selected Jobs. Returns 0 if all completed, and otherwise 1.
///
/// # Errors
///
/// Fails if the options are invalid, a Job's outcome cannot be determined, or the timeout expires.
pub async fn wait(
    context: &Context,
    options: &WaitOptions,
    server: &ServerFlags,
) -> Result<u8, Failure> {
    let limit = options.timeout.as_deref().map(parse_timeout).transpose()?;
    let start = Instant::now();
    // Look up every Job first, so that a mistyped name is reported at once.
    let lookup_limit = limit.map(|limit| limit.max(WAIT_LOOKUP_TIMEOUT));
    let jobs =
        timeout(lookup_limit.unwrap_or(std::time::Duration::MAX), find_jobs(context, options))
            .await
            .map_err(|_| Failure::usage("timed out waiting for the server"))??;
    let waits = stream::iter(jobs).map(|(object, job)| async move {
        let ended = wait_for_end(context, &object, job);
        let Some(limit) = limit else { return ended.await };
        timeout(limit.saturating_sub(start.elapsed()), ended)
            .await
            .map_err(|_| Failure::usage(format!("timed out waiting for job/{}", object.name)))?
    });
    let mut waits = pin!(waits.buffered(MAX_CONCURRENT_WAITS));
    let (mut code, mut failures) = (0, Vec::new());
    while let Some(result) = waits.next().await {
        match result {
            Ok(job) => {
                if job.outcome != JobOutcome::Complete {
                    code = EXIT_FAILED;
                }
                context.terminal.write_result(&match options.output {
                    Some(_) => format_pretty(&json!(job)),
                    None => job.format_line(),
                })?;
                if job.collects_files {
                    let reader = server.suggest_results(&context.client, &job.namespace, &job.name);
                    let hint = format!("to download its files: {reader} --dir DIR");
                    context.terminal.write_stderr_line(&hint);
                }
            }
            Err(failure) => failures.push(failure),
        }
    }
    Failure::combine(failures).map(|()| code)
}

/// Returns the arguments without a leading resource type.
pub(crate) fn list_names(options: &WaitOptions) -> &[String] {
    let selects_many = options.all || options.selector.is_some();
    match &options.targets[..] {
        [kind, names @ ..]
            if matches!(kind.trim_end_matches(".batch"), "job" | "jobs")
                && (selects_many || !names.is_empty()) =>
        {
            names
        }
        names => names,
    }
}

async fn find_jobs(
    context: &Context,
    options: &WaitOptions,
) -> Result<Vec<(SelectedObject, JobResult)>, Failure> {
    let not_a_job =
        |name: &str| Failure::usage(format!("{name:?} is not a Job; add --for CONDITION"));
    let mut targets = vec!["jobs.batch".to_owned()];
    for name in list_names(options) {
        targets.push(parse_job(name).map_err(|_| not_a_job(name))?);
    }
    let selection = Selection {
        targets: &targets,
        filenames: &options.filenames,
        selector: options.selector.as_deref(),
        all: options.all,
        all_namespaces: options.all_namespaces,
    };
    let resources = Resources::discover(&context.client).await?;
    let selected = select(context, &resources, &options.scope, selection).await?;
    let mut jobs = Vec::new();
    // A manifest may also hold the objects that its Jobs need.
    for object in
        selected.into_iter().filter(|object| object.resource.full_singular() == "job.batch")
    {
        let job = match context.client.get(&object.path()).await {
            Err(failure) if failure.is_not_found() => {
                read_record(context, &object.namespace, &object.name).await?.ok_or(failure)?
            }
            job => JobResult::decode(&job?, JobOutcome::Active)?,
        };
        jobs.push((object, job));
    }
    if jobs.is_empty() {
        return Err(Failure::usage("no matching Jobs found"));
    }
    Ok(jobs)
}

/// Returns `None` if the server keeps no history.
async fn read_record(
    context: &Context,
    namespace: &str,
    reference: &str,
) -> Result<Option<JobResult>, Failure> {
    let Some(history) = HistoryClient::discover(&context.client).await? else { return Ok(None) };
    let record = history.get(namespace, reference).await?;
    let Some(job) = record.job else { return Ok(None) };
    Ok(Some(JobResult { is_archived: true, ..JobResult::decode(&job, record.outcome)? }))
}

async fn wait_for_end(
    context: &Context,
    object: &SelectedObject,
    mut job: JobResult,
) -> Result<JobResult, Failure> {
    if job.is_archived && job.outcome == JobOutcome::Active {
        context.terminal.write_stderr_line(&format!(
            "job/{} belongs to a `piecework run` or a stopped server; waiting for it to finish",
            job.name
        ));
    }
    let mut has_warned = false;
    while job.outcome == JobOutcome::Active {
        match wait_for_update(context, object, &job).await {
            Ok(update) => job = update,
            Err(failure) if failure.is_retryable() => {
                if !std::mem::replace(&mut has_warned, true) {
                    context.terminal.write_stderr_line(&format!("{failure}; still waiting"));
                }
                sleep(RECONNECT_DELAY).await;
            }
            Err(failure) => return Err(failure),
        }
    }
    Ok(job)
}

/// Watches the Job until it ends. Reads its record if it disappears unobserved.
async fn wait_for_update(
    context: &Context,
    object: &SelectedObject,
    job: &JobResult,
) -> Result<JobResult, Failure> {
    if job.is_archived {
        sleep(RECORD_POLL_INTERVAL).await;
    } else {
        let mut changes = pin!(follow(&context.client, &object.watch_path()));
        while let Some(change) = changes.next().await {
            let update = match change? {
                Change::Listed(jobs) => {
                    jobs.first().map(|j| JobResult::decode(j, JobOutcome::Active))
                }
                Change::Changed(job) => Some(JobResult::decode(&job, JobOutcome::Active)),
                Change::Deleted(job) => Some(JobResult::decode(&job, JobOutcome::Interrupted)),
            };
            let Some(update) = update.transpose()?.filter(|update| update.uid == job.uid) else {
                break;
            };
            if update.outcome != JobOutcome::Active {
                return Ok(update);
            }
        }
    }
    read_record(context, &job.namespace, &job.uid).await?.ok_or_else(|| {
        Failure::usage(format!("job/{} was deleted, and this server keeps no history", job.name))
    })
}
