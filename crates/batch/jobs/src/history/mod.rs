//! A typed client for the history of Jobs, which is on a piecework server (docs/spec/history.md)
//! or in a bucket (ADR 0069).

pub mod bucket;
pub mod content;
mod lease;
mod paths;

use std::sync::Arc;

use futures::{
    StreamExt, TryFutureExt, TryStreamExt,
    io::Cursor,
    stream::{self, BoxStream},
};
use k8s_openapi::{api::batch::v1::Job, apimachinery::pkg::apis::meta::v1::APIGroupList};
use piecework_api::InvalidValue;
use piecework_batch_api::{
    history::{Attempt, AttemptEntry, FailureGroup, GROUP, JobRecord, Page},
    items::{ItemChanges, ItemIndexes, ItemRow, ItemSummary},
    statistics::JobStatistics,
    transfer::find_bucket,
};
use piecework_client::untyped::{
    ApiClient, Failure, JSON, append_query, limit_silence, paging::list_pages,
};
use piecework_history::{AttemptQuery, PageRequest};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

pub use self::lease::ReaderLease;
use self::{
    bucket::{BucketHistory, Frames},
    paths::{build_collection_path, build_record_path, build_subresource_path},
};
use crate::limits::{ITEM_PAGE_ROWS, READ_SILENCE_TIMEOUT};

/// Returns the name or UID in a `JOB` argument: `NAME`, `job/NAME` or a UID. Suits clap's
/// `value_parser`.
///
/// # Errors
///
/// Returns a message if the argument names another type or is malformed.
pub fn parse_job(argument: &str) -> Result<String, InvalidValue> {
    let (kind, name) = argument.split_once('/').unwrap_or(("job", argument));
    let kind = kind.to_ascii_lowercase();
    let (resource, group) = kind.split_once('.').unwrap_or((&kind, "batch"));
    let is_job = matches!((resource, group), ("job" | "jobs", "batch" | "v1.batch"));
    if !is_job || matches!(name, "" | "." | "..") || name.contains('/') {
        return Err(InvalidValue::new(format!(
            "{argument:?} is not a Job: expected NAME, job/NAME or a Job's UID"
        )));
    }
    Ok(name.to_owned())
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

impl AttemptFilter {
    fn to_query(&self, page: PageRequest) -> AttemptQuery {
        let Self { index, pod, failed } = self.clone();
        AttemptQuery { index, pod, failed_only: failed, page, ..AttemptQuery::default() }
    }
}

/// A handle to a history. Cheap to clone.
///
/// A `reference` is a Job's UID, or a name, which selects the newest Job of that name. Streams
/// fetch their pages on demand.
#[derive(Clone)]
pub struct HistoryClient {
    client: ApiClient,
    /// Set if the history is in a bucket, which has only some of the cluster's Jobs.
    bucket: Option<Arc<BucketHistory>>,
}

impl HistoryClient {
    /// Returns the history of a piecework server, without asking whether it has one. If it does
    /// not, requests fail with 403 or 404.
    pub fn on_server(client: &ApiClient) -> Self {
        Self { client: client.clone(), bucket: None }
    }

    /// Returns `None` if neither the server nor a bucket keeps a history. A client that was set up
    /// with a bucket attaches its [`BucketHistory`] to the response for `/apis`.
    pub async fn discover(client: &ApiClient) -> Result<Option<Self>, Failure> {
        let (list, mut extensions) = client.get_with_extensions("/apis").await?;
        let bucket = extensions.remove::<Arc<BucketHistory>>();
        let list: APIGroupList = decode(list)?;
        let exists = bucket.is_some() || list.groups.iter().any(|group| group.name == GROUP);
        Ok(exists.then(|| Self { client: client.clone(), bucket }))
    }

    /// Returns `None` unless this is a piecework server with a history.
    pub async fn discover_on_server(client: &ApiClient) -> Result<Option<Self>, Failure> {
        Ok(Self::discover(client).await?.filter(|history| history.bucket.is_none()))
    }

    /// Returns whether `job` is recorded here.
    pub fn covers(&self, job: &Job) -> bool {
        self.bucket.as_ref().is_none_or(|bucket| Some(bucket.url()) == find_bucket(job))
    }

    /// Returns a record, including its Job.
    ///
    /// # Errors
    ///
    /// Fails if the request fails. The message of a 404 says whether records were dropped.
    pub async fn get(&self, namespace: &str, reference: &str) -> Result<JobRecord, Failure> {
        match &self.bucket {
            Some(bucket) => bucket.get(namespace, reference).await,
            None => decode(self.client.get(&build_record_path(namespace, reference)).await?),
        }
    }

    /// Like [`Self::get`], but returns `None` if there is no such record.
    ///
    /// # Errors
    ///
    /// Fails if the request fails for another reason.
    pub async fn find(
        &self,
        namespace: &str,
        reference: &str,
    ) -> Result<Option<JobRecord>, Failure> {
        match self.get(namespace, reference).await {
            Err(failure) if failure.is_not_found() => Ok(None),
            result => result.map(Some),
        }
    }

    /// Like [`Self::find`], in whichever history there is.
    pub async fn find_anywhere(
        client: &ApiClient,
        namespace: &str,
        reference: &str,
    ) -> Result<Option<JobRecord>, Failure> {
        let Some(history) = Self::discover(client).await? else { return Ok(None) };
        history.find(namespace, reference).await
    }

    /// Lists records without their Jobs, newest first. `None` selects all namespaces, and an empty
    /// selector matches everything.
    pub fn list(
        &self,
        namespace: Option<&str>,
        label_selector: &str,
        field_selector: &str,
    ) -> BoxStream<'static, Result<JobRecord, Failure>> {
        if let Some(bucket) = self.bucket.clone() {
            let namespace = namespace.map(str::to_owned);
            let [labels, fields] = [label_selector, field_selector].map(str::to_owned);
            return flatten(
                async move { bucket.list(namespace.as_deref(), &labels, &fields).await },
            );
        }
        let query = [("labelSelector", label_selector), ("fieldSelector", field_selector)];
        self.paginate(append_query(&build_collection_path(namespace), &query))
    }

    /// Returns the reruns of an original Job, oldest first and without their Jobs.
    pub async fn list_reruns(&self, record: &JobRecord) -> Result<Vec<JobRecord>, Failure> {
        let selector = format!("rerunOf={}", record.metadata.uid);
        let mut reruns: Vec<_> =
            self.list(Some(&record.metadata.namespace), "", &selector).try_collect().await?;
        reruns.reverse();
        Ok(reruns)
    }

    /// Lists attempts by index, then time.
    pub fn list_attempts(
        &self,
        record: &JobRecord,
        filter: &AttemptFilter,
    ) -> BoxStream<'static, Result<AttemptEntry, Failure>> {
        if let Some(bucket) = self.bucket.clone() {
            let record = record.clone();
            let filter = filter.clone();
            return flatten(async move {
                bucket
                    .query_pages(&record, |archive, uid, page| {
                        archive.list_attempts(uid, &filter.to_query(page))
                    })
                    .await
            });
        }
        self.paginate(build_attempts_path(record, filter))
    }

    /// Returns up to `limit` attempts, the one that finished last first.
    pub async fn list_newest_attempts(
        &self,
        record: &JobRecord,
        filter: &AttemptFilter,
        limit: usize,
    ) -> Result<Page<AttemptEntry>, Failure> {
        if let Some(bucket) = &self.bucket {
            let page = PageRequest { limit, continue_token: None };
            let query = AttemptQuery { newest_first: true, ..filter.to_query(page) };
            return bucket
                .query(record, |archive, uid, _| archive.list_attempts(uid, &query))
                .await;
        }
        let query = [("order", "newest"), ("limit", &limit.to_string())];
        decode(self.client.get(&append_query(&build_attempts_path(record, filter), &query)).await?)
    }

    /// Returns the distributions of the attempts' duration and resource use.
    pub async fn get_statistics(&self, record: &JobRecord) -> Result<JobStatistics, Failure> {
        match &self.bucket {
            Some(bucket) => {
                bucket.query(record, |archive, uid, _| archive.get_statistics(uid)).await
            }
            None => {
                decode(self.client.get(&build_subresource_path(record, "statistics", &[])).await?)
            }
        }
    }

    /// Returns the rows of the first of `indexes`, in ascending order: as many as fit into a page.
    pub(crate) async fn list_items(
        &self,
        record: &JobRecord,
        indexes: &[u32],
    ) -> Result<Vec<ItemRow>, Failure> {
        let indexes = ItemIndexes::from_iter(indexes.iter().copied().take(ITEM_PAGE_ROWS));
        if let Some(bucket) = &self.bucket {
            return bucket
                .query(record, |archive, uid, rules| archive.list_items(uid, rules, &indexes))
                .await;
        }
        let path = build_subresource_path(record, "items", &[("indexes", &indexes.to_string())]);
        let page: Page<ItemRow> =
            limit_silence(READ_SILENCE_TIMEOUT, self.client.get_typed(&path)).await??;
        Ok(page.items)
    }

    /// Returns the successes of a command, and with `has_files` their files, without its rows.
    pub async fn summarize_items(
        &self,
        record: &JobRecord,
        has_files: bool,
    ) -> Result<ItemSummary, Failure> {
        if let Some(bucket) = &self.bucket {
            return bucket
                .query(record, |archive, uid, _| archive.summarize_items(uid, has_files))
                .await;
        }
        let query = [("summary", "true"), ("files", if has_files { "true" } else { "" })];
        self.client.get_typed(&build_subresource_path(record, "items", &query)).await
    }

    /// Returns the items that changed after `cursor`, which is empty at first. With `wait`, it
    /// waits a few seconds for a change.
    pub(crate) async fn watch_items(
        &self,
        record: &JobRecord,
        cursor: &str,
        wait: bool,
    ) -> Result<ItemChanges, Failure> {
        if let Some(bucket) = &self.bucket {
            return bucket.watch_items(record, cursor, wait).await;
        }
        let query = [("after", cursor), ("wait", if wait { "true" } else { "" })];
        let path = build_subresource_path(record, "items", &query);
        limit_silence(READ_SILENCE_TIMEOUT, self.client.get_typed(&path)).await?
    }

    /// Opens the stored output of an attempt whose row did not include it.
    pub(crate) async fn open_frames(
        &self,
        record: &JobRecord,
        attempt: &Attempt,
    ) -> Result<Frames, Failure> {
        match &self.bucket {
            Some(bucket) if attempt.output_blob.is_some() => bucket.open_blob(attempt).await,
            _ if attempt.output_bytes == 0 => Ok((Box::new(Cursor::new([])), 0)),
            Some(bucket) => bucket.open_small_output(record, attempt).await,
            None => {
                let path = build_subresource_path(record, "log", &[("attempt", &attempt.id())]);
                Ok((Box::new(self.client.open_stream(&path).await?), attempt.output_bytes))
            }
        }
    }

    /// Keeps retention away from a record. Objects in a bucket expire regardless.
    pub(crate) async fn acquire_lease(&self, record: &JobRecord) -> Option<ReaderLease> {
        match self.bucket {
            Some(_) => None,
            None => Some(ReaderLease::acquire(&self.client, record).await),
        }
    }

    /// Returns the failures grouped by cause, largest group first.
    pub async fn list_failures(&self, record: &JobRecord) -> Result<Vec<FailureGroup>, Failure> {
        if let Some(bucket) = &self.bucket {
            return bucket
                .query_pages(record, |archive, uid, page| archive.list_failures(uid, &page))
                .await;
        }
        self.paginate(build_subresource_path(record, "failures", &[])).try_collect().await
    }

    /// Returns the archived input ConfigMap number `chunk`.
    ///
    /// # Errors
    ///
    /// Fails if the request fails, with a 404 if there is no such chunk.
    pub async fn get_inputs(&self, record: &JobRecord, chunk: usize) -> Result<Value, Failure> {
        if let Some(bucket) = &self.bucket {
            return bucket.get_inputs(record, chunk).await;
        }
        let path = build_subresource_path(record, "inputs", &[("chunk", &chunk.to_string())]);
        self.client.get(&path).await
    }

    /// Erases one record.
    ///
    /// # Errors
    ///
    /// Fails if the request fails, with a 409 if the Job is active.
    pub async fn purge(&self, record: &JobRecord) -> Result<(), Failure> {
        self.delete(&build_record_path(&record.metadata.namespace, &record.metadata.uid)).await
    }

    /// Erases the records of all finished Jobs. `None` selects all namespaces.
    pub async fn purge_all(&self, namespace: Option<&str>) -> Result<(), Failure> {
        self.delete(&build_collection_path(namespace)).await
    }

    async fn delete(&self, path: &str) -> Result<(), Failure> {
        match self.bucket.as_deref().map(BucketHistory::url) {
            Some(url) => {
                Err(Failure::usage(format!("only a lifecycle rule removes records from {url}")))
            }
            None => self.client.delete(path, &json!({})).await.map(drop),
        }
    }

    fn paginate<T: DeserializeOwned + Send + 'static>(
        &self,
        path: String,
    ) -> BoxStream<'static, Result<T, Failure>> {
        let pages = list_pages::<Value>(&self.client, &path, JSON).map(|page| {
            page.and_then(decode::<Page<T>>).map(|page| stream::iter(page.items).map(Ok))
        });
        pages.try_flatten().boxed()
    }
}

fn flatten<T: Send + 'static>(
    list: impl Future<Output = Result<Vec<T>, Failure>> + Send + 'static,
) -> BoxStream<'static, Result<T, Failure>> {
    list.map_ok(|items| stream::iter(items).map(Ok)).try_flatten_stream().boxed()
}

fn decode<T: DeserializeOwned>(value: Value) -> Result<T, Failure> {
    serde_json::from_value(value)
        .map_err(|error| Failure::Connection(format!("invalid history response: {error}")))
}

fn build_attempts_path(record: &JobRecord, filter: &AttemptFilter) -> String {
    let index = filter.index.map(|index| index.to_string()).unwrap_or_default();
    let query = [
        ("index", index.as_str()),
        ("pod", filter.pod.as_deref().unwrap_or_default()),
        ("failed", if filter.failed { "true" } else { "" }),
    ];
    build_subresource_path(record, "attempts", &query)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_job_arguments() {
        for argument in ["a.b", "job/a.b", "jobs/a.b", "Job.batch/a.b"] {
            assert_eq!(parse_job(argument).as_deref(), Ok("a.b"));
        }
        for argument in ["", "..", "job/", "pod/a", "job/a/b", "job.other/a"] {
            assert!(parse_job(argument).is_err(), "{argument}");
        }
    }
}
