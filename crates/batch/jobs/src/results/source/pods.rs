//! The source of a Job without a history: rows come from the status of the Job and its Pods, and
//! output from their logs.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::ready,
    sync::Arc,
};

use async_trait::async_trait;
use futures::{
    StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
use kube::ResourceExt;
use parking_lot::Mutex;
use piecework_batch_api::{
    history::{Attempt, AttemptEntry},
    items::{ItemChanges, ItemIndexes, ItemOutcome, ItemRow, ItemRules},
};
use piecework_client::{
    path::namespace_path,
    untyped::{ApiClient, Failure, JSON, append_query, paging::list_pages},
};
use piecework_reconcile::job::conditions::is_finished;
use serde_json::Value;

use super::{
    chunk::ChunkStream,
    input_lookup::InputLookup,
    interface::{Changes, OutputRequest, Source},
    node_log::NodeLogs,
    pod_attempts,
    reconnect::Reconnect,
};
use crate::{
    history::bucket::{count_items, watch_job},
    object::{
        fields::{build_pods_path, count_retries},
        requests::{decode, get_job},
        watch::{Update, watch},
    },
};

const UNFINISHED: &str = "status.phase!=Succeeded,status.phase!=Failed";

/// Remembers the finished attempts that it has seen, because their Pods can be removed.
pub(super) struct PodSource {
    /// The Job as it was when the source was opened.
    pub job: Arc<Job>,
    pub reconnect: Arc<Reconnect>,
    pub node: NodeLogs,
    pods_path: String,
    inputs: InputLookup,
    state: Mutex<State>,
}

struct State {
    /// The last known state of the Job.
    job: Job,
    rules: ItemRules,
    /// By item index.
    finished: BTreeMap<u32, Vec<Attempt>>,
    /// The UIDs of the Pods that still had a running container in their last watch event.
    running_pods: BTreeSet<String>,
    /// Whether the Pods have been listed.
    is_loaded: bool,
}

impl State {
    /// `job` is `None` if it has been deleted.
    fn update_job(&mut self, job: Option<Job>) {
        let is_active = job.as_ref().is_some_and(|job| !is_finished(job));
        if let Some(job) = job {
            self.job = job;
        }
        self.rules = ItemRules::new(self.job.clone(), is_active);
    }

    fn add(&mut self, attempt: &Attempt) {
        let known = self.finished.entry(attempt.index.unwrap_or(0)).or_default();
        match known.iter_mut().rfind(|other| is_same(other, attempt)) {
            Some(other) => other.clone_from(attempt),
            None => known.push(attempt.clone()),
        }
    }

    fn build_row(&self, index: u32) -> ItemRow {
        let attempts = self.finished.get(&index).into_iter().flatten().cloned();
        let mut row = self.rules.build_row(index, attempts.map(AttemptEntry::from).collect());
        // The Job's watch can be ahead of that of the Pods, so the last retry or a sidecar may
        // still be missing.
        let failures = row.attempts.iter().filter(|entry| entry.attempt.failed).count();
        let lacks_retry =
            row.outcome == ItemOutcome::Failed && failures <= count_retries(&self.job) as usize;
        let lacks_container =
            row.find_chosen().is_some_and(|one| self.running_pods.contains(&one.attempt.pod_uid));
        if self.rules.is_active && (lacks_retry || lacks_container) {
            row.outcome = ItemOutcome::Pending;
        }
        row
    }

    fn build_changes(&self, attempts: Vec<Attempt>) -> Vec<ItemRow> {
        if self.rules.counts_pods {
            return attempts.into_iter().map(|one| ItemRow::from_new_attempt(one.into())).collect();
        }
        let indexes = BTreeSet::from_iter(attempts.iter().map(|one| one.index.unwrap_or(0)));
        indexes.into_iter().map(|index| self.build_row(index)).collect()
    }
}

fn is_same(a: &Attempt, b: &Attempt) -> bool {
    (&a.pod_uid, &a.container, a.restart) == (&b.pod_uid, &b.container, b.restart)
}

enum Event {
    Job(Update<Job>),
    Pod(Update<Pod>),
}

impl PodSource {
    pub fn new(reconnect: Arc<Reconnect>, job: &Job, is_active: bool, are_kubelets: bool) -> Self {
        let namespace = job.namespace().unwrap_or_default();
        let rules = ItemRules::new(job.clone(), is_active);
        let state = State {
            job: job.clone(),
            rules,
            finished: BTreeMap::new(),
            running_pods: BTreeSet::new(),
            is_loaded: false,
        };
        Self {
            job: Arc::new(job.clone()),
            pods_path: build_pods_path(job),
            node: NodeLogs { client: reconnect.client.clone(), namespace, are_kubelets },
            reconnect,
            inputs: InputLookup::new(job),
            state: Mutex::new(state),
        }
    }

    fn client(&self) -> &ApiClient {
        &self.reconnect.client
    }

    /// Converts each page at once, because the Pods of a large Job would take too much memory.
    async fn list_attempts(
        &self,
        field_selector: &str,
        convert: fn(&Job, &Pod) -> Vec<Attempt>,
    ) -> Result<Vec<Attempt>, Failure> {
        let path = append_query(&self.pods_path, &[("fieldSelector", field_selector)]);
        let list = || async {
            let mut attempts = Vec::new();
            let mut pages = list_pages::<Value>(self.client(), &path, JSON);
            while let Some(page) = pages.try_next().await? {
                for pod in page["items"].as_array().into_iter().flatten() {
                    attempts.extend(convert(&self.job, &decode(pod)?));
                }
            }
            Ok(attempts)
        };
        Ok(self.add_inputs(self.reconnect.retry(list).await?).await)
    }

    async fn add_inputs(&self, mut attempts: Vec<Attempt>) -> Vec<Attempt> {
        // In this order, each ConfigMap is read once.
        attempts.sort_by_key(|attempt| attempt.index);
        for attempt in &mut attempts {
            self.inputs.complete(self.client(), attempt).await;
        }
        attempts
    }

    pub async fn list_running(&self) -> Result<Vec<Attempt>, Failure> {
        self.list_attempts(UNFINISHED, pod_attempts::list_running).await
    }

    /// Streams the running attempts of each Pod that changes. It ends if Pods cannot be watched.
    pub fn watch_running(self: Arc<Self>) -> BoxStream<'static, Vec<Attempt>> {
        let updates = watch(self.client(), &self.pods_path).filter_map(|one| ready(one.ok()));
        let running = updates.then(move |update: Update<Pod>| {
            let source = self.clone();
            async move { source.find_running(&update.into_existing()).await }
        });
        running.filter(|attempts| ready(!attempts.is_empty())).fuse().boxed()
    }

    async fn find_running(&self, pods: &[Pod]) -> Vec<Attempt> {
        let running = pods.iter().flat_map(|pod| pod_attempts::list_running(&self.job, pod));
        self.add_inputs(running.collect()).await
    }

    /// Lists the Pods, and returns their finished attempts.
    async fn load(&self) -> Result<Vec<Attempt>, Failure> {
        let convert = |job: &Job, pod: &Pod| pod_attempts::list_finished(job, pod, false);
        let attempts = self.list_attempts("", convert).await?;
        let mut state = self.state.lock();
        attempts.iter().for_each(|attempt| state.add(attempt));
        state.is_loaded = true;
        Ok(attempts)
    }

    /// Returns the items of which a Pod has a finished attempt.
    pub async fn list_finished_items(&self) -> Result<ItemIndexes, Failure> {
        Ok(self.load().await?.iter().map(|attempt| attempt.index.unwrap_or(0)).collect())
    }

    /// Reads the Job again, and makes the next use of a row list its Pods again.
    pub async fn refresh(&self) -> Result<(), Failure> {
        let name = self.job.name_any();
        let get = || get_job(self.client(), &self.node.namespace, &name);
        let job = match self.reconnect.retry(get).await {
            Err(failure) if failure.is_not_found() => None,
            job => Some(count_items(self.client(), job?).await)
                .filter(|job| job.metadata.uid == self.job.metadata.uid),
        };
        let mut state = self.state.lock();
        state.update_job(job);
        state.is_loaded = false;
        Ok(())
    }

    /// Rebuilds a row of a history with the attempts that only the Pods have.
    pub fn complete_row(&self, row: &mut ItemRow, unrecorded: impl Iterator<Item = AttemptEntry>) {
        let count = row.attempts.len();
        row.attempts.extend(unrecorded);
        if row.attempts.len() > count {
            *row = self.state.lock().rules.build_row(row.index, std::mem::take(&mut row.attempts));
        }
    }

    async fn apply(&self, event: Event) -> Result<ItemChanges, Failure> {
        let mut changes = ItemChanges::default();
        let finished = match event {
            Event::Job(update) => {
                let is_same = |job: &Job| job.metadata.uid == self.job.metadata.uid;
                let job = update.into_existing().into_iter().find(is_same);
                changes.has_ended = job.as_ref().is_none_or(is_finished);
                self.state.lock().update_job(job);
                // The watch of the Pods may not have delivered their last changes yet.
                if changes.has_ended { self.load().await? } else { Vec::new() }
            }
            Event::Pod(update) => {
                let is_list = matches!(update, Update::Listed(_));
                let (pods, is_deleted) = match update {
                    Update::Deleted(pod) => (vec![*pod], true),
                    update => (update.into_existing(), false),
                };
                if !is_deleted {
                    changes.running = self.find_running(&pods).await;
                }
                let list_finished = |pod| pod_attempts::list_finished(&self.job, pod, is_deleted);
                let finished = Vec::from_iter(pods.iter().flat_map(list_finished));
                let finished = self.add_inputs(finished).await;
                let mut state = self.state.lock();
                finished.iter().for_each(|attempt| state.add(attempt));
                if is_list {
                    state.is_loaded = true;
                    state.running_pods.clear();
                }
                for uid in pods.iter().filter_map(ResourceExt::uid) {
                    state.running_pods.remove(&uid);
                }
                state.running_pods.extend(changes.running.iter().map(|one| one.pod_uid.clone()));
                finished
            }
        };
        let state = self.state.lock();
        changes.items = state.build_changes(finished);
        changes.decided = state.rules.list_decided().to_string();
        changes.has_more = !state.is_loaded;
        Ok(changes)
    }
}

#[async_trait]
impl Source for PodSource {
    async fn list_rows(&self, indexes: &[u32]) -> Result<Vec<ItemRow>, Failure> {
        if !self.state.lock().is_loaded {
            self.load().await?;
        }
        let state = self.state.lock();
        Ok(BTreeSet::from_iter(indexes).into_iter().map(|index| state.build_row(*index)).collect())
    }

    fn watch_rows(self: Arc<Self>, _: bool) -> Changes {
        let selector = format!("metadata.name={}", self.job.name_any());
        let jobs = namespace_path::<Job>(&self.node.namespace);
        let job = watch_job(self.client(), &append_query(&jobs, &[("fieldSelector", &selector)]));
        let pods = watch(self.client(), &self.pods_path);
        let events = stream::select(job.map_ok(Event::Job), pods.map_ok(Event::Pod));
        let changes = stream::try_unfold(Some((self, events)), |state| async move {
            let Some((source, mut events)) = state else { return Ok(None) };
            let Some(event) = events.try_next().await? else { return Ok(None) };
            let changes = source.apply(event).await?;
            let state = (!changes.has_ended).then_some((source, events));
            Ok(Some((changes, state)))
        });
        changes.boxed()
    }

    async fn open_output(&self, request: &OutputRequest) -> Result<ChunkStream, Failure> {
        self.node.open_log(request).await
    }

    fn stores_output(&self) -> bool {
        false
    }

    fn reads_kubelets(&self) -> bool {
        self.node.are_kubelets
    }
}
