//! Merges the logs of all container attempts of a run into one queue.
//!
//! Each attempt is printed once. State is kept only for Pods that still exist.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use futures::TryStreamExt;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use piecework_api::{
    attempts::{PodAttempt, PodItems, derive_attempts},
    history::{Attempt, JobRecord},
    items::ItemIndexes,
    pod::has_terminated,
};
use piecework_client::{
    path::escape,
    untyped::{ApiClient, Failure},
};
use piecework_reconcile::{job::pods::creation_time, ownership};
use tokio::{
    sync::{Semaphore, mpsc, watch},
    task::JoinSet,
};

use super::{
    item_reader::ItemReader,
    line_writer::{LogItem, OutputQueue},
    log_reader::{LogReader, LogSource},
    prefix::PrefixStyle,
};
use crate::{
    fields::{has_terminal, is_command_job, is_single_command, uses_batches},
    history::{AttemptFilter, HistoryClient, identify_record},
    limits::{LOG_QUEUE_CHUNKS, MAX_LOG_STREAMS, MAX_PENDING_LOGS},
    status::is_parallel,
    submit::created::CreatedJob,
};

#[derive(Clone, Default)]
struct ObservedPod {
    created_at: Timestamp,
    /// The container name and attempt number of every log that was opened.
    opened: Vec<(String, u32)>,
    is_finished: bool,
    /// Its share of [`JobLogs::result_count`].
    result_count: u32,
}

/// What has been seen of one Job's Pods.
#[derive(Clone, Default)]
struct JobLogs {
    record: JobRecord,
    is_command: bool,
    uses_batches: bool,
    has_prefix: bool,
    /// The output arrives through the attached terminal instead.
    has_terminal: bool,
    /// By UID.
    pods: BTreeMap<String, ObservedPod>,
    pod_count: u64,
    /// The observed part of what the Job's status counts: Pods, or the finished items of batches.
    result_count: u64,
    /// The latest creation time of any Pod. All earlier Pods have been observed.
    newest: Timestamp,
    /// The UIDs of the Pods created at `newest`, which may no longer exist.
    newest_pods: BTreeSet<String>,
}

impl JobLogs {
    fn prefix_style(&self) -> PrefixStyle {
        match (self.has_prefix, self.is_command, self.uses_batches) {
            (false, ..) => PrefixStyle::None,
            (_, true, _) => PrefixStyle::Item,
            (_, _, true) => PrefixStyle::ItemAndContainer,
            _ => PrefixStyle::Container,
        }
    }

    fn has_opened(&self, attempt: &Attempt) -> bool {
        match self.pods.get(&attempt.pod_uid) {
            Some(pod) => pod.opened.contains(&(attempt.container.clone(), attempt.restart)),
            None => attempt.created_at < self.newest || self.newest_pods.contains(&attempt.pod_uid),
        }
    }

    /// Prints the unopened attempts of Pods that were removed before `listed` was read.
    async fn replay_missed(
        &self,
        client: &ApiClient,
        queue: &OutputQueue,
        listed: &BTreeSet<String>,
        created_until: Timestamp,
    ) -> Result<(), Failure> {
        let Some(history) = HistoryClient::discover(client).await? else { return Ok(()) };
        let mut entries = history.list_outputs(&self.record, &AttemptFilter::default());
        while let Some(entry) = entries.try_next().await? {
            let attempt = &entry.attempt;
            if attempt.started_at.is_none()
                || attempt.created_at > created_until
                || listed.contains(&attempt.pod_uid)
                || self.has_opened(attempt)
            {
                continue;
            }
            // Creation times are whole seconds, so this Pod could be newer than the list.
            let namespace = escape(&self.record.metadata.namespace);
            let path = format!("/api/v1/namespaces/{namespace}/pods/{}", escape(&attempt.pod));
            if attempt.created_at == created_until && client.get(&path).await.is_ok() {
                continue;
            }
            let source = LogSource {
                record: self.record.clone(),
                attempt: attempt.clone(),
                batch: ItemIndexes::default(),
            };
            let prefix = self.prefix_style().format_item(attempt);
            LogReader::new(source, queue.clone(), prefix).replay(&history, &entry).await;
        }
        Ok(())
    }
}

/// The log readers of a run. Jobs are identified by their position in the run.
pub struct LogReaders {
    client: ApiClient,
    jobs: Vec<JobLogs>,
    readers: JoinSet<()>,
    /// Tells the [`ItemReader`] of each unfinished Pod how many items have finished. By UID.
    finished_items: BTreeMap<String, watch::Sender<u32>>,
    running: usize,
    permits: Arc<Semaphore>,
    queue: OutputQueue,
    receiver: mpsc::Receiver<LogItem>,
}

impl LogReaders {
    /// Creates an empty set of readers. Without `prefix`, only manifests that run several Pods get
    /// line prefixes. `is_interactive` is set if the output goes to a terminal.
    pub fn new(
        client: &ApiClient,
        jobs: &[CreatedJob],
        prefix: bool,
        is_interactive: bool,
    ) -> Self {
        let (sender, receiver) = mpsc::channel(LOG_QUEUE_CHUNKS);
        let track = |created: &CreatedJob| {
            let is_command = is_command_job(&created.job);
            JobLogs {
                record: identify_record(&created.object.namespace, &created.uid),
                is_command,
                uses_batches: uses_batches(&created.job),
                has_terminal: has_terminal(&created.job),
                has_prefix: prefix || jobs.len() > 1 || (!is_command && is_parallel(&created.job)),
                ..JobLogs::default()
            }
        };
        Self {
            client: client.clone(),
            jobs: jobs.iter().map(track).collect(),
            readers: JoinSet::new(),
            finished_items: BTreeMap::new(),
            running: 0,
            permits: Arc::new(Semaphore::new(MAX_LOG_STREAMS)),
            queue: OutputQueue::new(
                sender,
                is_interactive,
                !prefix && matches!(jobs, [only] if is_single_command(&only.job)),
            ),
            receiver,
        }
    }

    /// Spawns a reader for each newly started container attempt of `pod`.
    pub fn observe(&mut self, job: usize, pod: &Pod) {
        let (logs, uid) = (&mut self.jobs[job], ownership::uid(&pod.metadata));
        let mut observed = logs.pods.remove(uid).unwrap_or_else(|| {
            logs.pod_count += 1;
            ObservedPod { created_at: creation_time(pod), ..ObservedPod::default() }
        });
        observed.is_finished = has_terminated(pod);
        if observed.created_at > logs.newest {
            logs.newest = observed.created_at;
            logs.newest_pods.clear();
        }
        if observed.created_at == logs.newest {
            logs.newest_pods.insert(uid.to_owned());
        }
        let items = PodItems::from_pod(pod);
        let results = items.as_ref().map_or(1, |items| items.progress.count_finished());
        logs.result_count += u64::from(results.saturating_sub(observed.result_count));
        observed.result_count = observed.result_count.max(results);
        // Distinguish a retry from the previous Pod.
        logs.has_prefix |= !logs.is_command && logs.pod_count > 1;
        // The previous attempt may have exited before it was observed running.
        for found in derive_attempts(pod).into_iter().filter(PodAttempt::has_started) {
            let key = (found.attempt.container.clone(), found.attempt.restart);
            if !observed.opened.contains(&key) {
                observed.opened.push(key);
                self.open(job, found, items.as_ref());
            }
        }
        if let Some(finished) = self.finished_items.get(uid) {
            finished.send_replace(observed.result_count);
        }
        if observed.is_finished {
            self.finished_items.remove(uid);
        }
        self.jobs[job].pods.insert(uid.to_owned(), observed);
    }

    fn open(&mut self, job: usize, found: PodAttempt, items: Option<&PodItems>) {
        let logs = &self.jobs[job];
        if logs.has_terminal {
            return;
        }
        let PodAttempt { attempt, is_previous, .. } = found;
        let items =
            items.filter(|items| items.container == attempt.container && attempt.restart == 0);
        let batch = items.map(|items| items.assignment.indexes.clone()).unwrap_or_default();
        let source = LogSource { record: logs.record.clone(), attempt, batch };
        let (style, queue, client) = (logs.prefix_style(), self.queue.clone(), self.client.clone());
        if style != PrefixStyle::None && !source.batch.is_empty() {
            let (sender, finished) = watch::channel(0);
            self.finished_items.insert(source.attempt.pod_uid.clone(), sender);
            let reader = ItemReader::new(source, queue, style);
            let permits = self.permits.clone();
            return self.spawn_without_permit(async move {
                Box::pin(reader.follow(&client, &permits, finished)).await;
            });
        }
        let prefix = if logs.uses_batches {
            style.format(&source.attempt, None)
        } else {
            style.format_item(&source.attempt)
        };
        let reader = LogReader::new(source, queue, prefix);
        self.spawn(async move { Box::pin(reader.follow(&client, is_previous)).await });
    }

    /// Handles a list of all the Job's Pods. Pods that were removed unobserved, as happens when
    /// stdout blocks for long, are read from history. `final_count` is the number of Pods or items
    /// that the Job has counted, once it has finished.
    pub fn observe_all(&mut self, job: usize, pods: &[Pod], final_count: Option<u64>) {
        let before = self.jobs[job].clone();
        pods.iter().for_each(|pod| self.observe(job, pod));
        let listed: BTreeSet<String> =
            pods.iter().map(|pod| ownership::uid(&pod.metadata).to_owned()).collect();
        let logs = &mut self.jobs[job];
        let lost_track =
            logs.pods.iter().any(|(uid, pod)| !pod.is_finished && !listed.contains(uid));
        self.finished_items.retain(|uid, _| listed.contains(uid) || !logs.pods.contains_key(uid));
        logs.pods.retain(|uid, _| listed.contains(uid));
        let (has_missed, until) = match final_count {
            Some(count) => (lost_track || logs.result_count < count, Timestamp::MAX),
            None => (before.pod_count > 0, logs.newest),
        };
        if has_missed && !logs.has_terminal {
            let (client, queue) = (self.client.clone(), self.queue.clone());
            self.spawn(async move {
                if let Err(failure) = before.replay_missed(&client, &queue, &listed, until).await {
                    let note = format!("the output of removed Pods may be missing: {failure}");
                    queue.send(LogItem::Incomplete(note)).await;
                }
            });
        }
    }

    /// Drops the state of a deleted Pod.
    pub fn forget(&mut self, job: usize, pod: &Pod) {
        self.finished_items.remove(ownership::uid(&pod.metadata));
        self.jobs[job].pods.remove(ownership::uid(&pod.metadata));
    }

    /// Tells the readers of unfinished batches that no more Pod updates will follow.
    pub fn stop_observing(&mut self) {
        self.finished_items.clear();
    }

    /// Returns the Job that an existing Pod belongs to.
    pub fn find_job(&self, pod_uid: &str) -> Option<usize> {
        self.jobs.iter().position(|job| job.pods.contains_key(pod_uid))
    }

    fn spawn(&mut self, read: impl Future<Output = ()> + Send + 'static) {
        let permits = self.permits.clone();
        self.spawn_without_permit(async move {
            let _permit = permits.acquire_owned().await;
            read.await;
        });
    }

    fn spawn_without_permit(&mut self, read: impl Future<Output = ()> + Send + 'static) {
        self.running += 1;
        let queue = self.queue.clone();
        self.readers.spawn(async move {
            read.await;
            queue.send(LogItem::Ended).await;
        });
    }

    /// Waits for the next item.
    pub async fn next(&mut self) -> LogItem {
        // The channel never closes, because `self` holds a sender.
        let Some(item) = self.receiver.recv().await else { return std::future::pending().await };
        if matches!(item, LogItem::Ended) {
            self.running = self.running.saturating_sub(1);
            while self.readers.try_join_next().is_some() {}
        }
        item
    }

    /// Returns `true` for a single command, whose output is passed on without waiting for lines.
    pub fn is_live(&self) -> bool {
        self.queue.is_live
    }

    /// Returns `true` if all readers have finished.
    pub fn is_idle(&self) -> bool {
        self.running == 0
    }

    /// Returns `true` until the deletion of every observed Pod has been observed too.
    pub fn has_pods(&self) -> bool {
        self.jobs.iter().any(|job| !job.pods.is_empty())
    }

    /// Returns `false` while too many logs are waiting to be read. Unfinished batches do not
    /// count, because their readers need Pod updates to end.
    pub fn has_capacity(&self) -> bool {
        self.running < MAX_PENDING_LOGS + self.finished_items.len()
    }
}

#[cfg(test)]
mod tests {
    use piecework_api::history::GROUP;
    use serde_json::json;

    use piecework_client::untyped::Silent;

    use super::*;
    use crate::limits::LOG_DRAIN_TIMEOUT;

    fn build_batch(number: usize, phase: &str) -> Pod {
        let pod = json!({
            "metadata": {
                "uid": number.to_string(),
                "annotations": {"piecework.dev/batch-indexes": number.to_string()},
            },
            "spec": {"containers": [{"name": "main"}]},
            "status": {
                "phase": phase,
                "containerStatuses": [{"name": "main", "state": {"running": {}}}],
            },
        });
        crate::batch::decode(&pod).unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn running_batches_block_neither_pod_updates_nor_other_readers() {
        let respond = || async { json!({"groups": [{"name": GROUP}], "items": []}).to_string() };
        let router: axum::Router = axum::Router::new().fallback(respond);
        let client = ApiClient::new(kube::Client::new(router, "default"), Silent);
        let mut readers = LogReaders::new(&client, &[], true, false);
        readers.jobs.push(JobLogs { has_prefix: true, ..JobLogs::default() });
        for number in 0..MAX_PENDING_LOGS {
            readers.observe(0, &build_batch(number, "Running"));
        }
        assert!(readers.has_capacity());
        readers.observe(0, &build_batch(MAX_LOG_STREAMS, "Failed"));
        let item = tokio::time::timeout(LOG_DRAIN_TIMEOUT, readers.next()).await;
        assert!(matches!(item, Ok(LogItem::Ended)));
    }
}
