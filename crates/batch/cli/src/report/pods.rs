//! Follows the Pods outside Jobs. No history has their logs, so those are copied as they are written.

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};

use futures::{AsyncBufRead, AsyncBufReadExt};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use parking_lot::Mutex;
use piecework_api::pod::{container_statuses, has_terminated, is_ready, node, phase};
use piecework_batch_api::{
    attempts::{PodAttempt, derive_attempts},
    history::Attempt,
};
use piecework_client::{
    path::object_path,
    untyped::{ApiClient, Failure, append_query, describe_request_error, limit_silence},
};
use piecework_explain::{startup::describe_unpassed_probe, text::neutralize};
use piecework_jobs::{limits::CLEANUP_TIMEOUT, object::requests::decode};
use serde_json::Value;
use tokio::{
    task::JoinSet,
    time::{Instant, timeout_at},
};

use super::{
    Case, LoggedAttempt, Report,
    directory::Directory,
    log::{self, LogCopy},
};

/// The Pods that have existed, by UID.
pub struct Pods {
    client: ApiClient,
    directory: Option<Directory>,
    all: BTreeMap<String, SeenPod>,
}

#[derive(Default)]
struct SeenPod {
    /// Its last state before a deletion began, which would make any Pod unready or failed.
    pod: Pod,
    deleted_at: Option<Timestamp>,
    is_gone: bool,
    /// By container and restart count.
    logs: BTreeMap<(String, u32), Log>,
}

struct Log {
    reader: LogReader,
    has_started: bool,
    /// The read in progress, which ends when this is dropped.
    task: JoinSet<Result<(), Failure>>,
    is_whole: bool,
}

#[derive(Clone)]
struct LogReader {
    client: ApiClient,
    directory: Option<Directory>,
    namespace: String,
    attempt: Attempt,
    copy: Arc<Mutex<LogCopy>>,
}

impl Pods {
    pub fn new(client: ApiClient, directory: Option<Directory>) -> Self {
        Self { client, directory, all: BTreeMap::new() }
    }

    pub fn observe(&mut self, object: &Value, is_gone: bool) {
        let mut owners = object["metadata"]["ownerReferences"].as_array().into_iter().flatten();
        if owners.any(|owner| {
            owner["kind"] == "Job"
                && owner["apiVersion"] == "batch/v1"
                && owner["controller"] == true
        }) {
            return;
        }
        let Ok(pod) = decode::<Pod>(object) else { return };
        let seen = self.all.entry(pod.uid().unwrap_or_default()).or_default();
        seen.is_gone |= is_gone;
        for found in derive_attempts(&pod).iter().filter(|_| node(&pod).is_some()) {
            // The status may have skipped attempts that ended quickly.
            for restart in 0..=found.attempt.restart {
                let key = (found.attempt.container.clone(), restart);
                let log = seen.logs.entry(key).or_insert_with(|| Log {
                    reader: LogReader {
                        client: self.client.clone(),
                        directory: self.directory.clone(),
                        namespace: pod.namespace().unwrap_or_default(),
                        attempt: Attempt { restart, exit_code: None, ..found.attempt.clone() },
                        copy: Arc::default(),
                    },
                    has_started: false,
                    task: JoinSet::new(),
                    is_whole: false,
                });
                if restart == found.attempt.restart {
                    log.reader.attempt = found.attempt.clone();
                }
                log.has_started |= restart < found.attempt.restart || found.has_started();
                log.is_whole |= matches!(log.task.try_join_next(), Some(Ok(Ok(()))));
                if log.task.is_empty() && !log.is_whole && !seen.is_gone {
                    log.task.spawn(log.reader.clone().follow());
                }
            }
        }
        if seen.is_gone {
            seen.logs.retain(|_, log| log.has_started);
        }
        let deleted_at = pod.metadata.deletion_timestamp.as_ref().map(|time| time.0);
        let grace = pod.metadata.deletion_grace_period_seconds.unwrap_or(0);
        let began = deleted_at.and_then(|end| Timestamp::from_second(end.as_second() - grace).ok());
        seen.deleted_at = seen.deleted_at.or(began);
        if deleted_at.is_none() || seen.pod.metadata.uid.is_none() {
            seen.pod = pod;
        }
    }

    /// Completes the logs, and adds a case for each Pod.
    pub async fn finish(self, now: Timestamp, report: &mut Report) {
        let deadline = Instant::now() + CLEANUP_TIMEOUT;
        let mut all = Vec::from_iter(self.all.into_values());
        all.sort_by_key(|seen| Reverse(seen.pod.creation_timestamp().map(|time| time.0)));
        for SeenPod { pod, deleted_at, is_gone, logs } in all {
            let culprit = find_problem(&pod);
            let mut case = Case {
                namespace: pod.namespace().unwrap_or_default(),
                name: pod.name_any(),
                state: phase(&pod).into(),
                seconds: measure(&pod, deleted_at.unwrap_or(now)),
                problem: culprit.as_ref().map(|(_, problem)| problem.clone()),
                ..Case::default()
            };
            for (key, mut log) in logs.into_iter().filter(|(_, log)| log.has_started) {
                if let Err(failure) = log.complete(is_gone, deadline).await {
                    let subject = log::describe(&log.reader.attempt);
                    report.missing.push(format!("cannot read the log of {subject}: {failure}"));
                }
                let mut copy = log.reader.copy.lock();
                if culprit.as_ref().is_some_and(|(it, _)| (it.container.clone(), it.restart) == key)
                {
                    case.problem.get_or_insert_default().push_str(&copy.quote());
                }
                case.attempts.push(LoggedAttempt::new(log.reader.attempt.clone(), copy.close()));
            }
            report.pods.push(case);
        }
    }
}

impl Log {
    async fn complete(&mut self, is_gone: bool, deadline: Instant) -> Result<(), Failure> {
        if self.is_whole || matches!(self.task.try_join_next(), Some(Ok(Ok(())))) {
            return Ok(());
        }
        // The container may still be running, so that following its log would not end.
        if !is_gone && let Ok(body) = self.reader.open(false).await {
            self.task.shutdown().await;
            return limit_silence(CLEANUP_TIMEOUT, self.reader.copy(body)).await?;
        }
        match timeout_at(deadline, self.task.join_next()).await {
            Ok(Some(Ok(result))) => result,
            _ => Err(Failure::usage("its node no longer has it")),
        }
    }
}

impl LogReader {
    async fn follow(self) -> Result<(), Failure> {
        loop {
            let start = Instant::now();
            match self.open(true).await {
                // A service that keeps crashing has thousands of logs, so none stays open.
                Ok(body) => return self.copy(body).await.map(|()| drop(self.copy.lock().close())),
                // The server gives up on a long wait, as for an image or a back-off.
                Err(_) if start.elapsed() > CLEANUP_TIMEOUT => {}
                Err(failure) => return Err(failure),
            }
        }
    }

    /// If it `follows`, the node also waits for the attempt to start, because a request that is sent
    /// afterwards could lose the race with a deletion.
    async fn open(
        &self,
        follows: bool,
    ) -> Result<impl AsyncBufRead + Send + Unpin + use<>, Failure> {
        let Attempt { pod, container, restart, .. } = &self.attempt;
        let path = format!("{}/log", object_path::<Pod>(&self.namespace, pod));
        let flag = if follows { "true" } else { "" };
        let restart = restart.to_string();
        let attempt = [("container", container.as_str()), ("attempt", &restart)];
        let query = [("follow", flag), ("wait", flag), ("whole", flag)];
        self.client.open_stream(&append_query(&append_query(&path, &attempt), &query)).await
    }

    /// Adds the part of `body` that the copy lacks.
    async fn copy(&self, mut body: impl AsyncBufRead + Send + Unpin) -> Result<(), Failure> {
        self.copy.lock().open(self.directory.as_ref(), &self.namespace, &self.attempt);
        let mut known = self.copy.lock().size;
        loop {
            let bytes = body.fill_buf().await;
            let bytes = bytes.map_err(|error| Failure::usage(describe_request_error(&error)))?;
            let length @ 1.. = bytes.len() else { return Ok(()) };
            let skipped = known.min(length as u64);
            known -= skipped;
            self.copy.lock().append(&bytes[skipped as usize..]);
            body.consume_unpin(length);
        }
    }
}

/// Returns the seconds from a Pod's creation to its last exit, or else to `end`.
fn measure(pod: &Pod, end: Timestamp) -> i64 {
    let exit = derive_attempts(pod).iter().map(|found| found.attempt.finished_at).max();
    let end = exit.filter(|_| has_terminated(pod)).unwrap_or(end);
    pod.creation_timestamp().map_or(0, |start| end.as_second() - start.0.as_second()).max(0)
}

/// Says what is wrong with a Pod, and returns the attempt whose log may show why.
pub fn find_problem(pod: &Pod) -> Option<(Attempt, String)> {
    let attempts = derive_attempts(pod);
    let crash = attempts.iter().rfind(|found| found.attempt.failed && found.has_started());
    let should_end = pod.spec.as_ref()?.restart_policy.as_ref().is_some_and(|it| it != "Always");
    let state = match phase(pod) {
        "Succeeded" => return None,
        "Failed" => "failed",
        _ if !is_ready(pod) => "is not ready",
        _ if crash.is_some() => "has crashed",
        _ if should_end => "has not finished",
        _ => return None,
    };
    let is_unready = |found: &&PodAttempt| {
        container_statuses(pod).all(|one| one.name != found.attempt.container || !one.ready)
    };
    let found = crash.or(attempts.iter().find(is_unready)).or(attempts.last())?;
    let attempt = found.clone().resolve_reason(pod);
    let activity = match attempt.exit_code {
        Some(code) => format!("exited with code {code}"),
        None if found.has_started() => match describe_unpassed_probe(pod, &attempt.container) {
            Some(probe) => format!("is running, but {probe}"),
            None => "is running".into(),
        },
        None => "has not started".into(),
    };
    let mut text =
        format!("pod/{} {state}: container {} {activity}", attempt.pod, attempt.container);
    match (attempt.reason.as_str(), attempt.message.trim()) {
        ("", _) => {}
        (reason, "") => text += &format!(" ({reason})"),
        (reason, message) => text += &format!(" ({reason}: {message})"),
    }
    Some((attempt, neutralize(&text)))
}
