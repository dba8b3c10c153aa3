//! Downloads the files of a running Job as its items succeed.
//!
//! Downloads during the run are best effort. The last pass compares them with the Job's results,
//! fetches the rest and reports what fails.

use std::sync::Arc;

use futures::{StreamExt, stream};
use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt;
use piecework_batch_api::items::{ItemIndexes, ItemOutcome, ItemRow};
use piecework_client::untyped::{ApiClient, Failure, limits::RECONNECT_DELAY};
use tokio::{sync::oneshot, task::JoinSet};

use super::Downloader;
use crate::{
    command::gang::uses_gang,
    limits::MAX_CONCURRENT_DOWNLOADS,
    results::{ResultReader, source::Patience},
    submit::created::CreatedJob,
};

/// Downloads in the background until it is finished or dropped.
pub struct FileFollower {
    pub downloader: Arc<Downloader>,
    job: Job,
    /// Set if the files of earlier runs are downloaded too.
    is_resumed: bool,
    /// Closing it stops the task from starting further downloads.
    stop: Option<oneshot::Sender<()>>,
    task: JoinSet<()>,
}

impl FileFollower {
    /// Starts to wait for the items of a Job.
    pub fn start(client: &ApiClient, created: &CreatedJob, downloader: Downloader) -> Self {
        let downloader = Arc::new(downloader);
        let (stop, stopped) = oneshot::channel();
        let mut task = JoinSet::new();
        // A gang's restart discards the successes of its members.
        if !uses_gang(&created.job) {
            task.spawn(download_successes(
                client.clone(),
                created.clone(),
                downloader.clone(),
                stopped,
            ));
        }
        let is_resumed = !created.earlier.is_empty();
        Self { downloader, job: created.job.clone(), is_resumed, stop: Some(stop), task }
    }

    /// Downloads the remaining files of the Job. Unless that `has_ended`, these are the files of
    /// the items that have finished so far.
    ///
    /// # Errors
    ///
    /// Fails if the items cannot be listed. See [`Downloader::ensure_whole`] for other problems.
    pub async fn finish(&mut self, client: &ApiClient, has_ended: bool) -> Result<(), Failure> {
        self.stop.take_if(|_| !has_ended);
        self.task.join_next().await;
        let items = ItemIndexes::from_job(&self.job);
        if !self.is_resumed
            && items.is_some_and(|items| items.iter().all(|index| self.downloader.has_item(index)))
        {
            return Ok(());
        }
        loop {
            match self.download_rest(client).await {
                Err(Failure::Connection(cause)) => {
                    client.warn_once(&format!("waiting to download the Job's files: {cause}"));
                    tokio::time::sleep(RECONNECT_DELAY).await;
                }
                result => return result,
            }
        }
    }

    async fn download_rest(&self, client: &ApiClient) -> Result<(), Failure> {
        let namespace = self.job.namespace().unwrap_or_default();
        let client = client.silence();
        let uid = self.job.uid().unwrap_or_default();
        let mut reader = ResultReader::open(&client, &namespace, &uid, Patience::Brief).await?;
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

async fn download_successes(
    client: ApiClient,
    created: CreatedJob,
    downloader: Arc<Downloader>,
    stopped: oneshot::Receiver<()>,
) {
    let Ok(source) = created.open_source(&client).await else { return };
    let changes = source.watch_rows(false).take_until(stopped);
    let mut pages = std::pin::pin!(changes);
    while let Some(Ok(changes)) = pages.next().await {
        let snapshots = Vec::from_iter(changes.items.iter().filter_map(find_snapshot));
        let download = |(index, snapshot): (u32, String)| {
            let downloader = downloader.clone();
            async move { drop(downloader.download(index, &snapshot, true).await) }
        };
        stream::iter(snapshots).for_each_concurrent(MAX_CONCURRENT_DOWNLOADS, download).await;
    }
}

fn find_snapshot(row: &ItemRow) -> Option<(u32, String)> {
    let success = row.find_chosen().filter(|_| row.outcome == ItemOutcome::Succeeded)?;
    success.attempt.index.zip(success.attempt.files.clone())
}
