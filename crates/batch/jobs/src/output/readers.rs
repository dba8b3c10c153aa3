//! Merges the output of a run's Jobs into one queue.
//!
//! A command is read from its records. For manifests and on Kubernetes, the log of each container
//! attempt is read once, with state for existing Pods and a few bytes for each item.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use futures::TryStreamExt;
use jiff::Timestamp;
use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
use piecework_api::pod::has_terminated;
use piecework_batch_api::{
    attempts::{AttemptPhase, ItemState, PodAttempt, PodItems, derive_attempts},
    extensions::OOM_MEMORY_CAP_ANNOTATION,
    history::{Attempt, ContainerRole, JobRecord, OutputState},
    items::{ItemIndexes, Parameters},
    transfer::find_bucket,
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
    collator::{Collator, Ending},
    destination::{CollatorHandle, Destination, PodState},
    input_lookup::InputLookup,
    line_writer::{LogItem, OutputQueue},
    log_reader::LogSource,
    prefix::PrefixStyle,
    records::{RecordReader, RecordSource},
    spool::Spool,
};
use crate::{
    access::{find_annotation, job_spec, job_status, pod_spec},
    build::gang::uses_gang,
    fields::{
        has_retries, has_terminal, is_command_job, is_single_command, uses_batches, uses_host,
    },
    history::{AttemptFilter, HistoryClient, identify_record},
    limits::{LOG_QUEUE_CHUNKS, MAX_LOG_STREAMS, MAX_PENDING_LOGS, SPOOL_MEMORY_BYTES},
    status::is_parallel,
    submit::created::CreatedJob,
};

/// When the output of a command's items is printed. That of a manifest is always live.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OutputOrder {
    /// Each item as a whole when it has finished. A single item is live, unless its retries would
    /// end up in a file or pipe.
    Finished,
    /// Each item as a whole, by index.
    Input,
    /// Each line when it is written.
    Live,
}

impl OutputOrder {
    /// Returns the order in which the only Job of a run can be printed.
    fn resolve(self, created: &CreatedJob, stdout_is_terminal: bool) -> Self {
        let job = &created.job;
        let spec = job_spec(job);
        // Whether the output of a gang's member is final is known only when the Job ends.
        let has_items = is_command_job(job)
            && !has_terminal(job)
            && !uses_gang(job)
            && (created.has_records || spec.backoff_limit_per_index.is_some())
            // The manifest from `--dry-run` may have been edited.
            && pod_spec(job).containers.len() == 1;
        let is_live = is_single_command(job)
            && created.earlier.is_empty()
            && (stdout_is_terminal || !has_retries(job));
        match self {
            _ if !has_items => Self::Live,
            Self::Finished if is_live => Self::Live,
            // With `-j1`, a short output must not overtake a long one that is still being read.
            Self::Finished if spec.parallelism == Some(1) => Self::Input,
            order => order,
        }
    }
}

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
    inputs: Arc<InputLookup>,
    is_command: bool,
    uses_batches: bool,
    has_prefix: bool,
    /// Unset if the output comes from records or through the attached terminal.
    reads_logs: bool,
    /// Unset if the records are in a bucket, because a kubelet serves no journal.
    has_journals: bool,
    /// Set if the log of a successful attempt has no checksum.
    lacks_checksum: bool,
    /// The items whose success was observed. Unused if a collator keeps track of them.
    succeeded: BTreeSet<u32>,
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
        match (self.has_prefix, self.is_command) {
            (false, _) => PrefixStyle::None,
            (true, true) => PrefixStyle::Item,
            (true, false) => PrefixStyle::Container,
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
        destination: &Destination,
        listed: &BTreeSet<String>,
        created_until: Timestamp,
    ) -> Result<(), Failure> {
        let Some(history) = HistoryClient::discover_on_server(client).await? else { return Ok(()) };
        let mut entries = history.list_outputs(&self.record, &AttemptFilter::default());
        while let Some(entry) = entries.try_next().await? {
            let attempt = &entry.attempt;
            if attempt.started_at.is_none()
                || attempt.container_role == ContainerRole::Child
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
            destination.replay(&history, &source, &entry).await;
        }
        Ok(())
    }
}

/// Adds to `missing` the items whose output the history knows to be lost. Removes those whose
/// success it has, because [`JobLogs::replay_missed`] prints them.
async fn compare_with_history(
    client: &ApiClient,
    record: &JobRecord,
    queue: &OutputQueue,
    only_successes: bool,
    missing: &mut BTreeSet<u32>,
) -> Result<(), Failure> {
    let Some(history) = HistoryClient::discover_on_server(client).await? else { return Ok(()) };
    let mut entries = history.list_attempts(record, &AttemptFilter::default());
    let mut last_lost = None;
    while let Some(entry) = entries.try_next().await? {
        queue.report_activity();
        let attempt = &entry.attempt;
        let index = entry.attempt.index.unwrap_or(0);
        let is_result = attempt.container_role == ContainerRole::Main && attempt.has_succeeded();
        let is_printed =
            is_result || (!only_successes && attempt.container_role != ContainerRole::Child);
        if is_printed && attempt.output == OutputState::Lost {
            missing.insert(index);
            last_lost = Some(index);
        } else if is_result && last_lost != Some(index) {
            missing.remove(&index);
        }
    }
    Ok(())
}

/// The log readers of a run. Jobs are identified by their position in the run.
pub struct LogReaders {
    client: ApiClient,
    jobs: Vec<JobLogs>,
    readers: JoinSet<()>,
    parameters: Vec<Arc<Parameters>>,
    /// The channels to the readers that wait for updates of an unfinished Pod. By UID.
    pod_states: BTreeMap<String, watch::Sender<PodState>>,
    /// Passes the Job's status to the collator, if the run has one.
    collated_job: Option<watch::Sender<Job>>,
    /// Set until no more readers can start.
    collator: Option<CollatorHandle>,
    /// Empty once the collator has finished.
    collator_task: JoinSet<()>,
    order: OutputOrder,
    /// The channels that tell the readers of records about running attempts, by position.
    running_attempts: BTreeMap<usize, mpsc::UnboundedSender<Attempt>>,
    record_readers: JoinSet<()>,
    /// How many of those have not ended.
    unfinished_records: usize,
    running: usize,
    permits: Arc<Semaphore>,
    queue: OutputQueue,
    receiver: mpsc::Receiver<LogItem>,
}

impl LogReaders {
    /// Creates an empty set of readers. Without `prefix`, only manifests that run several Pods get
    /// line prefixes. `is_terminal` describes stdout and stderr.
    pub fn new(
        client: &ApiClient,
        jobs: &[CreatedJob],
        prefix: bool,
        order: OutputOrder,
        is_terminal: [bool; 2],
    ) -> Self {
        let (sender, receiver) = mpsc::channel(LOG_QUEUE_CHUNKS);
        let track = |created: &CreatedJob| {
            let is_command = is_command_job(&created.job);
            JobLogs {
                record: identify_record(&created.object.namespace, &created.uid),
                inputs: Arc::new(InputLookup::new(&created.job)),
                is_command,
                uses_batches: uses_batches(&created.job),
                has_journals: find_bucket(&created.job).is_none(),
                reads_logs: !has_terminal(&created.job) && !created.has_records,
                has_prefix: prefix || jobs.len() > 1 || (!is_command && is_parallel(&created.job)),
                ..JobLogs::default()
            }
        };
        let only = jobs.first().filter(|_| jobs.len() == 1);
        let order =
            only.map_or(OutputOrder::Live, |created| order.resolve(created, is_terminal[0]));
        let is_live = !prefix
            && order == OutputOrder::Live
            && only.is_some_and(|created| {
                is_single_command(&created.job) && created.earlier.is_empty()
            });
        let mut readers = Self {
            client: client.clone(),
            jobs: jobs.iter().map(track).collect(),
            readers: JoinSet::new(),
            parameters: jobs.iter().map(|one| Arc::new(Parameters::from_job(&one.job))).collect(),
            pod_states: BTreeMap::new(),
            collated_job: None,
            collator: None,
            collator_task: JoinSet::new(),
            order,
            running_attempts: BTreeMap::new(),
            record_readers: JoinSet::new(),
            unfinished_records: 0,
            running: 0,
            permits: Arc::new(Semaphore::new(MAX_LOG_STREAMS)),
            queue: OutputQueue::new(sender, is_terminal, is_live),
            receiver,
        };
        for (position, created) in jobs.iter().enumerate() {
            if created.has_records && !has_terminal(&created.job) {
                readers.start_record_reader(position, created);
            } else if order != OutputOrder::Live {
                readers.start_collator(&created.job, order == OutputOrder::Input);
            }
        }
        readers
    }

    fn start_record_reader(&mut self, position: usize, created: &CreatedJob) {
        let logs = &self.jobs[position];
        let reader = RecordReader {
            source: RecordSource { client: self.client.clone(), record: logs.record.clone() },
            earlier: created.earlier.clone(),
            items: ItemIndexes::from_job(&created.job)
                .unwrap_or_else(|| ItemIndexes::from_count(1)),
            order: self.order,
            queue: self.queue.clone(),
            style: logs.prefix_style(),
            parameters: self.parameters[position].clone(),
            could_batch: logs.has_journals
                && !logs.uses_batches
                && !uses_host(&created.job)
                && !uses_gang(&created.job)
                && find_annotation(&created.job, OOM_MEMORY_CAP_ANNOTATION).is_none(),
        };
        let (sender, running) = mpsc::unbounded_channel();
        self.running_attempts.insert(position, sender);
        self.unfinished_records += 1;
        self.record_readers.spawn(async move {
            let verdict = match reader.run(running).await {
                Ok(missing) => LogItem::Missing(position, missing),
                Err(failure) => LogItem::Incomplete(format!("cannot read the results: {failure}")),
            };
            reader.queue.send(verdict).await;
            reader.queue.send(LogItem::RecordsEnded).await;
        });
    }

    fn start_collator(&mut self, job: &Job, keep_order: bool) {
        let (attempts, received) = mpsc::channel(LOG_QUEUE_CHUNKS);
        let (status, updates) = watch::channel(job.clone());
        self.collated_job = Some(status);
        self.collator = Some(CollatorHandle {
            attempts,
            spool: Arc::new(Spool::new(SPOOL_MEMORY_BYTES)),
            has_retries: has_retries(job),
        });
        let queue = self.queue.clone();
        let collator = Collator::new(job, queue.clone(), keep_order);
        self.collator_task.spawn(async move {
            let missing = collator.run(received, updates).await;
            queue.send(LogItem::Missing(0, missing)).await;
            queue.send(LogItem::Collated).await;
        });
    }

    fn build_destination(&self, job: usize) -> Destination {
        Destination {
            queue: self.queue.clone(),
            style: self.jobs[job].prefix_style(),
            parameters: self.parameters[job].clone(),
            uses_batches: self.jobs[job].uses_batches,
            collator: self.collator.clone(),
        }
    }

    /// Handles a new status of a Job.
    pub fn observe_job(&self, job: &Job) {
        if let Some(status) = &self.collated_job {
            status.send_replace(job.clone());
        }
    }

    /// Spawns a reader for each newly started container attempt of `pod`.
    pub fn observe(&mut self, job: usize, pod: &Pod) {
        let logs = &mut self.jobs[job];
        let uid = ownership::uid(&pod.metadata);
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
        let mut log_checksum = None;
        // The previous attempt may have exited before it was observed running.
        for found in derive_attempts(pod).into_iter().filter(PodAttempt::has_started) {
            if !self.jobs[job].reads_logs {
                self.announce_running(job, found, items.as_ref());
                continue;
            }
            if found.attempt.container_role == ContainerRole::Main && found.attempt.has_succeeded()
            {
                self.jobs[job].lacks_checksum |= found.attempt.log_checksum.is_none();
                log_checksum = log_checksum.or(found.attempt.log_checksum.clone());
            }
            if self.collated_job.is_none() && found.attempt.container_role == ContainerRole::Main {
                let succeeded = &mut self.jobs[job].succeeded;
                if let Some(items) = &items {
                    succeeded.extend(items.progress.succeeded.iter());
                } else if found.attempt.exit_code == Some(0) {
                    succeeded.insert(found.attempt.index.unwrap_or(0));
                }
            }
            let key = (found.attempt.container.clone(), found.attempt.restart);
            if !observed.opened.contains(&key) {
                observed.opened.push(key);
                self.open(job, found, items.as_ref());
            }
        }
        if let Some(state) = self.pod_states.get(uid) {
            let progress = items.map(|items| items.progress).unwrap_or_default();
            state.send_replace(PodState { progress, ending: Ending::from_pod(pod), log_checksum });
        }
        if observed.is_finished {
            self.pod_states.remove(uid);
        }
        self.jobs[job].pods.insert(uid.to_owned(), observed);
    }

    fn announce_running(&self, job: usize, found: PodAttempt, items: Option<&PodItems>) {
        let Some(reader) = self.running_attempts.get(&job) else { return };
        if self.order == OutputOrder::Live
            && found.phase == AttemptPhase::Running
            && self.jobs[job].has_journals
        {
            let current =
                |state| matches!(state, ItemState::Current).then(|| found.attempt.clone());
            let attempt = match items {
                Some(items) => items.build_attempts(current).pop(),
                None => Some(found.attempt),
            };
            if let Some(attempt) = attempt {
                // The reader may have ended.
                let _ = reader.send(attempt);
            }
        }
    }

    fn open(&mut self, job: usize, found: PodAttempt, items: Option<&PodItems>) {
        let logs = &self.jobs[job];
        if self.collated_job.is_some() && self.collator.is_none() {
            return;
        }
        let PodAttempt { attempt, is_previous, .. } = found;
        let items =
            items.filter(|items| items.container == attempt.container && attempt.restart == 0);
        let batch = items.map(|items| items.assignment.indexes.clone()).unwrap_or_default();
        let mut source = LogSource { record: logs.record.clone(), attempt, batch };
        let inputs = (logs.has_prefix && !logs.uses_batches).then(|| logs.inputs.clone());
        let destination = self.build_destination(job);
        let is_collated = destination.find_collator(&source.attempt).is_some();

        let (sender, pod) = watch::channel(PodState::default());
        if is_collated || source.awaits_checksum() {
            self.pod_states.insert(source.attempt.pod_uid.clone(), sender);
        }
        let client = self.client.clone();
        let permits = self.permits.clone();
        self.spawn(async move {
            if let Some(inputs) = inputs {
                Box::pin(inputs.complete(&client, &mut source.attempt)).await;
            }
            Box::pin(destination.follow(&client, &permits, &source, is_previous, pod)).await;
        });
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
        self.pod_states.retain(|uid, _| listed.contains(uid) || !logs.pods.contains_key(uid));
        logs.pods.retain(|uid, _| listed.contains(uid));
        let (has_missed, until) = match final_count {
            Some(count) => (lost_track || logs.result_count < count, Timestamp::MAX),
            None => (before.pod_count > 0, logs.newest),
        };
        if has_missed && logs.reads_logs {
            let client = self.client.clone();
            let destination = self.build_destination(job);
            self.spawn(async move {
                if let Err(failure) =
                    before.replay_missed(&client, &destination, &listed, until).await
                {
                    let note = format!("the output of removed Pods may be missing: {failure}");
                    destination.queue.send(LogItem::Incomplete(note)).await;
                }
            });
        }
    }

    /// Compares what was read of a finished Job with its `status` and its history, and reports the
    /// difference as [`LogItem::Missing`]. Call it after the last [`Self::observe_all`].
    pub fn verify(&mut self, job: usize, status: &Job) {
        let logs = &self.jobs[job];
        let is_collated = self.collated_job.is_some();
        if !logs.reads_logs {
            return;
        }
        let mut missing = BTreeSet::new();
        if !is_collated {
            missing.extend(ItemIndexes::completed(status).iter());
            if logs.is_command && missing.is_empty() && job_status(status).succeeded > Some(0) {
                missing.insert(0);
            }
            missing.retain(|index| !logs.succeeded.contains(index));
        }
        let client = self.client.clone();
        let queue = self.queue.clone();
        let record = logs.record.clone();
        self.spawn(async move {
            // A failing archive does not fail the run, because live logs show their gaps too.
            let _ = compare_with_history(&client, &record, &queue, is_collated, &mut missing).await;
            queue.send(LogItem::Missing(job, Vec::from_iter(missing))).await;
        });
    }

    /// Drops the state of a deleted Pod.
    pub fn forget(&mut self, job: usize, pod: &Pod) {
        self.pod_states.remove(ownership::uid(&pod.metadata));
        self.jobs[job].pods.remove(ownership::uid(&pod.metadata));
    }

    /// Tells the readers and the collator that no more Pod updates will follow.
    pub fn stop_observing(&mut self) {
        self.pod_states.clear();
        self.running_attempts.clear();
        self.collator = None;
    }

    /// Gives up on the open logs, such as those of a lost node, so that the collator prints what it
    /// has and names the rest. Returns `false` if no collator is waiting for them.
    pub fn abandon_readers(&mut self) -> bool {
        self.readers.abort_all();
        std::mem::take(&mut self.running) > 0 && !self.collator_task.is_empty()
    }

    /// Returns the Job that an existing Pod belongs to.
    pub fn find_job(&self, pod_uid: &str) -> Option<usize> {
        self.jobs.iter().position(|job| job.pods.contains_key(pod_uid))
    }

    fn spawn(&mut self, read: impl Future<Output = ()> + Send + 'static) {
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
        } else if matches!(item, LogItem::RecordsEnded) {
            self.unfinished_records -= 1;
        } else if matches!(item, LogItem::Collated) {
            self.collator_task.detach_all();
        }
        item
    }

    /// Returns `true` for a single command, whose output is passed on without waiting for lines.
    pub fn is_live(&self) -> bool {
        self.queue.is_live
    }

    /// Returns `true` if several attempts of a single command have written to a file or pipe.
    pub fn has_repeated_stdout(&self) -> bool {
        !self.queue.is_terminal[0]
            && self.queue.count_live_writers() > 1
            && self.jobs.iter().any(|job| job.pod_count > 1 || !job.reads_logs)
    }

    /// Returns whether the log of a successful attempt of the Job had no checksum.
    pub fn lacks_checksum(&self, job: usize) -> bool {
        self.jobs[job].lacks_checksum
    }

    /// Returns `true` if all readers have finished.
    pub fn is_idle(&self) -> bool {
        self.running == 0 && self.collator_task.is_empty() && !self.is_reading_records()
    }

    /// Returns `true` while records are being read. That ends by itself, however long it takes.
    pub fn is_reading_records(&self) -> bool {
        self.unfinished_records > 0
    }

    /// Returns `true` until the deletion of every observed Pod has been observed too.
    pub fn has_pods(&self) -> bool {
        self.jobs.iter().any(|job| !job.pods.is_empty())
    }

    /// Returns `false` while too many logs are waiting to be read. Unfinished Pods do not
    /// count, because their readers need Pod updates to end.
    pub fn has_capacity(&self) -> bool {
        self.running < MAX_PENDING_LOGS + self.pod_states.len()
    }
}
