//! The history of commands on Kubernetes, which their Pods write to a bucket (ADR 0069).

mod error;
pub mod links;
mod mirror;
pub mod records;
mod status;

use std::{collections::HashMap, io::Read};

use futures::{TryStreamExt, io::Cursor as ByteReader};
use k8s_openapi::api::batch::v1::Job;
use piecework_api::selector::LabelSelector;
use piecework_batch_api::{
    history::{Attempt, JobOutcome, JobRecord, Page},
    items::{ItemChanges, ItemRules},
    transfer::find_bucket,
};
use piecework_client::untyped::{ApiClient, Failure};
use piecework_content::{Blob, BlobStore, Bucket};
use piecework_history::{Archive, Cursor, PageRequest, RecordQuery, Scope};
use serde_json::{Value, json};
use tokio::sync::Mutex;

pub use self::error::BucketError;
use self::mirror::Mirror;
use crate::{history::content::BUCKET_VARIABLE, object::status::determine_outcome};

type ArchiveResult<T> = piecework_history::Result<T>;
/// The zstd frames of an attempt's output, and their size in bytes.
pub(crate) type Frames = (Box<dyn futures::AsyncBufRead + Send + Unpin>, u64);

/// Reads the records in a bucket. It copies those that it needs into an archive in memory, so that
/// rows, failures and statistics come from the same code as on a server.
pub struct BucketHistory {
    url: String,
    bucket: Bucket,
    /// The lock also keeps a reader from seeing a Job's end before its attempts.
    mirror: Mutex<Mirror>,
}

impl BucketHistory {
    /// Sends no request. `cluster` must return Jobs as Kubernetes has them.
    pub fn new(cluster: ApiClient, url: &str, bucket: Bucket) -> Self {
        let mirror = Mutex::new(Mirror::new(cluster, url, bucket.clone()));
        Self { url: url.into(), bucket, mirror }
    }

    /// Returns `s3://BUCKET/PREFIX`.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Makes a Job from the cluster count items instead of batches. With `may_read_records`, the
    /// records decide the outcome of a finished one.
    pub async fn count_items(&self, mut job: Job, may_read_records: bool) -> Job {
        status::expand_batches(&mut job);
        // A Job stays controllable without its bucket. Readers of results report that failure.
        if find_bucket(&job) == Some(&self.url)
            && may_read_records
            && determine_outcome(&job).is_some()
            && let Ok(decided) = self.mirror.lock().await.read_attempts(job.clone(), true).await
        {
            return decided;
        }
        job
    }

    /// Saves a Job that has just been created, if its records go to this bucket.
    pub async fn save_new(&self, job: &Job) {
        if find_bucket(job) == Some(&self.url) {
            self.mirror.lock().await.save_and_link(job).await;
        }
    }

    pub(super) async fn get(&self, namespace: &str, reference: &str) -> Result<JobRecord, Failure> {
        Ok(self.update(&mut *self.mirror.lock().await, namespace, reference).await?.0)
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

    /// Supports the field selectors `metadata.name`, `rerunOf` and `cronJob`.
    pub(super) async fn list(
        &self,
        namespace: Option<&str>,
        labels: &str,
        fields: &str,
    ) -> Result<Vec<JobRecord>, Failure> {
        let labels = LabelSelector::parse(labels).map_err(|error| Failure::usage(error.message))?;
        let terms: HashMap<_, _> =
            fields.split(',').filter_map(|one| one.split_once('=')).collect();
        let [name, rerun_of, cron_job] = ["metadata.name", "rerunOf", "cronJob"]
            .map(|field| terms.get(field).map(|value| (*value).to_owned()));
        let mut mirror = self.mirror.lock().await;
        let reference = name.as_deref().or(rerun_of.as_deref());
        let listed = Box::pin(mirror.list_jobs(namespace, reference, cron_job.as_deref())).await;
        listed.map_err(|error| self.describe(error))?;
        let scope = Scope { namespace: namespace.map(str::to_owned), ..Scope::ALL };
        let query = RecordQuery { name, rerun_of, cron_job, ..RecordQuery::default() };
        let has_labels = |record: &JobRecord| {
            let find = |key: &str| record.metadata.labels.get(key).map(String::as_str);
            labels.requirements.iter().all(|required| required.matches(find(&required.key)))
        };
        let list = |page| {
            mirror.archive.list_records(&scope, &RecordQuery { page, ..query.clone() }, has_labels)
        };
        collect_pages(list).map_err(|error| self.describe(error))
    }

    /// Brings a record up to date, and passes the archive, the Job's UID and its rules to `read`.
    pub(super) async fn query<T>(
        &self,
        record: &JobRecord,
        read: impl FnOnce(&Archive, &str, &ItemRules) -> ArchiveResult<T>,
    ) -> Result<T, Failure> {
        let uid = &record.metadata.uid;
        let mut mirror = self.mirror.lock().await;
        let (record, job) = self.update(&mut mirror, &record.metadata.namespace, uid).await?;
        let rules = ItemRules::new(job, record.outcome == JobOutcome::Active);
        read(&mirror.archive, uid, &rules).map_err(|error| self.describe(error))
    }

    /// Like [`Self::query`], for all pages of a list.
    pub(super) async fn query_pages<T>(
        &self,
        record: &JobRecord,
        list: impl Fn(&Archive, &str, PageRequest) -> ArchiveResult<Page<T>>,
    ) -> Result<Vec<T>, Failure> {
        self.query(record, |archive, uid, _| collect_pages(|page| list(archive, uid, page))).await
    }

    /// A bucket has no watch, so `wait` pauses before the records are read.
    pub(super) async fn watch_items(
        &self,
        record: &JobRecord,
        cursor: &str,
        wait: bool,
    ) -> Result<ItemChanges, Failure> {
        if wait {
            let delay = self.mirror.lock().await.choose_poll_delay(&record.metadata.uid);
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

    pub(super) async fn open_blob(&self, attempt: &Attempt) -> Result<Frames, Failure> {
        let digest = attempt.output_blob.as_deref().unwrap_or_default().parse();
        let digest = digest.map_err(|error| self.describe(error))?;
        let blob = self.bucket.get(&digest).await;
        let Blob { size, stream } = blob.map_err(|error| self.describe(error))?;
        Ok((Box::new(stream.into_async_read()), size))
    }

    /// Opens an output that is part of its record.
    pub(super) async fn open_small_output(
        &self,
        record: &JobRecord,
        attempt: &Attempt,
    ) -> Result<Frames, Failure> {
        let read = |archive: &Archive| {
            let mut frames = Vec::new();
            archive.open_output(&record.metadata.uid, &attempt.id())?.1.read_to_end(&mut frames)?;
            ArchiveResult::Ok(frames)
        };
        let frames =
            read(&self.mirror.lock().await.archive).map_err(|error| self.describe(error))?;
        Ok((Box::new(ByteReader::new(frames)), attempt.output_bytes))
    }

    pub(super) async fn get_inputs(
        &self,
        record: &JobRecord,
        chunk: usize,
    ) -> Result<Value, Failure> {
        let mut mirror = self.mirror.lock().await;
        let (_, job) =
            self.update(&mut mirror, &record.metadata.namespace, &record.metadata.uid).await?;
        let json =
            Box::pin(mirror.read_chunk(&job, chunk)).await.map_err(|error| self.describe(error))?;
        json.and_then(|json| serde_json::from_slice(&json).ok()).ok_or_else(|| {
            Failure::NotFound(format!("the inputs in {} have expired or are damaged", self.url))
        })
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
