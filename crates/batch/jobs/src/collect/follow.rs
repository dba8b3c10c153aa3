//! Downloads the files of a running Job as its items succeed.
//!
//! Downloads during the run are best effort. The last pass compares them with the Job's status,
//! fetches the rest and reports what fails.

use std::{collections::BTreeMap, sync::Arc};

use futures::{StreamExt, TryStreamExt, stream};
use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
use kube::ResourceExt;
use parking_lot::Mutex;
use piecework_batch_api::{
    attempts::derive_attempts,
    history::Attempt,
    items::{ItemIndexes, explains_success},
};
use piecework_client::untyped::{ApiClient, Failure, limits::RECONNECT_DELAY};
use tokio::{sync::watch, task::JoinSet};

use super::Downloader;
use crate::{
    build::gang::uses_gang,
    history::{AttemptFilter, HistoryClient, identify_record},
    limits::MAX_CONCURRENT_DOWNLOADS,
    results::ResultReader,
    submit::created::CreatedJob,
};

/// Items whose indexes are at most this far apart are looked up in one request.
const MAX_INDEX_GAP: u32 = 100;

/// The snapshot of each successful item that has not been downloaded, by index.
type Snapshots = Arc<Mutex<BTreeMap<u32, String>>>;

/// Downloads in the background until it is finished or dropped.
pub struct FileFollower {
    pub downloader: Arc<Downloader>,
    job: Job,
    /// Set if the files of earlier executions are downloaded too.
    is_resumed: bool,
    /// `None` once the Job has ended.
    completed: Option<watch::Sender<ItemIndexes>>,
    snapshots: Snapshots,
    task: JoinSet<()>,
}

impl FileFollower {
    /// Starts to wait for the items of a Job.
    pub fn start(client: &ApiClient, created: &CreatedJob, downloader: Downloader) -> Self {
        let job = &created.job;
        let is_resumed = !created.earlier.is_empty();
        let downloader = Arc::new(downloader);
        let snapshots = Snapshots::default();
        let (completed, updates) = watch::channel(ItemIndexes::default());
        let mut task = JoinSet::new();
        // A gang's restart discards the successes of its members.
        if !uses_gang(job) {
            let client = client.clone();
            let job = job.clone();
            let snapshots = snapshots.clone();
            task.spawn(download_completed(client, job, updates, snapshots, downloader.clone()));
        }
        Self {
            downloader,
            job: job.clone(),
            is_resumed,
            completed: Some(completed),
            snapshots,
            task,
        }
    }

    /// Starts the downloads of the items that the status of `job` counts as successes.
    pub fn observe_job(&self, job: &Job) {
        if let Some(completed) = &self.completed {
            completed.send_replace(ItemIndexes::completed(job));
        }
    }

    /// Notes the files that a Pod's status names, for servers that keep no history.
    pub fn observe_pod(&self, pod: &Pod) {
        let attempts = derive_attempts(pod).into_iter();
        let found = attempts.filter_map(|live| find_snapshot(&self.job, live.attempt));
        self.snapshots.lock().extend(found);
        if let Some(completed) = &self.completed {
            completed.send_modify(|_| {});
        }
    }

    /// Downloads the remaining files of the Job, which has ended.
    ///
    /// # Errors
    ///
    /// Fails if the items cannot be listed. See [`Downloader::ensure_whole`] for other problems.
    pub async fn finish(&mut self, client: &ApiClient) -> Result<(), Failure> {
        self.completed = None;
        self.task.join_next().await;
        let items = ItemIndexes::from_job(&self.job);
        if !self.is_resumed
            && items.is_some_and(|items| items.iter().all(|index| self.downloader.has_item(index)))
        {
            return Ok(());
        }
        loop {
            match self.download_rest(client).await {
                Err(Failure::Connection(_)) => tokio::time::sleep(RECONNECT_DELAY).await,
                result => return result,
            }
        }
    }

    async fn download_rest(&self, client: &ApiClient) -> Result<(), Failure> {
        let namespace = self.job.namespace().unwrap_or_default();
        let client = client.silence();
        let uid = self.job.uid().unwrap_or_default();
        let mut reader = ResultReader::open(&client, &namespace, &uid).await?;
        let own = ItemIndexes::from_job(&self.job);
        while let Some(item) = reader.next_item().await? {
            if self.is_resumed || own.as_ref().is_none_or(|own| own.contains(item.index)) {
                self.downloader.download_item(&item).await;
            }
        }
        reader.release().await;
        Ok(())
    }
}

fn find_snapshot(job: &Job, attempt: Attempt) -> Option<(u32, String)> {
    let is_success = explains_success(job, &attempt);
    attempt.index.zip(attempt.files).filter(|_| is_success)
}

async fn download_completed(
    client: ApiClient,
    job: Job,
    mut completed: watch::Receiver<ItemIndexes>,
    snapshots: Snapshots,
    downloader: Arc<Downloader>,
) {
    let history = HistoryClient::discover(&client).await.ok().flatten();
    let mut known = ItemIndexes::default();
    while completed.changed().await.is_ok() {
        let current = completed.borrow_and_update().clone();
        if let Some(history) = &history {
            add_archived(history, &job, &current.difference(&known), &snapshots).await;
        }
        known = current;
        let due = Vec::from_iter(snapshots.lock().extract_if(.., |i, _| known.contains(*i)));
        let downloader = downloader.clone();
        let download = move |(index, snapshot): (u32, String)| {
            let downloader = downloader.clone();
            async move { drop(downloader.download(index, &snapshot, true).await) }
        };
        stream::iter(due).for_each_concurrent(MAX_CONCURRENT_DOWNLOADS, download).await;
    }
}

async fn add_archived(
    history: &HistoryClient,
    job: &Job,
    items: &ItemIndexes,
    snapshots: &Snapshots,
) {
    let record =
        identify_record(&job.namespace().unwrap_or_default(), &job.uid().unwrap_or_default());
    let indexes = Vec::from_iter(items.iter());
    let groups = Vec::from_iter(indexes.chunk_by(|a, b| b - a <= MAX_INDEX_GAP));
    for group in groups {
        let min_index = group.first().copied();
        let max_index = group.last().copied();
        let filter = AttemptFilter { min_index, max_index, ..AttemptFilter::default() };
        let mut entries = history.list_attempts(&record, &filter);
        while let Ok(Some(entry)) = entries.try_next().await {
            let found = find_snapshot(job, entry.attempt);
            snapshots.lock().extend(found.filter(|(index, _)| items.contains(*index)));
        }
    }
}
