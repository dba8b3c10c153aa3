//! The history of Jobs, which is on a piecework server (docs/spec/history.md) or in a bucket
//! (ADR 0069).

mod archive;
pub mod bucket;
pub mod content;
mod lease;
mod paths;
mod server;

use std::{ops::Deref, sync::Arc};

use async_trait::async_trait;
use futures::{TryStreamExt, stream::BoxStream};
use k8s_openapi::api::batch::v1::Job;
use piecework_batch_api::{
    history::{Attempt, AttemptEntry, FailureGroup, GROUP, JobRecord, Page},
    items::{ItemChanges, ItemIndexes, ItemRow, ItemSummary},
    statistics::JobStatistics,
};
use piecework_client::untyped::{ApiClient, Failure};
use serde_json::Value;

pub use self::lease::ReaderLease;
use self::{bucket::BucketHistory, server::ServerHistory};

/// A list that fetches its pages on demand.
pub type Listing<T> = BoxStream<'static, Result<T, Failure>>;
/// The zstd frames of an attempt's output.
pub struct Frames {
    pub reader: Box<dyn futures::AsyncBufRead + Send + Unpin>,
    /// The position of the reader's first byte.
    pub start: u64,
    /// The length of all frames.
    pub size: u64,
}

/// Returns a record that has just enough to request a Job's attempts, output and inputs.
pub fn identify_record(namespace: &str, job_uid: &str) -> JobRecord {
    let mut record = JobRecord::default();
    record.metadata.namespace = namespace.into();
    record.metadata.uid = job_uid.into();
    record
}

/// Selects attempts of a Job. The default selects all.
#[derive(Debug, Clone, Default)]
pub struct AttemptFilter {
    pub index: Option<u32>,
    pub pod: Option<String>,
    /// Only failed attempts.
    pub failed: bool,
}

/// The records of Jobs. A `reference` is a Job's UID, or a name, which selects the newest Job of
/// that name.
#[async_trait]
pub trait Records: Send + Sync {
    /// Returns a record, including its Job. The causes of a 404 say whether records were dropped.
    async fn get(&self, namespace: &str, reference: &str) -> Result<JobRecord, Failure>;

    /// Lists records without their Jobs, newest first. `None` selects all namespaces, and an empty
    /// selector matches everything.
    fn list(&self, namespace: Option<&str>, labels: &str, fields: &str) -> Listing<JobRecord>;

    /// Like [`Self::get`], but returns `None` if there is no such record.
    async fn find(&self, namespace: &str, reference: &str) -> Result<Option<JobRecord>, Failure> {
        match self.get(namespace, reference).await {
            Err(failure) if failure.is_not_found() => Ok(None),
            result => result.map(Some),
        }
    }

    /// Returns the reruns of an original Job, oldest first and without their Jobs.
    async fn list_reruns(&self, record: &JobRecord) -> Result<Vec<JobRecord>, Failure> {
        let selector = format!("rerunOf={}", record.metadata.uid);
        let mut reruns: Vec<_> =
            self.list(Some(&record.metadata.namespace), "", &selector).try_collect().await?;
        reruns.reverse();
        Ok(reruns)
    }
}

/// The records of Jobs with their attempts, output and inputs.
#[async_trait]
pub trait History: Records {
    /// Returns whether this is the history of a piecework server, which has all of its Jobs.
    fn is_on_server(&self) -> bool;

    /// Returns whether `job` is recorded here.
    fn covers(&self, job: &Job) -> bool;

    /// Lists attempts by index, then time.
    fn list_attempts(&self, record: &JobRecord, filter: &AttemptFilter) -> Listing<AttemptEntry>;

    /// Returns up to `limit` attempts, the one that finished last first.
    async fn list_newest_attempts(
        &self,
        record: &JobRecord,
        filter: &AttemptFilter,
        limit: usize,
    ) -> Result<Page<AttemptEntry>, Failure>;

    /// Returns the distributions of the attempts' duration and resource use.
    async fn get_statistics(&self, record: &JobRecord) -> Result<JobStatistics, Failure>;

    /// Returns the rows of the first of `indexes`, in ascending order: as many as fit into a page.
    async fn list_items(
        &self,
        record: &JobRecord,
        indexes: &[u32],
    ) -> Result<Vec<ItemRow>, Failure>;

    /// Returns the successes of a command, and with `has_files` their files, without its rows.
    async fn summarize_items(
        &self,
        record: &JobRecord,
        has_files: bool,
    ) -> Result<ItemSummary, Failure>;

    /// Returns the items that changed after `cursor`, which is empty at first. With `wait`, it
    /// waits a few seconds for a change.
    async fn watch_items(
        &self,
        record: &JobRecord,
        cursor: &str,
        wait: bool,
    ) -> Result<ItemChanges, Failure>;

    /// Opens the stored output of an attempt whose row did not include it. It starts at `offset`
    /// if it can, and else at the beginning.
    async fn open_frames(
        &self,
        record: &JobRecord,
        attempt: &Attempt,
        offset: u64,
    ) -> Result<Frames, Failure>;

    /// Keeps retention away from a record, if that is possible.
    async fn acquire_lease(&self, record: &JobRecord) -> Option<ReaderLease>;

    /// Returns the failures grouped by cause, largest group first.
    async fn list_failures(&self, record: &JobRecord) -> Result<Vec<FailureGroup>, Failure>;

    /// Returns the archived input ConfigMap number `chunk`, or a 404.
    async fn get_inputs(&self, record: &JobRecord, chunk: usize) -> Result<Value, Failure>;

    /// Erases one record. Fails with a 409 if the Job is active.
    async fn purge(&self, record: &JobRecord) -> Result<(), Failure>;

    /// Erases the records of all finished Jobs. `None` selects all namespaces.
    async fn purge_all(&self, namespace: Option<&str>) -> Result<(), Failure>;
}

/// A handle to the history of a connection. Cheap to clone.
#[derive(Clone)]
pub struct HistoryClient(Arc<dyn History>);

impl Deref for HistoryClient {
    type Target = dyn History;

    fn deref(&self) -> &Self::Target {
        &*self.0
    }
}

impl HistoryClient {
    /// Wraps an implementation.
    pub fn new(history: impl History + 'static) -> Self {
        Self(Arc::new(history))
    }

    /// Returns the history of a piecework server, without asking whether it has one. If it does
    /// not, requests fail with 403 or 404.
    pub fn on_server(client: &ApiClient) -> Self {
        Self::new(ServerHistory(client.clone()))
    }

    /// Returns `None` if neither the server nor a bucket keeps a history.
    pub async fn discover(client: &ApiClient) -> Result<Option<Self>, Failure> {
        if let Some(bucket) = BucketHistory::open(client).await? {
            return Ok(Some(Self::new(bucket)));
        }
        Self::discover_on_server(client).await
    }

    /// Returns `None` unless this is a piecework server with a history.
    pub async fn discover_on_server(client: &ApiClient) -> Result<Option<Self>, Failure> {
        Ok(client.has_group(GROUP).await?.then(|| Self::on_server(client)))
    }
}

/// Returns those of `indexes` that one page of items can have.
fn select_page(indexes: &[u32]) -> ItemIndexes {
    indexes.iter().copied().take(crate::limits::ITEM_PAGE_ROWS).collect()
}
