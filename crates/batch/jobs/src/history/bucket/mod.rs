//! The history of commands on Kubernetes, which their Pods write to a bucket (ADR 0069).

mod counting;
mod error;
pub mod links;
mod mirror;
pub mod records;
mod status;

use std::{io::Read, sync::Arc};

use async_trait::async_trait;
use futures::{StreamExt, TryFutureExt, TryStreamExt, io::Cursor as ByteReader, stream};
use k8s_openapi::api::batch::v1::Job;
use piecework_batch_api::{
    history::{Attempt, AttemptEntry, FailureGroup, JobOutcome, JobRecord, Page},
    items::{ItemChanges, ItemRow, ItemRules, ItemSummary},
    statistics::JobStatistics,
    transfer::find_bucket,
};
use piecework_client::untyped::{ApiClient, Failure};
use piecework_content::{Blob, BlobStore, Bucket, Repository};
use piecework_history::{Archive, AttemptQuery, Cursor, PageRequest, RecordQuery};
use serde_json::{Value, json};
use tokio::sync::{Mutex, MutexGuard, OnceCell};

use self::mirror::Mirror;
pub use self::{
    counting::{count_items, estimate_items, save_new, watch_job},
    error::BucketError,
};
use super::{
    AttemptFilter, Frames, History, Listing, ReaderLease, Records,
    archive::parse_fields,
    content::{BUCKET_VARIABLE, parse_bucket_url},
    select_page,
};

/// The exit code of a Pod that the bucket refuses, which stops its Job. It is `EX_NOPERM`.
pub const REFUSED_EXIT_CODE: u8 = 77;

type ArchiveResult<T> = piecework_history::Result<T>;

/// Reads the records in a bucket. It copies those that it needs into an archive in memory, so that
/// rows, failures and statistics come from the same code as on a server.
#[derive(Clone)]
pub struct BucketHistory {
    cluster: ApiClient,
    url: String,
    bucket: Bucket,
    /// The lock also keeps a reader from seeing a Job's end before its attempts.
    mirror: Arc<Mutex<Mirror>>,
}

impl BucketHistory {
    /// Sends no request.
    pub fn new(cluster: ApiClient, url: &str, bucket: Bucket) -> Self {
        let mirror = Arc::new(Mutex::new(Mirror::new(cluster.clone(), url, bucket.clone())));
        Self { cluster, url: url.into(), bucket, mirror }
    }

    /// Returns `None` unless [`BUCKET_VARIABLE`] is set, and `cluster` is not a piecework server.
    pub(super) async fn open(cluster: &ApiClient) -> Result<Option<Self>, Failure> {
        // The variable belongs to the process, so all its readers share one copy of the records.
        static OPENED: OnceCell<BucketHistory> = OnceCell::const_new();
        let variable = std::env::var(BUCKET_VARIABLE).unwrap_or_default();
        let Some(url) = parse_bucket_url(&variable) else { return Ok(None) };
        if cluster.is_piecework().await? {
            return Ok(None);
        }
        let open = || {
            let opened = Bucket::open(url).map(|bucket| Self::new(cluster.clone(), url, bucket));
            std::future::ready(
                opened.map_err(|error| Failure::usage(format!("{BUCKET_VARIABLE}: {error}"))),
            )
        };
        Ok(Some(Self { cluster: cluster.clone(), ..OPENED.get_or_try_init(open).await?.clone() }))
    }

    /// Takes the mirror, whose requests and warnings then go through this reader's client.
    async fn lock(&self) -> MutexGuard<'_, Mirror> {
        let mut mirror = self.mirror.lock().await;
        mirror.cluster = self.cluster.clone();
        mirror
    }

    /// Brings a record up to date, and returns it with its Job.
    async fn update(
        &self,
        mirror: &mut Mirror,
        namespace: &str,
        reference: &str,
    ) -> Result<(JobRecord, Job), Failure> {
        // Boxed, because the future would enlarge that of every reader.
        let found = Box::pin(mirror.read_job(namespace, reference)).await;
        let missing = || Failure::NotFound(format!("{} has no job/{reference}", self.url));
        found.map_err(|error| self.describe(error))?.ok_or_else(missing)
    }

    /// Brings a record up to date, and passes the archive, the Job's UID and its rules to `read`.
    async fn query<T>(
        &self,
        record: &JobRecord,
        read: impl FnOnce(&Archive, &str, &ItemRules) -> ArchiveResult<T>,
    ) -> Result<T, Failure> {
        let uid = &record.metadata.uid;
        let mut mirror = self.lock().await;
        let (record, job) = self.update(&mut mirror, &record.metadata.namespace, uid).await?;
        let rules = ItemRules::new(job, record.outcome == JobOutcome::Active);
        read(&mirror.archive, uid, &rules).map_err(|error| self.describe(error))
    }

    /// Like [`Self::query`], for all pages of a list.
    async fn query_pages<T>(
        &self,
        record: &JobRecord,
        list: impl Fn(&Archive, &str, PageRequest) -> ArchiveResult<Page<T>>,
    ) -> Result<Vec<T>, Failure> {
        self.query(record, |archive, uid, _| collect_pages(|page| list(archive, uid, page))).await
    }

    /// Gives the failure the code of a server's. Readers wait for an outage to end, and would take
    /// the bucket's own 403 or 404 for an empty history.
    fn describe(&self, error: impl Into<BucketError>) -> Failure {
        let error = error.into();
        let (code, reason) =
            if error.is_transient() { (503, "ServiceUnavailable") } else { (400, "BadRequest") };
        let message = format!(
            "cannot read the records in {}: {error}; check {BUCKET_VARIABLE} and the AWS_* variables",
            self.url
        );
        Failure::Status(json!({"code": code, "reason": reason, "message": message}))
    }
}

#[async_trait]
impl Records for BucketHistory {
    async fn get(&self, namespace: &str, reference: &str) -> Result<JobRecord, Failure> {
        Ok(self.update(&mut *self.lock().await, namespace, reference).await?.0)
    }

    fn list(&self, namespace: Option<&str>, labels: &str, fields: &str) -> Listing<JobRecord> {
        let (history, namespace) = (self.clone(), namespace.map(str::to_owned));
        let [labels, fields] = [labels, fields].map(str::to_owned);
        let listing = async move {
            let RecordQuery { name, rerun_of, cron_job, .. } = parse_fields(&fields);
            let (namespace, reference) = (namespace.as_deref(), name.or(rerun_of));
            let mut mirror = history.lock().await;
            let listed = mirror.list_jobs(namespace, reference.as_deref(), cron_job.as_deref());
            listed.await.map_err(|error| history.describe(error))?;
            Ok(Records::list(&mirror.archive, namespace, &labels, &fields))
        };
        listing.try_flatten_stream().boxed()
    }
}

#[async_trait]
impl History for BucketHistory {
    fn is_on_server(&self) -> bool {
        false
    }

    fn covers(&self, job: &Job) -> bool {
        find_bucket(job) == Some(&self.url)
    }

    fn list_attempts(&self, record: &JobRecord, filter: &AttemptFilter) -> Listing<AttemptEntry> {
        let (history, record, filter) = (self.clone(), record.clone(), filter.clone());
        let listing = async move {
            let list = |archive: &Archive, uid: &str, page| {
                archive.list_attempts(uid, &build_query(&filter, page))
            };
            Ok(stream::iter(history.query_pages(&record, list).await?).map(Ok))
        };
        listing.try_flatten_stream().boxed()
    }

    async fn list_newest_attempts(
        &self,
        record: &JobRecord,
        filter: &AttemptFilter,
        limit: usize,
    ) -> Result<Page<AttemptEntry>, Failure> {
        let page = PageRequest { limit, continue_token: None };
        let query = AttemptQuery { newest_first: true, ..build_query(filter, page) };
        self.query(record, |archive, uid, _| archive.list_attempts(uid, &query)).await
    }

    async fn get_statistics(&self, record: &JobRecord) -> Result<JobStatistics, Failure> {
        self.query(record, |archive, uid, _| archive.get_statistics(uid)).await
    }

    async fn list_items(
        &self,
        record: &JobRecord,
        indexes: &[u32],
    ) -> Result<Vec<ItemRow>, Failure> {
        let indexes = select_page(indexes);
        self.query(record, |archive, uid, rules| archive.list_items(uid, rules, &indexes)).await
    }

    async fn summarize_items(
        &self,
        record: &JobRecord,
        has_files: bool,
    ) -> Result<ItemSummary, Failure> {
        self.query(record, |archive, uid, _| archive.summarize_items(uid, has_files)).await
    }

    /// A bucket has no watch, so `wait` pauses before the records are read.
    async fn watch_items(
        &self,
        record: &JobRecord,
        cursor: &str,
        wait: bool,
    ) -> Result<ItemChanges, Failure> {
        if wait {
            let delay = self.lock().await.choose_poll_delay(&record.metadata.uid);
            tokio::time::sleep(delay).await;
        }
        self.query(record, |archive, uid, rules| {
            let cursor = Cursor { seq: cursor.parse().unwrap_or(0), ..archive.read_end()? };
            let (items, next, has_more) = archive.list_changed_items(uid, rules, &cursor)?;
            Ok(ItemChanges {
                items,
                cursor: next.seq.to_string(),
                has_more,
                decided: rules.list_decided().to_string(),
                has_ended: !rules.is_active,
                running: Vec::new(),
            })
        })
        .await
    }

    async fn open_frames(
        &self,
        record: &JobRecord,
        attempt: &Attempt,
        offset: u64,
    ) -> Result<Frames, Failure> {
        if let Some(digest) = &attempt.output_blob {
            let digest = digest.parse().map_err(|error| self.describe(error))?;
            let blob = match offset {
                0 => self.bucket.get(&digest).await,
                // The checksums of the frames and of the attempt still verify the whole.
                _ => Repository::new(self.bucket.clone(), None).get_rest(&digest, offset).await,
            };
            let Blob { size, stream } = blob.map_err(|error| self.describe(error))?;
            return Ok(Frames { reader: Box::new(stream.into_async_read()), start: offset, size });
        }
        // A small output is part of its record.
        let read = |archive: &Archive| {
            let mut frames = Vec::new();
            if attempt.output_bytes > 0 {
                archive
                    .open_output(&record.metadata.uid, &attempt.id())?
                    .1
                    .read_to_end(&mut frames)?;
            }
            ArchiveResult::Ok(frames)
        };
        let frames = read(&self.lock().await.archive).map_err(|error| self.describe(error))?;
        Ok(Frames {
            reader: Box::new(ByteReader::new(frames)),
            start: 0,
            size: attempt.output_bytes,
        })
    }

    /// Objects in a bucket expire regardless of their readers.
    async fn acquire_lease(&self, _: &JobRecord) -> Option<ReaderLease> {
        None
    }

    async fn list_failures(&self, record: &JobRecord) -> Result<Vec<FailureGroup>, Failure> {
        self.query_pages(record, |archive, uid, page| archive.list_failures(uid, &page)).await
    }

    async fn get_inputs(&self, record: &JobRecord, chunk: usize) -> Result<Value, Failure> {
        let mut mirror = self.lock().await;
        let (_, job) =
            self.update(&mut mirror, &record.metadata.namespace, &record.metadata.uid).await?;
        let json =
            Box::pin(mirror.read_chunk(&job, chunk)).await.map_err(|error| self.describe(error))?;
        json.and_then(|json| serde_json::from_slice(&json).ok()).ok_or_else(|| {
            Failure::NotFound(format!("the inputs in {} have expired or are damaged", self.url))
        })
    }

    async fn purge(&self, _: &JobRecord) -> Result<(), Failure> {
        self.purge_all(None).await
    }

    async fn purge_all(&self, _: Option<&str>) -> Result<(), Failure> {
        Err(Failure::usage(format!("only a lifecycle rule removes records from {}", self.url)))
    }
}

fn build_query(filter: &AttemptFilter, page: PageRequest) -> AttemptQuery {
    let AttemptFilter { index, pod, failed } = filter.clone();
    AttemptQuery { index, pod, failed_only: failed, page, ..AttemptQuery::default() }
}

fn collect_pages<T>(list: impl Fn(PageRequest) -> ArchiveResult<Page<T>>) -> ArchiveResult<Vec<T>> {
    let mut items = Vec::new();
    let mut continue_token = None;
    loop {
        let page = list(PageRequest { limit: 0, continue_token })?;
        items.extend(page.items);
        continue_token = page.metadata.continue_token;
        if continue_token.is_none() {
            return Ok(items);
        }
    }
}
