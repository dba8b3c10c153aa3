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
        watcher::{Change, follow},
    },
};
use piecework_explain::{JobState, text::format_title};
use piecework_jobs::{
    history::{HistoryClient, bucket::count_items},
    names::{self, Access, JobName, Kind, Resolved, is_here},
    object::{requests, status::determine_outcome},
    results::{
        collect::{collects_files, has_stored_files},
        gpu_fit,
    },
    suggestion::{suggest, suggest_for},
    sweep::{Sweep, confirm_successes},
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
    Context, JobQuery, Lookup,
    limits::{
        MAX_CONCURRENT_REQUESTS, MAX_CONCURRENT_WAITS, RECORD_POLL_INTERVAL, WAIT_LOOKUP_TIMEOUT,
    },
    options::WaitOptions,
    output::{job_summary::JobSummary, wait_progress::WaitProgress},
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
    /// Empty until the sweep has ended.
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

    /// Reads the verdict on a sweep that has ended, and returns what is wrong with its results.
    async fn judge(&mut self, context: &Context, limit: Duration) -> Result<(), Failure> {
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

/// Returns the query for the Jobs that `options` name. Those of a selector are exact objects.
pub(crate) fn build_job_query(options: &WaitOptions) -> JobQuery {
    let names = list_names(options).iter().flat_map(|name| JobName::parse(name));
    let query = JobQuery::new(Access::Outcome, &options.scope, names);
    let limit = options.timeout.as_deref().and_then(|text| parse_timeout(text).ok());
    JobQuery {
        is_exact: options.all || options.selector.is_some(),
        patience: limit.map(|limit| limit.max(WAIT_LOOKUP_TIMEOUT)),
        ..query.add_manifests(&options.scope, options.objects.as_deref())
    }
}

/// With `-o json`, prints a record for each named Job that says why no server could be asked.
pub fn report_unreachable(terminal: &Terminal, options: &WaitOptions, message: &str) {
    if options.output.is_none() {
        return;
    }
    for job in build_job_query(options).jobs {
        let record =
            format_unknown(job.namespace.as_deref(), job.name.text(), UNREACHABLE, message);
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
pub async fn wait(
    context: &Context,
    options: &WaitOptions,
    named: Vec<Lookup>,
) -> Result<u8, Failure> {
    let limit = options.timeout.as_deref().map(parse_timeout).transpose()?;
    let start = Instant::now();
    // Look up every Job first, so that a mistyped name is reported at once.
    let lookup_limit = build_job_query(options).patience.unwrap_or(Duration::MAX);
    let jobs = timeout(lookup_limit, find_jobs(context, options, named))
        .await
        .unwrap_or_else(|_| Err(build_timeout_error()))
        .inspect_err(|failure| {
            if !matches!(failure, Failure::Usage(_)) {
                report_unreachable(&context.terminal, options, &failure.to_string());
            }
        })?;
    let are_all_found = jobs.iter().all(|(_, found)| found.is_ok());
    let progress = &WaitProgress::start(context);
    let waits = stream::iter(jobs).map(|(object, mut found)| async move {
        let mut result = Ok(());
        if are_all_found && let Ok(job) = &mut found {
            let left = limit.map_or(Duration::MAX, |limit| limit.saturating_sub(start.elapsed()));
            let target = Resolved::from_object(Kind::Job, &job.job.metadata);
            result = tokio::select! {
                biased;
                result = wait_for_end(context, job, progress) => result,
                () = sleep(left) => {
                    Err(Failure::usage(format!("timed out waiting for job/{}", object.1)))
                }
                never = progress.explain_delays(context, target) => match never {},
            };
            if job.outcome == JobOutcome::Complete && !job.has_history {
                result = job.confirm(context, lookup_limit).await;
            }
            if result.is_ok() && (job.has_history || Continuation::from_job(&job.job).number > 0) {
                match job.judge(context, lookup_limit).await {
                    // As in `results`, the items that did not succeed decide the exit code.
                    Err(doubt) if job.summarize().state != JobState::Complete => {
                        context.terminal.write_stderr_line(&doubt.to_message());
                    }
                    judged => result = judged,
                }
            }
        }
        (object, found, result)
    });
    let mut waits = pin!(waits.buffered(MAX_CONCURRENT_WAITS));
    let mut code = 0;
    let mut failures = Vec::new();
    while let Some(((namespace, name), found, result)) = waits.next().await {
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
        if summary.state == JobState::Complete
            && let Some(hint) = gpu_fit::suggest(&context.client, &job.job).await
        {
            context.terminal.write_stderr_line(&hint);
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
fn list_names(options: &WaitOptions) -> &[String] {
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

/// Returns each Job with its namespace and name.
async fn find_jobs(
    context: &Context,
    options: &WaitOptions,
    named: Vec<Lookup>,
) -> Result<Vec<((String, String), Result<AwaitedJob, Failure>)>, Failure> {
    let client = &context.client;
    if let Some(name) = list_names(options).iter().find(|name| JobName::parse(name).is_err()) {
        return Err(Failure::usage(format!("{name:?} is not a Job; add --for CONDITION")));
    }
    let mut jobs = Vec::new();
    if options.all || options.selector.is_some() || named.is_empty() {
        let selected = stream::iter(select_jobs(context, options).await?);
        let lookups = selected.map(|object| async move {
            let job = match requests::get_job(client, &object.0, &object.1).await {
                Ok(job) => Ok(Resolved::from_object(Kind::Job, &job.metadata)),
                Err(_) => {
                    names::resolve(client, &object.0, &JobName::of_job(&object.1), Access::Outcome)
                        .await
                }
            };
            (object, async { open_job(client, &job?, true).await }.await)
        });
        let mut lookups = pin!(lookups.buffered(MAX_CONCURRENT_REQUESTS));
        let mut seen = BTreeSet::new();
        while let Some((object, found)) = lookups.next().await {
            match found {
                Ok(job) if !seen.insert(job.summarize().uid) => {}
                found => jobs.push((object, found)),
            }
        }
    } else {
        for Lookup { reference, result } in named {
            let namespace = reference.namespace.unwrap_or(client.default_namespace().into());
            jobs.push(match result {
                Ok(job) => {
                    let job = job.select_run(client).await?;
                    let found = open_job(client, &job, false).await;
                    ((job.namespace, job.name), found)
                }
                Err(failure) => ((namespace, reference.name.text().into()), Err(failure)),
            });
        }
    }
    if jobs.is_empty() {
        return Err(Failure::usage("no matching Jobs found"));
    }
    Ok(jobs)
}

async fn select_jobs(
    context: &Context,
    options: &WaitOptions,
) -> Result<Vec<(String, String)>, Failure> {
    let targets = [&["jobs.batch".to_owned()], list_names(options)].concat();
    let selection = Selection {
        targets: &targets,
        objects: options.objects.as_deref(),
        selector: options.selector.as_deref(),
        all: options.all,
        all_namespaces: options.all_namespaces,
    };
    let resources = Resources::discover(&context.client).await?;
    let mut selected = select(context, &resources, &options.scope, selection).await?;
    // A manifest may also hold the objects that its Jobs need.
    selected.retain(|object| object.resource.full_singular() == "job.batch");
    Ok(selected.into_iter().map(|object| (object.namespace, object.name)).collect())
}

/// A rerun that `is_listed` by a selector stands for its whole sweep.
async fn open_job(
    client: &ApiClient,
    job: &Resolved,
    is_listed: bool,
) -> Result<AwaitedJob, Failure> {
    let (sweep, failure) = Sweep::open_available(client, job).await?;
    let has_history = sweep.reader.history.is_some();
    let newest = if is_listed { sweep.advance().await?.newest } else { sweep.newest };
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

async fn wait_for_end(
    context: &Context,
    job: &mut AwaitedJob,
    progress: &WaitProgress,
) -> Result<(), Failure> {
    if !job.exists && job.outcome == JobOutcome::Active {
        context.terminal.write_stderr_line(&format!(
            "job/{} belongs to a `piecework run`; waiting for it to finish",
            job.summarize().name
        ));
    }
    while job.outcome == JobOutcome::Active {
        progress.update(context, &job.job).await;
        let Err(failure) = wait_for_update(context, job, progress).await else { continue };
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
async fn wait_for_update(
    context: &Context,
    awaited: &mut AwaitedJob,
    progress: &WaitProgress,
) -> Result<(), Failure> {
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
            let job = count_items(&context.client, requests::decode(&job)?).await;
            if job.metadata.uid.as_ref() != Some(&uid) {
                break;
            }
            awaited.update(job, otherwise);
            progress.update(context, &awaited.job).await;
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
