//! Follows the Jobs of a run and their Pods until every Job has ended.
//!
//! In: watches of Jobs and Pods, log lines. Out: progress, printed logs, outcomes. Never: an end before the Job's own condition says so.

use super::{
    COMPLETE, FAILED,
    logs::{Item, Logs},
    outcome::{Outcome, containers, is_parallel, obstacles, outcome, summary},
    progress::Progress,
    submit::Created,
};
use crate::Context;
use crate::client::Server;
use crate::error::Failure;
use crate::limits::{LOG_DRAIN_TIMEOUT, LOG_LINES_PER_TURN, MAX_LOG_LINE_BYTES};
use crate::watcher::{Change, follow, list};
use futures::{
    FutureExt, Stream, StreamExt,
    future::ready,
    stream::{SelectAll, select_all},
};
use serde_json::Value;
use std::{
    collections::{BTreeMap, BTreeSet},
    pin::Pin,
};

/// The run waits as long as its Job does, which may be for ever.
const WAITS_FOR_IMAGE: &str = "waiting for an image: check its name and registry, or use `piecework image import`; Ctrl-C gives up";
const WAITS_FOR_RESUMPTION: &str = "is suspended: waiting until spec.suspend is false; resume it, or press Ctrl-C and run it without that";

enum Seen {
    Job(Change),
    Pod(Change),
    /// A Pod that could not be created.
    Refusal(Change),
    /// A warning about any Pod of the namespace.
    Warning(Change),
}

type ChangeStream = Pin<Box<dyn Stream<Item = (usize, Result<Seen, Failure>)> + Send>>;
type Changes = SelectAll<ChangeStream>;

struct Followed {
    created: Created,
    job: Value,
    /// What was shown last.
    shown: String,
    outcome: Option<Outcome>,
}

/// A container run that failed, for the report.
#[derive(Debug, Clone)]
struct FailedRun {
    job: usize,
    pod: String,
    container: String,
    exit_code: i64,
    /// With the message, where there is one.
    reason: String,
}

pub struct Follower {
    server: Server,
    jobs: Vec<Followed>,
    changes: Changes,
    logs: Logs,
    pods: BTreeSet<String>,
    prefix: bool,
    /// Pod and container whose last printed line goes on.
    unended: Option<(String, String)>,
    told: BTreeSet<(String, String)>,
    failed: BTreeMap<(String, String), FailedRun>,
    latest_failed: Option<(String, String)>,
    started: tokio::time::Instant,
}

impl Follower {
    pub fn new(context: &Context, jobs: &[Created]) -> Self {
        let mut streams: Vec<ChangeStream> = Vec::new();
        let mut warnings = BTreeSet::new();
        for (at, job) in jobs.iter().enumerate() {
            streams.push(Box::pin(follow(&context.server, &job.object.narrowed()).map(move |change| (at, change.map(Seen::Job)))));
            streams.push(Box::pin(follow(&context.server, &job.pods).map(move |change| (at, change.map(Seen::Pod)))));
            // Whoever may not read Events goes without.
            let events = |path| follow(&context.server, path).filter_map(|change| ready(change.ok()));
            streams.push(Box::pin(events(&job.refusals).map(move |change| (at, Ok(Seen::Refusal(change))))));
            if warnings.insert(&job.warnings) {
                streams.push(Box::pin(events(&job.warnings).map(move |change| (at, Ok(Seen::Warning(change))))));
            }
        }
        Self {
            prefix: jobs.len() > 1 || jobs.iter().any(|job| is_parallel(&job.job)),
            jobs: jobs
                .iter()
                .map(|created| Followed { created: created.clone(), job: created.job.clone(), shown: String::new(), outcome: None })
                .collect(),
            changes: select_all(streams),
            logs: Logs::new(&context.server),
            pods: BTreeSet::new(),
            unended: None,
            told: BTreeSet::new(),
            failed: BTreeMap::new(),
            latest_failed: None,
            started: tokio::time::Instant::now(),
            server: context.server.clone(),
        }
    }

    /// Returns when every Job has its outcome.
    pub async fn until_finished(&mut self, progress: &mut Progress) -> Result<(), Failure> {
        let mut lines = 0;
        while self.jobs.iter().any(|job| job.outcome.is_none()) {
            progress.room().await?;
            // A container that prints without end must not hide what happens to the others.
            let due = lines >= LOG_LINES_PER_TURN;
            if due {
                lines = 0;
            }
            if due && let Some(change) = self.changes.next().now_or_never() {
                self.changed(change, progress)?;
                continue;
            }
            tokio::select! {
                biased;
                // Lines first: they were printed before the change that ends the Job.
                item = self.logs.next() => {
                    lines += 1;
                    self.item(item, progress);
                }
                change = self.changes.next() => self.changed(change, progress)?,
                () = progress.failed() => {}
            }
        }
        Ok(())
    }

    fn changed(&mut self, change: Option<(usize, Result<Seen, Failure>)>, progress: &mut Progress) -> Result<(), Failure> {
        match change {
            Some((at, Ok(seen))) => {
                self.seen(at, seen, progress);
                Ok(())
            }
            Some((_, Err(failure))) => Err(failure),
            None => Err(Failure::Connection("all watches ended".into())),
        }
    }

    /// Prints one item of the logs.
    fn item(&mut self, item: Item, progress: &Progress) {
        match item {
            Item::Line { pod, container, text } => {
                let prefix = if self.prefix { format!("[{pod}/{container}] ") } else { String::new() };
                // A program that reads the output gets a long line whole: it may be a document.
                let goes_on = text.len() == MAX_LOG_LINE_BYTES && !self.prefix && !progress.is_read_by_people();
                let end: &[u8] = if goes_on { b"" } else { b"\n" };
                let author = (pod, container);
                let begin: &[u8] = if self.unended.take().is_some_and(|before| before != author) { b"\n" } else { b"" };
                self.unended = goes_on.then_some(author);
                progress.output([begin, prefix.as_bytes(), &text, end].concat());
            }
            Item::Broken(message) => progress.note(&message),
            Item::Ended => {}
        }
    }

    /// Log lines while something else is waited for.
    pub async fn print_next(&mut self, progress: &mut Progress) -> Result<(), Failure> {
        progress.room().await?;
        let item = self.logs.next().await;
        self.item(item, progress);
        Ok(())
    }

    /// Whether every log that was begun has ended.
    pub fn has_printed_all(&self) -> bool {
        self.logs.is_idle()
    }

    fn seen(&mut self, at: usize, seen: Seen, progress: &mut Progress) {
        match seen {
            Seen::Job(change) => {
                let ours = |job: &Value| job["metadata"]["uid"] == *self.jobs[at].created.uid;
                let (present, gone) = match change {
                    Change::Listed(items) => {
                        let found = items.into_iter().find(ours);
                        let gone = found.is_none();
                        (found, gone)
                    }
                    Change::Changed(job) => (ours(&job).then_some(job), false),
                    Change::Deleted(job) => (None, ours(&job)),
                };
                let job = &mut self.jobs[at];
                if let Some(present) = present {
                    job.outcome = outcome(&present);
                    job.job = present;
                } else if gone && job.outcome.is_none() {
                    job.outcome = Some(Outcome::Deleted);
                }
                self.show_state(at, progress);
            }
            Seen::Refusal(Change::Listed(events)) => events.iter().for_each(|event| self.refusal(at, event, progress)),
            Seen::Refusal(Change::Changed(event)) => self.refusal(at, &event, progress),
            Seen::Warning(Change::Listed(events)) => events.iter().for_each(|event| self.warning(event, progress)),
            Seen::Warning(Change::Changed(event)) => self.warning(&event, progress),
            Seen::Refusal(Change::Deleted(_)) | Seen::Warning(Change::Deleted(_)) => {}
            Seen::Pod(Change::Listed(pods)) => pods.iter().for_each(|pod| self.pod(at, pod, progress)),
            Seen::Pod(Change::Changed(pod) | Change::Deleted(pod)) => self.pod(at, &pod, progress),
        }
    }

    /// Of the Job that changed.
    fn show_state(&mut self, at: usize, progress: &mut Progress) {
        let job = &mut self.jobs[at];
        let state = format!("{}: {}", job.created.object.title(), summary(&job.job));
        if job.shown != state {
            job.shown.clone_from(&state);
            progress.state(state);
        }
        let is_suspended = job.outcome.is_none() && job.job["spec"]["suspend"] == true;
        if is_suspended && self.told.insert((job.created.uid.clone(), "suspended".to_owned())) {
            progress.note(&format!("{} {WAITS_FOR_RESUMPTION}", job.created.object.title()));
        }
    }

    fn refusal(&mut self, at: usize, event: &Value, progress: &Progress) {
        let (job, message) = (&self.jobs[at], event["message"].as_str().unwrap_or_default());
        if self.told.insert((job.created.uid.clone(), message.to_owned())) {
            progress.note(&format!("{} cannot create a Pod yet: {message}", job.created.object.title()));
        }
    }

    /// What holds up a Pod and is not in its status. One that comes before its Pod is seen comes again with the next try.
    fn warning(&mut self, event: &Value, progress: &Progress) {
        let pod = &event["involvedObject"];
        let [uid, name, reason, message] =
            [&pod["uid"], &pod["name"], &event["reason"], &event["message"]].map(|text| text.as_str().unwrap_or_default());
        let holds_up = matches!(reason, "FailedMount" | "FailedCreatePodSandBox");
        if holds_up && self.pods.contains(uid) && self.told.insert((uid.to_owned(), reason.to_owned())) {
            progress.note(&format!("pod/{name} cannot start yet: {message}"));
        }
    }

    fn pod(&mut self, at: usize, pod: &Value, progress: &Progress) {
        if !self.jobs[at].created.owns(pod) {
            return;
        }
        let text = |field: &str| pod["metadata"][field].as_str().unwrap_or_default().to_string();
        let (uid, name) = (text("uid"), text("name"));
        self.pods.insert(uid.clone());
        // A retry's lines must be told from those of the Pod before.
        self.prefix |= self.pods.len() > 1;
        self.logs.see(pod);
        for (kind, message) in obstacles(pod) {
            let is_image = kind.ends_with("/image");
            if self.told.insert((uid.clone(), kind)) {
                progress.note(&message);
            }
            // Once for the Job, which may have many such Pods.
            if is_image && self.told.insert((self.jobs[at].created.uid.clone(), "image".to_owned())) {
                progress.note(WAITS_FOR_IMAGE);
            }
        }
        for container in containers(pod) {
            if let Some((exit_code, reason)) = container.failed {
                let key = (uid.clone(), container.name.clone());
                let run = FailedRun { job: at, pod: name.clone(), container: container.name, exit_code, reason };
                if self.failed.insert(key.clone(), run).is_none() {
                    self.latest_failed = Some(key);
                }
            }
        }
    }

    /// After the end: what the Pods printed last and nobody has read yet.
    pub async fn drain(&mut self, progress: &mut Progress) -> Result<(), Failure> {
        for at in 0..self.jobs.len() {
            // Pods may be gone already; then their logs are as complete as they can be.
            if let Ok((pods, _)) = list(&self.server, &self.jobs[at].created.pods).await {
                pods.iter().for_each(|pod| self.pod(at, pod, progress));
            }
        }
        // Only silence counts: however slowly the output is read, it is whole. But Pods of a deleted Job may have been left running.
        let deleted = self.jobs.iter().any(|job| matches!(job.outcome, Some(Outcome::Deleted)));
        let begun = tokio::time::Instant::now();
        while !self.logs.is_idle() {
            progress.room().await?;
            let since = if deleted { begun } else { tokio::time::Instant::now() };
            match tokio::time::timeout_at(since + LOG_DRAIN_TIMEOUT, self.logs.next()).await {
                Ok(item) => self.item(item, progress),
                Err(_) => {
                    progress.note(&format!("some logs did not end within {} s after their Job", LOG_DRAIN_TIMEOUT.as_secs()));
                    break;
                }
            }
        }
        progress.flush().await
    }

    /// Says how it ended; the exit code.
    pub fn report(&self, progress: &Progress) -> u8 {
        progress.finish();
        let mut code = COMPLETE;
        for (at, job) in self.jobs.iter().enumerate() {
            let title = job.created.object.title();
            match &job.outcome {
                Some(Outcome::Complete) => {
                    let seconds = self.started.elapsed().as_secs();
                    progress.note(&format!(
                        "{title} complete after {}",
                        piecework_api::duration::human(i64::try_from(seconds).unwrap_or(i64::MAX))
                    ));
                }
                Some(Outcome::Failed(reason, message)) => {
                    code = FAILED;
                    progress.note(&format!("{title} failed: {reason}: {message}"));
                    self.report_pod(at, progress);
                }
                Some(Outcome::Deleted) | None => {
                    code = FAILED;
                    progress.note(&format!("{title} was deleted before it ended"));
                }
            }
        }
        code
    }

    fn report_pod(&self, at: usize, progress: &Progress) {
        let latest = self.latest_failed.as_ref().and_then(|key| self.failed.get(key)).filter(|run| run.job == at);
        let Some(run) = latest.or_else(|| self.failed.values().rfind(|run| run.job == at)) else { return };
        let reason = if run.reason.is_empty() { String::new() } else { format!(" ({})", run.reason) };
        let lines: Vec<&[u8]> = self.logs.last_lines(&run.pod, &run.container).collect();
        let what = format!("pod/{}, container {}: exit code {}{reason}", run.pod, run.container, run.exit_code);
        if lines.is_empty() && run.reason.contains(": ") {
            return progress.note(&what);
        }
        if lines.is_empty() {
            return progress.note(&format!("{what}; it printed nothing"));
        }
        progress.note(&format!("{what}; its last lines:"));
        for line in lines {
            progress.note(&format!("  {}", String::from_utf8_lossy(line)));
        }
    }
}
