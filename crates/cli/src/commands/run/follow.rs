//! Follows the Jobs of a run, printing progress and Pod logs until all of them finish.
//!
//! Success and failure come from the Job's conditions, not from the state of its Pods.

use std::{
    collections::{BTreeMap, BTreeSet},
    pin::Pin,
};

use futures::{
    FutureExt, Stream, StreamExt,
    future::ready,
    stream::{SelectAll, select_all},
};
use serde_json::Value;

use super::{
    COMPLETE, FAILED,
    logs::{LogItem, LogReaders},
    outcome::{
        JobOutcome, determine_outcome, find_startup_problems, format_summary, is_parallel,
        summarize_containers,
    },
    progress::Progress,
    submit::CreatedJob,
};
use crate::{
    Context,
    client::ApiClient,
    error::Failure,
    limits::{LOG_BATCH_LINES, LOG_DRAIN_TIMEOUT, MAX_LOG_LINE_BYTES},
    watcher::{Change, follow, list},
};

/// Hints for states in which a run can wait indefinitely.
const IMAGE_HINT: &str = "waiting for an image: check its name and registry, or use `piecework \
     image import`; press Ctrl-C to cancel";
const SUSPENDED_HINT: &str =
    "is suspended: waiting until spec.suspend is false; resume the Job, or press Ctrl-C to cancel";

enum WatchUpdate {
    Job(Change),
    Pod(Change),
    /// An Event about a failed Pod creation.
    FailedCreate(Change),
    /// A warning Event for any Pod in the namespace.
    Warning(Change),
}

type ChangeStream = Pin<Box<dyn Stream<Item = (usize, Result<WatchUpdate, Failure>)> + Send>>;
type Changes = SelectAll<ChangeStream>;

struct FollowedJob {
    created: CreatedJob,
    job: Value,
    /// The last status line printed for this Job.
    last_status_line: String,
    outcome: Option<JobOutcome>,
}

/// A failed container attempt, kept for the final report.
#[derive(Debug, Clone)]
struct FailedAttempt {
    job_index: usize,
    pod: String,
    container: String,
    exit_code: i64,
    /// The termination reason, followed by the message if there is one.
    reason: String,
}

/// Tracks the Jobs of a run, their Pods and their logs.
pub struct JobFollower {
    client: ApiClient,
    jobs: Vec<FollowedJob>,
    changes: Changes,
    logs: LogReaders,
    pod_uids: BTreeSet<String>,
    prefix_lines: bool,
    /// The Pod and container whose last printed line is incomplete.
    partial_line_owner: Option<(String, String)>,
    /// The notices that were already printed, as pairs of object UID and deduplication key.
    reported: BTreeSet<(String, String)>,
    /// The last failed attempt, by Pod UID and container name.
    failed: BTreeMap<(String, String), FailedAttempt>,
    latest_failed: Option<(String, String)>,
    started: tokio::time::Instant,
}

impl JobFollower {
    /// Sets up watches for `jobs`, their Pods and related Events.
    pub fn new(context: &Context, jobs: &[CreatedJob]) -> Self {
        let mut streams: Vec<ChangeStream> = Vec::new();
        let mut warnings = BTreeSet::new();
        for (index, job) in jobs.iter().enumerate() {
            streams.push(Box::pin(
                follow(&context.client, &job.object.watch_path())
                    .map(move |change| (index, change.map(WatchUpdate::Job))),
            ));
            streams.push(Box::pin(
                follow(&context.client, &job.pods_path)
                    .map(move |change| (index, change.map(WatchUpdate::Pod))),
            ));
            // Events are optional, because the user may not be allowed to read them.
            let events =
                |path| follow(&context.client, path).filter_map(|change| ready(change.ok()));
            streams.push(Box::pin(
                events(&job.failed_create_events_path)
                    .map(move |change| (index, Ok(WatchUpdate::FailedCreate(change)))),
            ));
            if warnings.insert(&job.pod_warnings_path) {
                streams.push(Box::pin(
                    events(&job.pod_warnings_path)
                        .map(move |change| (index, Ok(WatchUpdate::Warning(change)))),
                ));
            }
        }
        Self {
            prefix_lines: jobs.len() > 1 || jobs.iter().any(|job| is_parallel(&job.job)),
            jobs: jobs
                .iter()
                .map(|created| FollowedJob {
                    created: created.clone(),
                    job: created.job.clone(),
                    last_status_line: String::new(),
                    outcome: None,
                })
                .collect(),
            changes: select_all(streams),
            logs: LogReaders::new(&context.client),
            pod_uids: BTreeSet::new(),
            partial_line_owner: None,
            reported: BTreeSet::new(),
            failed: BTreeMap::new(),
            latest_failed: None,
            started: tokio::time::Instant::now(),
            client: context.client.clone(),
        }
    }

    /// Prints progress and logs until every Job has an outcome.
    ///
    /// # Errors
    ///
    /// Fails if a watch fails or stdout cannot be written.
    pub async fn follow_until_finished(&mut self, progress: &mut Progress) -> Result<(), Failure> {
        let mut lines = 0;
        while self.jobs.iter().any(|job| job.outcome.is_none()) {
            progress.wait_for_capacity().await?;
            // Keep a noisy container from starving status updates.
            let changes_due = lines >= LOG_BATCH_LINES;
            if changes_due {
                lines = 0;
            }
            if changes_due && let Some(change) = self.changes.next().now_or_never() {
                self.handle_change(change, progress)?;
                continue;
            }
            tokio::select! {
                biased;
                // Prefer log lines, because they precede the update that finishes the Job.
                item = self.logs.next() => {
                    lines += 1;
                    self.print_item(item, progress);
                }
                change = self.changes.next() => self.handle_change(change, progress)?,
                () = progress.wait_for_failure() => {}
            }
        }
        Ok(())
    }

    fn handle_change(
        &mut self,
        change: Option<(usize, Result<WatchUpdate, Failure>)>,
        progress: &mut Progress,
    ) -> Result<(), Failure> {
        match change {
            Some((index, Ok(update))) => {
                self.apply_update(index, update, progress);
                Ok(())
            }
            Some((_, Err(failure))) => Err(failure),
            None => Err(Failure::Connection("all watches closed unexpectedly".into())),
        }
    }

    fn print_item(&mut self, item: LogItem, progress: &Progress) {
        match item {
            LogItem::Line { pod, container, text } => {
                let prefix =
                    if self.prefix_lines { format!("[{pod}/{container}] ") } else { String::new() };
                // Do not split long lines in piped output, which may be parsed as a document.
                let is_partial = text.len() == MAX_LOG_LINE_BYTES
                    && !self.prefix_lines
                    && !progress.stdout_is_terminal();
                let end: &[u8] = if is_partial { b"" } else { b"\n" };
                let source = (pod, container);
                let line_break: &[u8] =
                    if self.partial_line_owner.take().is_some_and(|owner| owner != source) {
                        b"\n"
                    } else {
                        b""
                    };
                self.partial_line_owner = is_partial.then_some(source);
                progress.write_output([line_break, prefix.as_bytes(), &text, end].concat());
            }
            LogItem::Incomplete(message) => progress.print_note(&message),
            LogItem::Ended => {}
        }
    }

    /// Waits for the next log item and prints it.
    ///
    /// # Errors
    ///
    /// Fails if stdout cannot be written.
    pub async fn print_next(&mut self, progress: &mut Progress) -> Result<(), Failure> {
        progress.wait_for_capacity().await?;
        let item = self.logs.next().await;
        self.print_item(item, progress);
        Ok(())
    }

    /// Returns `true` if all opened log streams have ended.
    pub fn has_printed_all(&self) -> bool {
        self.logs.is_idle()
    }

    fn apply_update(&mut self, index: usize, update: WatchUpdate, progress: &mut Progress) {
        match update {
            WatchUpdate::Job(change) => {
                let is_same_job =
                    |job: &Value| job["metadata"]["uid"] == *self.jobs[index].created.uid;
                let (current, is_deleted) = match change {
                    Change::Listed(items) => {
                        let found = items.into_iter().find(is_same_job);
                        let is_deleted = found.is_none();
                        (found, is_deleted)
                    }
                    Change::Changed(job) => (is_same_job(&job).then_some(job), false),
                    Change::Deleted(job) => (None, is_same_job(&job)),
                };
                let job = &mut self.jobs[index];
                if let Some(current) = current {
                    job.outcome = determine_outcome(&current);
                    job.job = current;
                } else if is_deleted && job.outcome.is_none() {
                    job.outcome = Some(JobOutcome::Deleted);
                }
                self.print_status(index, progress);
            }
            WatchUpdate::FailedCreate(Change::Listed(events)) => {
                events.iter().for_each(|event| self.report_failed_create(index, event, progress))
            }
            WatchUpdate::FailedCreate(Change::Changed(event)) => {
                self.report_failed_create(index, &event, progress)
            }
            WatchUpdate::Warning(Change::Listed(events)) => {
                events.iter().for_each(|event| self.report_warning(event, progress))
            }
            WatchUpdate::Warning(Change::Changed(event)) => self.report_warning(&event, progress),
            WatchUpdate::FailedCreate(Change::Deleted(_))
            | WatchUpdate::Warning(Change::Deleted(_)) => {}
            WatchUpdate::Pod(Change::Listed(pods)) => {
                pods.iter().for_each(|pod| self.observe_pod(index, pod, progress))
            }
            WatchUpdate::Pod(Change::Changed(pod) | Change::Deleted(pod)) => {
                self.observe_pod(index, &pod, progress)
            }
        }
    }

    /// Prints the Job's status line if it changed.
    fn print_status(&mut self, index: usize, progress: &mut Progress) {
        let job = &mut self.jobs[index];
        let status_line =
            format!("{}: {}", job.created.object.qualified_name(), format_summary(&job.job));
        if job.last_status_line != status_line {
            job.last_status_line.clone_from(&status_line);
            progress.set_status(status_line);
        }
        let is_suspended = job.outcome.is_none() && job.job["spec"]["suspend"] == true;
        if is_suspended && self.reported.insert((job.created.uid.clone(), "suspended".to_owned())) {
            progress
                .print_note(&format!("{} {SUSPENDED_HINT}", job.created.object.qualified_name()));
        }
    }

    fn report_failed_create(&mut self, index: usize, event: &Value, progress: &Progress) {
        let (job, message) = (&self.jobs[index], event["message"].as_str().unwrap_or_default());
        if self.reported.insert((job.created.uid.clone(), message.to_owned())) {
            progress.print_note(&format!(
                "{} cannot create a Pod yet: {message}",
                job.created.object.qualified_name()
            ));
        }
    }

    /// Reports startup problems that do not appear in the Pod's status. An Event for a Pod that is
    /// not known yet is dropped, because the node's next retry repeats it.
    fn report_warning(&mut self, event: &Value, progress: &Progress) {
        let pod = &event["involvedObject"];
        let [uid, name, reason, message] =
            [&pod["uid"], &pod["name"], &event["reason"], &event["message"]]
                .map(|text| text.as_str().unwrap_or_default());
        let blocks_startup = matches!(reason, "FailedMount" | "FailedCreatePodSandBox");
        if blocks_startup
            && self.pod_uids.contains(uid)
            && self.reported.insert((uid.to_owned(), reason.to_owned()))
        {
            progress.print_note(&format!("pod/{name} cannot start yet: {message}"));
        }
    }

    fn observe_pod(&mut self, index: usize, pod: &Value, progress: &Progress) {
        if !self.jobs[index].created.owns(pod) {
            return;
        }
        let text = |field: &str| pod["metadata"][field].as_str().unwrap_or_default().to_string();
        let (uid, name) = (text("uid"), text("name"));
        self.pod_uids.insert(uid.clone());
        // Prefix lines so that a retry can be distinguished from the previous Pod.
        self.prefix_lines |= self.pod_uids.len() > 1;
        self.logs.observe(pod);
        for (kind, message) in find_startup_problems(pod) {
            let is_image = kind.ends_with("/image");
            if self.reported.insert((uid.clone(), kind)) {
                progress.print_note(&message);
            }
            // Print the hint once per Job, not once per Pod.
            if is_image
                && self.reported.insert((self.jobs[index].created.uid.clone(), "image".to_owned()))
            {
                progress.print_note(IMAGE_HINT);
            }
        }
        for container in summarize_containers(pod) {
            if let Some((exit_code, reason)) = container.failed {
                let key = (uid.clone(), container.name.clone());
                let attempt = FailedAttempt {
                    job_index: index,
                    pod: name.clone(),
                    container: container.name,
                    exit_code,
                    reason,
                };
                if self.failed.insert(key.clone(), attempt).is_none() {
                    self.latest_failed = Some(key);
                }
            }
        }
    }

    /// Prints the remaining logs after the Jobs have finished.
    ///
    /// # Errors
    ///
    /// Fails if stdout cannot be written.
    pub async fn drain(&mut self, progress: &mut Progress) -> Result<(), Failure> {
        for index in 0..self.jobs.len() {
            // Best effort: the Pods may already be deleted.
            if let Ok((pods, _)) = list(&self.client, &self.jobs[index].created.pods_path).await {
                pods.iter().for_each(|pod| self.observe_pod(index, pod, progress));
            }
        }
        // Use an idle timeout, so that slow readers still get all output. For a deleted Job use a
        // fixed deadline, because orphaned Pods may keep running.
        let deleted = self.jobs.iter().any(|job| matches!(job.outcome, Some(JobOutcome::Deleted)));
        let start = tokio::time::Instant::now();
        while !self.logs.is_idle() {
            progress.wait_for_capacity().await?;
            let since = if deleted { start } else { tokio::time::Instant::now() };
            match tokio::time::timeout_at(since + LOG_DRAIN_TIMEOUT, self.logs.next()).await {
                Ok(item) => self.print_item(item, progress),
                Err(_) => {
                    progress.print_note(&format!(
                        "timed out after {}s waiting for the remaining logs; \
                         the output may be incomplete",
                        LOG_DRAIN_TIMEOUT.as_secs()
                    ));
                    break;
                }
            }
        }
        progress.flush().await
    }

    /// Prints the outcome of each Job and returns the exit code.
    pub fn report(&self, progress: &Progress) -> u8 {
        progress.finish();
        let mut code = COMPLETE;
        for (index, job) in self.jobs.iter().enumerate() {
            let title = job.created.object.qualified_name();
            match &job.outcome {
                Some(JobOutcome::Complete) => {
                    let seconds = self.started.elapsed().as_secs();
                    progress.print_note(&format!(
                        "{title} complete after {}",
                        piecework_api::duration::format_human(
                            i64::try_from(seconds).unwrap_or(i64::MAX)
                        )
                    ));
                }
                Some(JobOutcome::Failed(reason, message)) => {
                    code = FAILED;
                    progress.print_note(&format!("{title} failed: {reason}: {message}"));
                    self.report_pod(index, progress);
                }
                Some(JobOutcome::Deleted) | None => {
                    code = FAILED;
                    progress.print_note(&format!("{title} was deleted before it finished"));
                }
            }
        }
        code
    }

    fn report_pod(&self, index: usize, progress: &Progress) {
        let latest = self
            .latest_failed
            .as_ref()
            .and_then(|key| self.failed.get(key))
            .filter(|attempt| attempt.job_index == index);
        let Some(attempt) =
            latest.or_else(|| self.failed.values().rfind(|attempt| attempt.job_index == index))
        else {
            return;
        };
        let reason = if attempt.reason.is_empty() {
            String::new()
        } else {
            format!(" ({})", attempt.reason)
        };
        let lines: Vec<&[u8]> = self.logs.last_lines(&attempt.pod, &attempt.container).collect();
        let heading = format!(
            "pod/{}, container {}: exit code {}{reason}",
            attempt.pod, attempt.container, attempt.exit_code
        );
        if lines.is_empty() && attempt.reason.contains(": ") {
            return progress.print_note(&heading);
        }
        if lines.is_empty() {
            return progress.print_note(&format!("{heading}; no log output"));
        }
        progress.print_note(&format!("{heading}; last log lines:"));
        for line in lines {
            progress.print_note(&format!("  {}", String::from_utf8_lossy(line)));
        }
    }
}
