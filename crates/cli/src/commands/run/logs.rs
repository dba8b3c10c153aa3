//! Merges the logs of all container attempts of a run into one queue.
//!
//! Each attempt is streamed once. The last lines of each container are kept for the failure report.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use piecework_api::pod::LOG_GAP;
use serde_json::Value;
use tokio::{
    sync::{Semaphore, mpsc},
    task::JoinSet,
};

use super::outcome::summarize_containers;
use crate::{
    client::{ApiClient, append_query},
    commands::logs::{LineReader, build_log_path},
    error::Failure,
    limits::{
        FAILED_POD_LINES, LOG_ATTEMPTS, LOG_QUEUE_LINES, LOG_RETRY_DELAY, MAX_LOG_STREAMS,
        RECONNECT_ATTEMPTS, RECONNECT_DELAY,
    },
    options::LogsOptions,
};

/// A message from a log reader task.
#[derive(Debug)]
pub enum LogItem {
    /// One log line without its newline, or one chunk of an overlong line.
    Line { pod: String, container: String, text: Vec<u8> },
    /// A notice that a log is incomplete.
    Incomplete(String),
    /// The reader has finished.
    Ended,
}

/// The log readers of a run.
pub struct LogReaders {
    client: ApiClient,
    /// The Pod UID, container name and attempt number of every log that was opened.
    opened: BTreeSet<(String, String, i64)>,
    readers: JoinSet<()>,
    running: usize,
    permits: Arc<Semaphore>,
    sender: mpsc::Sender<LogItem>,
    receiver: mpsc::Receiver<LogItem>,
    last_lines: BTreeMap<(String, String), VecDeque<Vec<u8>>>,
    /// Containers that succeeded on their first attempt, whose last lines are not needed.
    never_failed: BTreeSet<(String, String)>,
}

impl LogReaders {
    /// Creates an empty set of readers.
    pub fn new(client: &ApiClient) -> Self {
        let (sender, receiver) = mpsc::channel(LOG_QUEUE_LINES);
        Self {
            client: client.clone(),
            opened: BTreeSet::new(),
            readers: JoinSet::new(),
            running: 0,
            permits: Arc::new(Semaphore::new(MAX_LOG_STREAMS)),
            sender,
            receiver,
            last_lines: BTreeMap::new(),
            never_failed: BTreeSet::new(),
        }
    }

    /// Spawns a reader for each newly started container attempt of `pod`.
    pub fn observe(&mut self, pod: &Value) {
        let text = |field: &str| pod["metadata"][field].as_str().unwrap_or_default().to_string();
        let (uid, name, namespace) = (text("uid"), text("name"), text("namespace"));
        for container in summarize_containers(pod) {
            if container.has_previous && container.attempt > 0 {
                // The previous attempt may have exited before it was observed running.
                self.spawn_reader(
                    &uid,
                    &namespace,
                    &name,
                    &container.name,
                    container.attempt - 1,
                    true,
                );
            }
            if container.started {
                self.spawn_reader(
                    &uid,
                    &namespace,
                    &name,
                    &container.name,
                    container.attempt,
                    false,
                );
            }
            if container.never_failed {
                let key = (name.clone(), container.name);
                self.last_lines.remove(&key);
                self.never_failed.insert(key);
            }
        }
    }

    fn spawn_reader(
        &mut self,
        uid: &str,
        namespace: &str,
        pod: &str,
        container: &str,
        attempt: i64,
        previous: bool,
    ) {
        if !self.opened.insert((uid.to_string(), container.to_string(), attempt)) {
            return;
        }
        self.running += 1;
        let options = LogsOptions { follow: !previous, previous, ..LogsOptions::default() };
        // Request a specific attempt, because the first restart is immediate and can race with this
        // request.
        let path = append_query(
            &build_log_path(namespace, pod, container, &options),
            &[("attempt", &attempt.to_string()), ("whole", "true")],
        );
        let (client, sender, permits) =
            (self.client.clone(), self.sender.clone(), self.permits.clone());
        let (pod, container) = (pod.to_string(), container.to_string());
        self.readers.spawn(async move {
            let _permit = permits.acquire_owned().await;
            if let Err(failure) = read(&client, &path, &pod, &container, &sender).await {
                let _ = sender
                    .send(LogItem::Incomplete(format!(
                        "failed to read the log of pod/{pod}, container {container}: {failure}"
                    )))
                    .await;
            }
            let _ = sender.send(LogItem::Ended).await;
        });
    }

    /// Waits for the next item.
    pub async fn next(&mut self) -> LogItem {
        // The channel never closes, because `self` holds a sender.
        let Some(item) = self.receiver.recv().await else { return std::future::pending().await };
        match &item {
            LogItem::Ended => {
                self.running = self.running.saturating_sub(1);
                while self.readers.try_join_next().is_some() {}
            }
            LogItem::Line { pod, container, text }
                if !self.never_failed.contains(&(pod.clone(), container.clone())) =>
            {
                let lines = self.last_lines.entry((pod.clone(), container.clone())).or_default();
                if lines.len() == FAILED_POD_LINES {
                    lines.pop_front();
                }
                lines.push_back(text.clone());
            }
            LogItem::Line { .. } | LogItem::Incomplete(_) => {}
        }
        item
    }

    /// Returns `true` if all readers have finished.
    pub fn is_idle(&self) -> bool {
        self.running == 0
    }

    /// Returns the last lines that a container printed.
    pub fn last_lines(&self, pod: &str, container: &str) -> impl Iterator<Item = &[u8]> {
        self.last_lines
            .get(&(pod.to_string(), container.to_string()))
            .into_iter()
            .flatten()
            .map(Vec::as_slice)
    }
}

/// Reads a log to its end, reconnecting on errors and skipping lines that were already sent.
async fn read(
    client: &ApiClient,
    path: &str,
    pod: &str,
    container: &str,
    sender: &mpsc::Sender<LogItem>,
) -> Result<(), Failure> {
    let mut sent = 0u64;
    let mut attempt = 1;
    loop {
        let sent_before = sent;
        let failure = match read_once(client, path, pod, container, sender, &mut sent).await {
            Ok(()) => return Ok(()),
            Err(failure) => failure,
        };
        // Progress resets the attempt counter.
        attempt = if sent > sent_before { 1 } else { attempt + 1 };
        // Wait as long for a restarting server as the watches do.
        let (attempts, pause) = if failure.is_retryable() {
            (RECONNECT_ATTEMPTS, RECONNECT_DELAY)
        } else {
            (LOG_ATTEMPTS, LOG_RETRY_DELAY)
        };
        if failure.is_not_found() || attempt > attempts {
            return Err(failure);
        }
        tokio::time::sleep(pause).await;
    }
}

async fn read_once(
    client: &ApiClient,
    path: &str,
    pod: &str,
    container: &str,
    sender: &mpsc::Sender<LogItem>,
    sent: &mut u64,
) -> Result<(), Failure> {
    let mut lines = LineReader::open(client, path).await?;
    let mut line_number = 0;
    while let Some(text) = lines.next().await? {
        if text == LOG_GAP.as_bytes() {
            // After a gap, line numbers no longer identify the lines that were sent.
            let problem = if line_number < *sent { "missing or repeated" } else { "missing" };
            *sent = line_number;
            let note = format!(
                "lines of pod/{pod}, container {container}, are {problem}: its log was rotated \
                 before they were read"
            );
            let _ = sender.send(LogItem::Incomplete(note)).await;
            continue;
        }
        line_number += 1;
        if line_number <= *sent {
            continue;
        }
        let line = LogItem::Line { pod: pod.to_string(), container: container.to_string(), text };
        if sender.send(line).await.is_err() {
            return Ok(());
        }
        *sent = line_number;
    }
    Ok(())
}
