//! `wait` without `--for`: waits until Jobs end, and exits with their outcome.
//!
//! The wait follows the first UID that it sees, so a recreated Job cannot answer for the original.

use std::{collections::BTreeSet, pin::pin, time::Duration};

use futures::{StreamExt, stream};
use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt;
use piecework_batch_api::{
    attempts::is_command,
    history::JobOutcome,
    sweep::{Continuation, SweepStatus},
};
use piecework_client::{
    path::namespace_path,
    untyped::{
        ApiClient, Failure, Reporter, append_query,
        discovery::Resources,
        limits::RECONNECT_DELAY,
        object::SelectedObject,
        watcher::{Change, follow},
    },
};
use piecework_explain::{JobState, text::format_title};
use piecework_jobs::{
    history::HistoryClient,
    object::{requests, status::determine_outcome},
    results::collect::{collects_files, has_stored_files},
    scheduled_runs::{check_argument, resolve_to_job},
    suggestion::{suggest, suggest_for},
    sweep::{Sweep, confirm_successes, is_here},
    verdict::{Verdict, judge_job},
};
use piecework_manifests::{error::FAILED, json::format_pretty};
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};

use super::{
    select::{Selection, select},
    wait::parse_timeout,
};
use crate::{
    Context, JobAccess, JobQuery,
    limits::{MAX_CONCURRENT_WAITS, RECORD_POLL_INTERVAL, WAIT_LOOKUP_TIMEOUT},
    options::WaitOptions,
    output::job_summary::JobSummary,
    terminal::Terminal,
};

const UNREACHABLE: &str = "Unreachable";

/// The last known state of a sweep's newest run.
struct AwaitedJob {
    job: Job,
    /// The outcome of this run alone.
    outcome: JobOutcome,
    /// Unset if only the history has the Job.
    exists: bool,
    has_history: bool,
    /// Why the state may be out of date.
    problem: Option<String>,
    /// Empty until the sweep is complete.
    verdict: Verdict,
}

impl AwaitedJob {
    /// Replaces the Job with a later version. If that has not finished, its outcome is `otherwise`.
    fn update(&mut self, job: Job, otherwise: JobOutcome) {
        self.job = job;
        self.outcome = determine_outcome(&self.job).map_or(otherwise, |(outcome, _)| outcome);
        self.problem = None;
    }

    /// Checks the Pods of a completed Job on a server without history. Changes the outcome if an
    /// item was stopped before it finished, or if the check fails.
    async fn confirm(&mut self, context: &Context, limit: Duration) -> Result<(), Failure> {
        let result = timeout(limit, confirm_successes(&context.client, &self.job))
            .await
            .unwrap_or_else(|_| Err(build_timeout_error()));
        match &result {
            Ok(()) => {}
            Err(Failure::Incomplete(_)) => self.outcome = JobOutcome::Interrupted,
            Err(failure) => {
                self.outcome = JobOutcome::Active;
                self.problem = Some(failure.to_string());
            }
        }
        result
    }

    /// Reads the verdict on a complete sweep, and returns what is wrong with its results.
    async fn judge(&mut self, context: &Context, limit: Duration) -> Result<(), Failure> {
        if self.summarize().state != JobState::Complete {
            return Ok(());
        }
        self.verdict = timeout(limit, judge_job(&context.client, &self.job))
            .await
            .unwrap_or_else(|_| Err(build_timeout_error()))?;
        let checks = [self.verdict.ensure_whole(), self.verdict.ensure_current()];
        Failure::combine(checks.into_iter().filter_map(Result::err).collect())
    }

    fn summarize(&self) -> JobSummary {
        JobSummary::from_job(&self.job, self.outcome)
    }

    /// Returns the reason and message of the outcome, which are empty if there is none.
    fn find_cause(&self) -> [&str; 2] {
        match determine_outcome(&self.job) {
            Some((own, _)) if own != self.outcome => {
                ["Unconfirmed", "a program may have been stopped before it finished"]
            }
            Some((own, _)) if own != SweepStatus::from_job(&self.job, own).outcome => {
                ["ItemsLeft", "the last rerun left out items that have not succeeded"]
            }
            Some((_, found)) => {
                [&found.reason, &found.message].map(|text| text.as_deref().unwrap_or_default())
            }
            None => ["", ""],
        }
    }

    fn format_line(&self, client: &ApiClient) -> String {
        let JobSummary { name, state, items, succeeded, .. } = self.summarize();
        let (title, [reason, message]) = (format_title(&self.job), self.find_cause());
        let cause = match items.filter(|_| is_command(&self.job.metadata)) {
            Some(items) => format!("{succeeded} of {items} succeeded"),
            None => format!("{reason}: {message}"),
        };
        match state {
            JobState::Complete => format!("{title} completed\n"),
            JobState::Failed => {
                let why = suggest_for(client, &self.job, &["why", &name]);
                format!("{title} failed: {cause}; see `{why}`\n")
            }
            JobState::Cancelled => format!("{title} was cancelled\n"),
            _ => format!("{title} was deleted or interrupted before it finished\n"),
        }
    }

    fn format_json(&self) -> String {
        let mut object = json!(self.summarize());
        let [reason, message] = self.find_cause();
        let problem = self.problem.as_deref().filter(|_| self.outcome == JobOutcome::Active);
        if problem.is_some() {
            object["state"] = UNREACHABLE.into();
        }
        object["verdict"] = json!(self.verdict);
        object["reason"] = reason.into();
        object["message"] = problem.unwrap_or(message).into();
        format_pretty(&object)
    }
}

fn format_unknown(namespace: Option<&str>, name: &str, state: &str, message: &str) -> String {
    format_pretty(
        &json!({"name": name, "namespace": namespace, "state": state, "message": message}),
    )
}

/// With `-o json`, prints a record for each named Job that says why no server could be asked.
pub fn report_unreachable(terminal: &Terminal, options: &WaitOptions, message: &str) {
    if options.output.is_none() {
        return;
    }
    let query = JobQuery::new(JobAccess::Outcome, &options.scope, list_names(options));
    for job in query.add_manifests(&options.scope, options.objects.as_deref()).jobs {
        let record = format_unknown(job.namespace.as_deref(), &job.name, UNREACHABLE, message);
        // The command is about to fail anyway.
        let _ = terminal.write_result(&record);
    }
}

/// Waits for all selected Jobs. Returns 0 if all completed, and otherwise 1.
///
/// # Errors
///
/// Fails if the options are invalid, a Job's outcome cannot be determined, the timeout expires, or
/// the results of a complete Job are not whole and current.
pub async fn wait(context: &Context, options: &WaitOptions) -> Result<u8, Failure> {
    let limit = options.timeout.as_deref().map(parse_timeout).transpose()?;
    let start = Instant::now();
    // Look up every Job first, so that a mistyped name is reported at once.
    let lookup_limit = limit.map_or(Duration::MAX, |limit| limit.max(WAIT_LOOKUP_TIMEOUT));
    let jobs = timeout(lookup_limit, find_jobs(context, options))
        .await
        .unwrap_or_else(|_| Err(build_timeout_error()))
        .inspect_err(|failure| {
            if !matches!(failure, Failure::Usage(_)) {
                report_unreachable(&context.terminal, options, &failure.to_string());
            }
        })?;
    let are_all_found = jobs.iter().all(|(_, found)| found.is_ok());
    let waits = stream::iter(jobs).map(|(object, mut found)| async move {
        let mut result = Ok(());
        if are_all_found && let Ok(job) = &mut found {
            let left = limit.map_or(Duration::MAX, |limit| limit.saturating_sub(start.elapsed()));
            result = timeout(left, wait_for_end(context, job)).await.unwrap_or_else(|_| {
                Err(Failure::usage(format!("timed out waiting for job/{}", object.name)))
            });
            if job.outcome == JobOutcome::Complete && !job.has_history {
                result = job.confirm(context, lookup_limit).await;
            }
            if result.is_ok() && (job.has_history || Continuation::from_job(&job.job).number > 0) {
                result = job.judge(context, lookup_limit).await;
            }
        }
        (object, found, result)
    });
    let mut waits = pin!(waits.buffered(MAX_CONCURRENT_WAITS));
    let mut code = 0;
    let mut failures = Vec::new();
    while let Some((SelectedObject { namespace, name, .. }, found, result)) = waits.next().await {
        failures.extend(result.err());
        let job = match found {
            Ok(job) => job,
            Err(failure) => {
                if options.output.is_some() {
                    let state = if failure.is_not_found() { "NotFound" } else { UNREACHABLE };
                    let record =
                        format_unknown(Some(&namespace), &name, state, &failure.to_string());
                    context.terminal.write_result(&record)?;
                }
                failures.push(failure);
                continue;
            }
        };
        let summary = job.summarize();
        let has_ended = job.outcome != JobOutcome::Active;
        if summary.state != JobState::Complete {
            code = FAILED;
        }
        if options.output.is_some() {
            context.terminal.write_result(&job.format_json())?;
        } else if has_ended {
            context.terminal.write_report(&job.format_line(&context.client))?;
        }
        if has_ended
            && (collects_files(&job.job) || has_stored_files(&context.client, &job.job).await)
        {
            let reader = suggest(&context.client, &namespace, &["results", &summary.name]);
            let hint = format!("to download its files: {reader} --dir DIR");
            context.terminal.write_stderr_line(&hint);
        }
    }
    Failure::combine(failures).map(|()| code)
}

fn build_timeout_error() -> Failure {
    Failure::Connection("timed out waiting for the server".into())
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
) -> Result<Vec<(SelectedObject, Result<AwaitedJob, Failure>)>, Failure> {
    let not_a_job =
        |name: &str| Failure::usage(format!("{name:?} is not a Job; add --for CONDITION"));
    let namespace = super::select::resolve_namespace(context, &options.scope);
    let mut targets = vec!["jobs.batch".to_owned()];
    for name in list_names(options) {
        check_argument(name).map_err(|_| not_a_job(name))?;
        targets.push(resolve_to_job(&context.client, namespace, name).await?);
    }
    let selection = Selection {
        targets: &targets,
        objects: options.objects.as_deref(),
        selector: options.selector.as_deref(),
        all: options.all,
        all_namespaces: options.all_namespaces,
    };
    let resources = Resources::discover(&context.client).await?;
    let selected = select(context, &resources, &options.scope, selection).await?;
    let is_named = !options.all && options.selector.is_none();
    let mut jobs = Vec::new();
    let mut seen = BTreeSet::new();
    // A manifest may also hold the objects that its Jobs need.
    for object in
        selected.into_iter().filter(|object| object.resource.full_singular() == "job.batch")
    {
        match find_job(context, &object, is_named).await {
            Ok(job) if !is_named && !seen.insert(job.summarize().uid) => {}
            found => jobs.push((object, found)),
        }
    }
    if jobs.is_empty() {
        return Err(Failure::usage("no matching Jobs found"));
    }
    Ok(jobs)
}

async fn find_job(
    context: &Context,
    object: &SelectedObject,
    is_named: bool,
) -> Result<AwaitedJob, Failure> {
    let client = &context.client;
    let mut reference = object.name.clone();
    // The name of a listed command could mean another Job in this directory.
    if !is_named
        && let Ok(job) = requests::get_job(client, &object.namespace, &object.name).await
        && is_command(&job.metadata)
    {
        reference = job.uid().unwrap_or_default();
    }
    let (sweep, failure) = Sweep::find_available(client, &object.namespace, &reference).await?;
    let has_history = sweep.reader.history.is_some();
    let newest = if is_named { sweep.newest } else { sweep.advance().await?.newest };
    // If the history could not be read, it may have a later run. Only a run that is still active,
    // and was started in this directory, is certainly the last.
    let is_certain = newest.outcome == JobOutcome::Active && is_here(newest.directory());
    if let Some(failure) = failure.filter(|_| is_command(&newest.job.metadata) && !is_certain) {
        return Err(failure);
    }
    Ok(AwaitedJob {
        job: newest.job,
        outcome: newest.outcome,
        exists: newest.exists,
        has_history,
        problem: None,
        verdict: Verdict::default(),
    })
}

async fn wait_for_end(context: &Context, job: &mut AwaitedJob) -> Result<(), Failure> {
    if !job.exists && job.outcome == JobOutcome::Active {
        context.terminal.write_stderr_line(&format!(
            "job/{} belongs to a `piecework run`; waiting for it to finish",
            job.summarize().name
        ));
    }
    while job.outcome == JobOutcome::Active {
        let Err(failure) = wait_for_update(context, job).await else { continue };
        let is_new = job.problem.replace(failure.to_string()).is_none();
        if !failure.is_retryable() {
            return Err(failure);
        } else if is_new {
            context.terminal.report(&format!("{failure}; still waiting"));
        }
        sleep(RECONNECT_DELAY).await;
    }
    Ok(())
}

/// Watches the Job until it ends. Reads its record if it disappears unobserved.
async fn wait_for_update(context: &Context, awaited: &mut AwaitedJob) -> Result<(), Failure> {
    let name = awaited.job.name_any();
    let [namespace, uid] =
        [awaited.job.namespace(), awaited.job.uid()].map(Option::unwrap_or_default);
    if awaited.exists {
        let selector = format!("metadata.name={name}");
        let path =
            append_query(&namespace_path::<Job>(&namespace), &[("fieldSelector", &selector)]);
        let mut changes = pin!(follow(&context.client, &path));
        while let Some(change) = changes.next().await {
            let (job, otherwise) = match change? {
                Change::Listed(mut jobs) => match jobs.pop() {
                    Some(job) => (job, JobOutcome::Active),
                    None => break,
                },
                Change::Changed(job) => (job, JobOutcome::Active),
                Change::Deleted(job) => (job, JobOutcome::Interrupted),
            };
            let job: Job = requests::decode(&job)?;
            if job.metadata.uid.as_ref() != Some(&uid) {
                break;
            }
            awaited.update(job, otherwise);
            if awaited.outcome != JobOutcome::Active {
                return Ok(());
            }
        }
        awaited.exists = false;
    } else {
        sleep(RECORD_POLL_INTERVAL).await;
    }
    let gone = || Failure::usage(format!("job/{name} was deleted, and no history has its outcome"));
    let history = HistoryClient::discover(&context.client).await?.ok_or_else(gone)?;
    let record = history.find(&namespace, &uid).await?.ok_or_else(gone)?;
    awaited.update(requests::decode(&record.job.ok_or_else(gone)?)?, record.outcome);
    Ok(())
}
