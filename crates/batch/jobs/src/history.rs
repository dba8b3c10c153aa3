//! A typed client for the Job history API (docs/spec/history.md).

use base64::{Engine, prelude::BASE64_STANDARD};
use futures::{
    AsyncBufRead, AsyncBufReadExt, StreamExt, TryStreamExt,
    io::Cursor,
    stream::{self, BoxStream},
};
use k8s_openapi::api::batch::v1::Job;
use piecework_api::InvalidValue;
use piecework_batch_api::{
    history::{
        Attempt, AttemptEntry, FailureGroup, GROUP, JobRecord, OutputState, Page, RESOURCE, VERSION,
    },
    items::{ItemChanges, ItemIndexes, ItemRow, ItemSummary},
    statistics::JobStatistics,
    transfer::{BUCKET_DISCOVERY_FIELD, find_bucket},
};
use piecework_client::{
    path::escape,
    untyped::{ApiClient, Failure, JSON, append_query, paging::list_pages},
};
use piecework_content::{Blob, Error};
use piecework_logs::{Checksum, Decompressor, RecordSplitter};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::{content::open_store, limits::ITEM_PAGE_ROWS};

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
    /// Inclusive bounds of the index.
    pub min_index: Option<u32>,
    pub max_index: Option<u32>,
    pub pod: Option<String>,
    pub container: Option<String>,
    /// Only failed attempts.
    pub failed: bool,
}

/// A handle to a server's history. Cheap to clone.
///
/// A `reference` is a Job's UID, or a name, which selects the newest Job of that name. Streams
/// fetch their pages on demand.
#[derive(Clone)]
pub struct HistoryClient {
    client: ApiClient,
    /// Set if this was discovered to be a bucket's history, which has only some of the Jobs.
    bucket: Option<String>,
}

impl HistoryClient {
    /// Skips discovery. If the server keeps no history, requests fail with 403 or 404.
    pub fn new(client: &ApiClient) -> Self {
        Self { client: client.clone(), bucket: None }
    }

    /// Returns `None` if neither the server nor a bucket keeps a history.
    pub async fn discover(client: &ApiClient) -> Result<Option<Self>, Failure> {
        let list = client.get("/apis").await?;
        let mut groups = list["groups"].as_array().into_iter().flatten();
        let bucket = list[BUCKET_DISCOVERY_FIELD].as_str().map(str::to_owned);
        let exists = bucket.is_some() || groups.any(|group| group["name"] == GROUP);
        Ok(exists.then(|| Self { client: client.clone(), bucket }))
    }

    /// Returns `None` unless this is a piecework server with a history.
    pub async fn discover_on_server(client: &ApiClient) -> Result<Option<Self>, Failure> {
        Ok(Self::discover(client).await?.filter(|history| history.bucket.is_none()))
    }

    /// Returns whether `job` is recorded here.
    pub fn covers(&self, job: &Job) -> bool {
        self.bucket.is_none() || self.bucket.as_deref() == find_bucket(job)
    }

    /// Returns a record, including its Job.
    ///
    /// # Errors
    ///
    /// Fails if the request fails. The message of a 404 says whether records were dropped.
    pub async fn get(&self, namespace: &str, reference: &str) -> Result<JobRecord, Failure> {
        decode(self.client.get(&build_record_path(namespace, reference)).await?)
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

    /// Lists records without their Jobs, newest first. `None` selects all namespaces, and an empty
    /// selector matches everything.
    pub fn list(
        &self,
        namespace: Option<&str>,
        label_selector: &str,
        field_selector: &str,
    ) -> BoxStream<'static, Result<JobRecord, Failure>> {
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
        self.paginate(build_attempts_path(record, "attempts", filter))
    }

    /// Returns up to `limit` attempts, the one that finished last first.
    pub async fn list_newest_attempts(
        &self,
        record: &JobRecord,
        filter: &AttemptFilter,
        limit: usize,
    ) -> Result<Page<AttemptEntry>, Failure> {
        let path = build_attempts_path(record, "attempts", filter);
        let path = append_query(&path, &[("order", "newest"), ("limit", &limit.to_string())]);
        decode(self.client.get(&path).await?)
    }

    /// Returns the attempt with the given ID.
    ///
    /// # Errors
    ///
    /// Fails if the request fails, with a 404 if the attempt is not archived.
    pub async fn get_attempt(&self, record: &JobRecord, id: &str) -> Result<AttemptEntry, Failure> {
        let path = build_subresource_path(record, "attempts", &[("attempt", id)]);
        decode(self.client.get(&path).await?)
    }

    /// Returns the distributions of the attempts' duration and resource use.
    pub async fn get_statistics(&self, record: &JobRecord) -> Result<JobStatistics, Failure> {
        decode(self.client.get(&build_subresource_path(record, "statistics", &[])).await?)
    }

    /// Like [`Self::list_attempts`], but includes small outputs, which saves a request for each.
    pub fn list_outputs(
        &self,
        record: &JobRecord,
        filter: &AttemptFilter,
    ) -> BoxStream<'static, Result<AttemptEntry, Failure>> {
        self.paginate(build_attempts_path(record, "log", filter))
    }

    /// Returns the rows of the first of `indexes`, in ascending order: as many as fit into a page.
    pub async fn list_items(
        &self,
        record: &JobRecord,
        indexes: impl Iterator<Item = u32>,
    ) -> Result<Vec<ItemRow>, Failure> {
        let indexes = ItemIndexes::from_iter(indexes.take(ITEM_PAGE_ROWS)).to_string();
        let path = build_subresource_path(record, "items", &[("indexes", &indexes)]);
        Ok(self.client.get_typed::<Page<ItemRow>>(&path).await?.items)
    }

    /// Returns the successes of a command, and with `has_files` their files, without its rows.
    pub async fn summarize_items(
        &self,
        record: &JobRecord,
        has_files: bool,
    ) -> Result<ItemSummary, Failure> {
        let query = [("summary", "true"), ("files", if has_files { "true" } else { "" })];
        self.client.get_typed(&build_subresource_path(record, "items", &query)).await
    }

    /// Returns the items that changed after `cursor`, which is empty at first. With `wait`, the
    /// server waits a few seconds for a change.
    pub async fn watch_items(
        &self,
        record: &JobRecord,
        cursor: &str,
        wait: bool,
    ) -> Result<ItemChanges, Failure> {
        let query = [("after", cursor), ("wait", if wait { "true" } else { "" })];
        self.client.get_typed(&build_subresource_path(record, "items", &query)).await
    }

    /// Opens an attempt's output in the CRI log format. It is empty if the attempt says that the
    /// archive has none, and ends with an error unless it has the attempt's length and checksum.
    pub(crate) async fn open_output(
        &self,
        record: &JobRecord,
        entry: &AttemptEntry,
    ) -> Result<BoxStream<'static, Result<Vec<u8>, Failure>>, Failure> {
        let attempt = &entry.attempt;
        let is_stored = matches!(attempt.output, OutputState::Complete | OutputState::Truncated);
        let mut expected_length = attempt.output_bytes;
        let source: Box<dyn AsyncBufRead + Send + Unpin> = match &entry.inline_output {
            _ if attempt.output_blob.is_some() => {
                let Blob { size, stream } = self.open_blob(record, attempt).await?;
                expected_length = size;
                Box::new(stream.into_async_read())
            }
            Some(text) => {
                Box::new(Cursor::new(BASE64_STANDARD.decode(text).map_err(describe_read_error)?))
            }
            None if is_stored && attempt.output_bytes > 0 => {
                let path = build_subresource_path(record, "log", &[("attempt", &attempt.id())]);
                Box::new(self.client.open_stream(&path).await?)
            }
            None if is_stored => Box::new(futures::io::empty()),
            None => return Ok(stream::empty().boxed()),
        };
        let reader = VerifyingReader {
            source,
            decompressor: Decompressor::new().map_err(describe_read_error)?,
            records: RecordSplitter::default(),
            length: 0,
            checksum: Checksum::default(),
            expected_length,
            expected_checksum: attempt.checksum.clone(),
        };
        let chunks = stream::try_unfold(reader, |mut reader| async move {
            let Some(chunk) = reader.read_chunk().await? else {
                reader.decompressor.recycle();
                return Ok(None);
            };
            Ok(Some((chunk, reader)))
        });
        Ok(chunks.boxed())
    }

    async fn open_blob(&self, record: &JobRecord, attempt: &Attempt) -> Result<Blob, Failure> {
        let store = open_store(&self.client, &record.metadata.namespace).await?;
        let digest = attempt.output_blob.as_deref().unwrap_or_default().parse();
        store.get(&digest.map_err(describe_read_error)?).await.map_err(describe_source_error)
    }

    /// Returns the failures grouped by cause, largest group first.
    pub async fn list_failures(&self, record: &JobRecord) -> Result<Vec<FailureGroup>, Failure> {
        self.paginate(build_subresource_path(record, "failures", &[])).try_collect().await
    }

    /// Returns the archived input ConfigMap number `chunk`.
    ///
    /// # Errors
    ///
    /// Fails if the request fails, with a 404 if there is no such chunk.
    pub async fn get_inputs(&self, record: &JobRecord, chunk: usize) -> Result<Value, Failure> {
        let path = build_subresource_path(record, "inputs", &[("chunk", &chunk.to_string())]);
        self.client.get(&path).await
    }

    /// Erases one record.
    ///
    /// # Errors
    ///
    /// Fails if the request fails, with a 409 if the Job is active.
    pub async fn purge(&self, record: &JobRecord) -> Result<(), Failure> {
        let path = build_record_path(&record.metadata.namespace, &record.metadata.uid);
        self.client.delete(&path, &json!({})).await.map(drop)
    }

    /// Erases the records of all finished Jobs. `None` selects all namespaces.
    pub async fn purge_all(&self, namespace: Option<&str>) -> Result<(), Failure> {
        self.client.delete(&build_collection_path(namespace), &json!({})).await.map(drop)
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

/// Decompresses an archived output, and compares it with its record.
struct VerifyingReader {
    source: Box<dyn AsyncBufRead + Send + Unpin>,
    decompressor: Decompressor,
    records: RecordSplitter,
    /// Compressed bytes.
    length: u64,
    checksum: Checksum,
    expected_length: u64,
    expected_checksum: Option<String>,
}

impl VerifyingReader {
    async fn read_chunk(&mut self) -> Result<Option<Vec<u8>>, Failure> {
        // A small input can expand to a lot of text without ever waiting for the network.
        tokio::task::coop::consume_budget().await;
        let input = self.source.fill_buf().await;
        let input = input.map_err(|error| describe_source_error(error.into()))?;
        let step = self.decompressor.decompress(input).map_err(describe_read_error)?;
        let Some((consumed, chunk)) = step else {
            let checksum = self.checksum.to_string();
            let is_whole = self.length == self.expected_length
                && self.expected_checksum.as_ref().is_none_or(|expected| *expected == checksum);
            return match is_whole {
                true => Ok(None),
                false => Err(describe_read_error("its length or checksum differs from its record")),
            };
        };
        self.source.consume_unpin(consumed);
        self.length += consumed as u64;
        let mut text = Vec::new();
        self.records.push(chunk, |record| {
            text.clear();
            record.write_text(&mut text);
            self.checksum.update(record.stream, &text);
        });
        Ok(Some(chunk.to_vec()))
    }
}

fn describe_source_error(error: Error) -> Failure {
    match error {
        Error::Unavailable(_) | Error::Io(_) => Failure::Connection(error.to_string()),
        _ => describe_read_error(error),
    }
}

fn describe_read_error(error: impl std::fmt::Display) -> Failure {
    Failure::usage(format!("failed to read archived output: {error}"))
}

fn decode<T: DeserializeOwned>(value: Value) -> Result<T, Failure> {
    serde_json::from_value(value)
        .map_err(|error| Failure::Connection(format!("invalid history response: {error}")))
}

fn build_collection_path(namespace: Option<&str>) -> String {
    let scope = namespace.map(|name| format!("/namespaces/{}", escape(name))).unwrap_or_default();
    format!("/apis/{GROUP}/{VERSION}{scope}/{RESOURCE}")
}

pub(crate) fn build_record_path(namespace: &str, reference: &str) -> String {
    format!("{}/{}", build_collection_path(Some(namespace)), escape(reference))
}

fn build_subresource_path(record: &JobRecord, subresource: &str, query: &[(&str, &str)]) -> String {
    let path = build_record_path(&record.metadata.namespace, &record.metadata.uid);
    let mut query = query.to_vec();
    query.extend((subresource == "log").then_some(("packed", "true")));
    append_query(&format!("{path}/{subresource}"), &query)
}

fn build_attempts_path(record: &JobRecord, subresource: &str, filter: &AttemptFilter) -> String {
    let [index, min_index, max_index] = [filter.index, filter.min_index, filter.max_index]
        .map(|index| index.map(|index| index.to_string()).unwrap_or_default());
    let query = [
        ("index", index.as_str()),
        ("minIndex", min_index.as_str()),
        ("maxIndex", max_index.as_str()),
        ("pod", filter.pod.as_deref().unwrap_or_default()),
        ("container", filter.container.as_deref().unwrap_or_default()),
        ("failed", if filter.failed { "true" } else { "" }),
    ];
    build_subresource_path(record, subresource, &query)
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
