//! The history API of a piecework server (docs/spec/history.md).

use async_trait::async_trait;
use futures::{StreamExt, TryStreamExt, io::Cursor, stream};
use k8s_openapi::api::batch::v1::Job;
use piecework_batch_api::{
    history::{Attempt, AttemptEntry, FailureGroup, JobRecord, Page},
    items::{ItemChanges, ItemRow, ItemSummary},
    statistics::JobStatistics,
};
use piecework_client::untyped::{
    ApiClient, Failure, JSON, append_query, limit_silence, paging::list_pages,
};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::{
    AttemptFilter, Frames, History, Listing, ReaderLease, Records,
    paths::{build_collection_path, build_record_path, build_subresource_path},
    select_page,
};
use crate::limits::READ_SILENCE_TIMEOUT;

pub(super) struct ServerHistory(pub ApiClient);

#[async_trait]
impl Records for ServerHistory {
    async fn get(&self, namespace: &str, reference: &str) -> Result<JobRecord, Failure> {
        decode(self.0.get(&build_record_path(namespace, reference)).await?)
    }

    fn list(&self, namespace: Option<&str>, labels: &str, fields: &str) -> Listing<JobRecord> {
        let query = [("labelSelector", labels), ("fieldSelector", fields)];
        self.paginate(&append_query(&build_collection_path(namespace), &query))
    }
}

#[async_trait]
impl History for ServerHistory {
    fn is_on_server(&self) -> bool {
        true
    }

    fn covers(&self, _: &Job) -> bool {
        true
    }

    fn list_attempts(&self, record: &JobRecord, filter: &AttemptFilter) -> Listing<AttemptEntry> {
        self.paginate(&build_attempts_path(record, filter))
    }

    async fn list_newest_attempts(
        &self,
        record: &JobRecord,
        filter: &AttemptFilter,
        limit: usize,
    ) -> Result<Page<AttemptEntry>, Failure> {
        let query = [("order", "newest"), ("limit", &limit.to_string())];
        decode(self.0.get(&append_query(&build_attempts_path(record, filter), &query)).await?)
    }

    async fn get_statistics(&self, record: &JobRecord) -> Result<JobStatistics, Failure> {
        decode(self.0.get(&build_subresource_path(record, "statistics", &[])).await?)
    }

    async fn list_items(
        &self,
        record: &JobRecord,
        indexes: &[u32],
    ) -> Result<Vec<ItemRow>, Failure> {
        let indexes = select_page(indexes).to_string();
        let path = build_subresource_path(record, "items", &[("indexes", &indexes)]);
        let page: Page<ItemRow> =
            limit_silence(READ_SILENCE_TIMEOUT, self.0.get_typed(&path)).await??;
        Ok(page.items)
    }

    async fn summarize_items(
        &self,
        record: &JobRecord,
        has_files: bool,
    ) -> Result<ItemSummary, Failure> {
        let query = [("summary", "true"), ("files", if has_files { "true" } else { "" })];
        self.0.get_typed(&build_subresource_path(record, "items", &query)).await
    }

    async fn watch_items(
        &self,
        record: &JobRecord,
        cursor: &str,
        wait: bool,
    ) -> Result<ItemChanges, Failure> {
        let query = [("after", cursor), ("wait", if wait { "true" } else { "" })];
        let path = build_subresource_path(record, "items", &query);
        limit_silence(READ_SILENCE_TIMEOUT, self.0.get_typed(&path)).await?
    }

    async fn open_frames(
        &self,
        record: &JobRecord,
        attempt: &Attempt,
        offset: u64,
    ) -> Result<Frames, Failure> {
        let size = attempt.output_bytes;
        if size == 0 {
            return Ok(Frames { reader: Box::new(Cursor::new([])), start: 0, size });
        }
        let path = build_subresource_path(record, "log", &[("attempt", &attempt.id())]);
        if offset > 0
            && let Some(rest) = self.0.open_range(&path, offset).await?
        {
            return Ok(Frames { reader: Box::new(rest), start: offset, size });
        }
        Ok(Frames { reader: Box::new(self.0.open_stream(&path).await?), start: 0, size })
    }

    async fn acquire_lease(&self, record: &JobRecord) -> Option<ReaderLease> {
        Some(ReaderLease::acquire(&self.0, record).await)
    }

    async fn list_failures(&self, record: &JobRecord) -> Result<Vec<FailureGroup>, Failure> {
        self.paginate(&build_subresource_path(record, "failures", &[])).try_collect().await
    }

    async fn get_inputs(&self, record: &JobRecord, chunk: usize) -> Result<Value, Failure> {
        let path = build_subresource_path(record, "inputs", &[("chunk", &chunk.to_string())]);
        self.0.get(&path).await
    }

    async fn purge(&self, record: &JobRecord) -> Result<(), Failure> {
        let path = build_record_path(&record.metadata.namespace, &record.metadata.uid);
        self.0.delete(&path, &json!({})).await.map(drop)
    }

    async fn purge_all(&self, namespace: Option<&str>) -> Result<(), Failure> {
        self.0.delete(&build_collection_path(namespace), &json!({})).await.map(drop)
    }
}

impl ServerHistory {
    fn paginate<T: DeserializeOwned + Send + 'static>(&self, path: &str) -> Listing<T> {
        let pages = list_pages::<Value>(&self.0, path, JSON).map(|page| {
            page.and_then(decode::<Page<T>>).map(|page| stream::iter(page.items).map(Ok))
        });
        pages.try_flatten().boxed()
    }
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
