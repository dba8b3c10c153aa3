//! The Jobs, shares and devices that `piecework queue` prints.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use axum::{
    Json,
    extract::{Query, State, rejection::QueryRejection},
};
use futures::{StreamExt, stream};
use piecework_batch_api::kinds::QUEUE;
use piecework_client::{
    clock::{Clock, SystemClock},
    untyped::{ApiClient, append_query},
};
use piecework_explain::{
    JobSnapshot,
    queue::{QueueView, Reservation},
};
use piecework_jobs::{
    history::{HistoryClient, bucket::estimate_items},
    object::requests::get_job,
    state::queue::read_queue,
};
use serde::{Deserialize, Serialize};

use super::{
    job_row::JobRow,
    namespaces::{build_path, list_permitted},
    session::is_allowed,
    warnings::Warnings,
};
use crate::{ApiError, Gateway, Mode};

const MAX_WAITING_JOBS: usize = 100;
const CONCURRENT_READS: usize = 8;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct QueueQuery {
    namespace: String,
}

/// GET /queue
#[derive(Default, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
pub(crate) struct Queue {
    #[serde(flatten)]
    view: QueueView,
    /// The rows of the listed Jobs that the user may read, by `NAMESPACE/NAME` of their run.
    jobs: BTreeMap<String, JobRow>,
    #[cfg_attr(
        test,
        ts(
            type = "Array<{ node: string, holder: string, waitsFor: { name: string, deadline: string | null } | null }>"
        )
    )]
    reserved: Vec<Reservation>,
}

pub(super) async fn get_queue(
    State(gateway): State<Gateway>,
    query: Result<Query<QueueQuery>, QueryRejection>,
) -> Result<Json<Queue>, ApiError> {
    let Query(query) = query.map_err(|error| ApiError::bad_request(error.body_text()))?;
    if gateway.mode == Mode::History {
        let notes = vec!["No server is running, so there is no queue.".into()];
        let view = QueueView { notes, ..QueueView::default() };
        return Ok(Json(Queue { view, ..Queue::default() }));
    }
    let mut warnings = Warnings::default();
    let check = |namespace| check_access(&gateway, namespace);
    let ((), namespace) =
        list_permitted(&query.namespace, &gateway.default_namespace, &mut warnings, check).await?;

    let mut view = QueueView::clone(&*read_cached(&gateway, namespace, MAX_WAITING_JOBS).await?);
    view.notes = [warnings.0, view.notes].concat();
    let running = view.running.iter().map(|job| (&job.namespace, &job.name));
    let listed = running.chain(view.waiting.iter().map(|job| (&job.namespace, &job.name)));
    let mut jobs = find_rows(&gateway, listed.collect()).await;
    gateway.caches.rates.update(jobs.values_mut(), SystemClock.now());
    Ok(Json(Queue { jobs, reserved: std::mem::take(&mut view.reservations), view }))
}

/// Returns the rows of the `listed` runs, by `NAMESPACE/NAME`. They are read one by one, because
/// a page lists few of the Jobs that can wait.
pub(super) async fn find_rows(
    gateway: &Gateway,
    mut listed: BTreeSet<(&String, &String)>,
) -> BTreeMap<String, JobRow> {
    let client = gateway.api();
    // A member of a team sees the whole queue, but only their own Jobs.
    for namespace in BTreeSet::from_iter(listed.iter().map(|(namespace, _)| *namespace)) {
        let path = build_path("/apis/batch/v1", Some(namespace), "jobs");
        if client.get(&append_query(&path, &[("limit", "1")])).await.is_err() {
            listed.retain(|(other, _)| *other != namespace);
        }
    }
    let reads = listed.into_iter().map(|(namespace, name)| read_row(&client, namespace, name));
    let rows = stream::iter(Vec::from_iter(reads)).buffer_unordered(CONCURRENT_READS);
    let rows: Vec<Option<JobRow>> = rows.collect().await;
    let add_key = |row: JobRow| (format!("{}/{}", row.namespace, row.run_name), row);
    rows.into_iter().flatten().map(add_key).collect()
}

async fn read_row(client: &ApiClient, namespace: &str, name: &str) -> Option<JobRow> {
    let job = estimate_items(get_job(client, namespace, name).await.ok()?);
    let mut snapshot = JobSnapshot { job, ..JobSnapshot::default() };
    let row = JobRow::from_snapshot(&snapshot);
    // Only the record has a start that excludes the time in the queue.
    if row.started_at.is_some()
        && let Ok(Some(history)) = HistoryClient::discover_on_server(client).await
        && let Ok(record) = history.get(namespace, &row.uid).await
    {
        snapshot.record = Some(record);
        return Some(JobRow { started_at: JobRow::from_snapshot(&snapshot).started_at, ..row });
    }
    Some(row)
}

/// Returns a recent view. The read continues in the background if the future is dropped.
pub(super) async fn read_cached(
    gateway: &Gateway,
    namespace: Option<&str>,
    max_jobs: usize,
) -> Result<Arc<QueueView>, ApiError> {
    let client = gateway.api();
    let namespace = namespace.map(str::to_owned);
    let read = gateway
        .caches
        .throttle::<QueueView>()
        .start(format!("{namespace:?}/{max_jobs}"), async move {
            Ok(read_queue(&client, namespace.as_deref(), max_jobs).await?)
        });
    read.wait().await
}

/// Runs for every request, so that a reused view hides neither an outage nor a revoked role.
async fn check_access(gateway: &Gateway, namespace: Option<&str>) -> Result<(), ApiError> {
    if is_allowed(gateway, "", "list", (&*QUEUE.group, &*QUEUE.plural)).await? {
        return Ok(());
    }
    for (prefix, resource) in [("/apis/batch/v1", "jobs"), ("/api/v1", "pods")] {
        let path = build_path(prefix, namespace, resource);
        gateway.api().get(&append_query(&path, &[("limit", "1")])).await?;
    }
    Ok(())
}
