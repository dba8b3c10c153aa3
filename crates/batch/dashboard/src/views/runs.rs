//! The runs of a sweep, and the items that each of them decides (ADR 0066).

use std::sync::Arc;

use axum::{
    Json, Router,
    extract::{Path, Query, State},
    routing::get,
};
use futures::TryStreamExt;
use k8s_openapi::api::batch::v1::Job;
use piecework_batch_api::{items::ItemIndexes, sweep::find_original_uid};
use piecework_jobs::sweep::{Sweep, SweepPart};
use serde::{Deserialize, Serialize};

use super::{
    job_ref::{ResolvedJob, resolve},
    job_row::JobRow,
};
use crate::{ApiError, Gateway, blocking::run_on_thread};

/// What a rerun leaves to earlier runs. That never changes, so it is read once.
#[derive(Default)]
pub struct EarlierItems {
    /// All items of the sweep, including those of the rerun.
    pub all: ItemIndexes,
    pub succeeded: ItemIndexes,
    pub failed: ItemIndexes,
    pub parts: Vec<SweepPart>,
}

#[derive(Deserialize)]
struct RunQuery {
    item: Option<u32>,
}

/// GET /namespaces/NAMESPACE/jobs/JOB/run, that very run, or the one that has the sweep's `item`.
#[derive(Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
pub(crate) struct RunLocation {
    job: JobRow,
    /// The index of the item in that run.
    index: Option<u32>,
}

/// Returns the route of a single run.
pub fn routes() -> Router<Gateway> {
    Router::new().route("/namespaces/{namespace}/jobs/{job}/run", get(locate_run))
}

async fn locate_run(
    State(gateway): State<Gateway>,
    Path((namespace, reference)): Path<(String, String)>,
    Query(RunQuery { item }): Query<RunQuery>,
) -> Result<Json<RunLocation>, ApiError> {
    let job = resolve(&gateway, &namespace, &reference).await?.summarize();
    let Some(index) = item else { return Ok(Json(RunLocation { job, index: None })) };
    let earlier = find_earlier_items(&gateway, &job).await?;
    let Some(part) = earlier.parts.iter().find(|part| part.indexes.contains(index)) else {
        return Ok(Json(RunLocation { job, index: item }));
    };
    let job = resolve(&gateway, &namespace, part.run.uid()).await?.summarize();
    Ok(Json(RunLocation { job, index: Some(part.find_own_index(index)) }))
}

/// Lists the runs of the sweep of `job`, oldest first. May return none if there is only one.
pub(super) async fn list_runs(
    gateway: &Gateway,
    job: &ResolvedJob,
) -> Result<Vec<JobRow>, ApiError> {
    let original = find_original_uid(&job.job);
    let Some((history, _)) = &job.archive else {
        return list_existing_runs(gateway, &job.namespace, original).await;
    };
    let reruns = history.list(Some(&job.namespace), "", &format!("rerunOf={original}"));
    let mut records: Vec<_> = reruns.try_collect().await?;
    if !records.is_empty() {
        records.extend(history.find(&job.namespace, original).await?);
    }
    let mut runs: Vec<_> = records.iter().map(JobRow::from_record).collect();
    runs.sort_by_key(|run| run.run_number);
    Ok(runs)
}

/// Lists the runs that have not been deleted, oldest first.
pub(crate) async fn list_existing_runs(
    gateway: &Gateway,
    namespace: &str,
    original_uid: &str,
) -> Result<Vec<JobRow>, ApiError> {
    let jobs = gateway.caches.list_jobs(&gateway.api(), Some(namespace)).await?;
    let runs = jobs.iter().map(|job| &job.row).filter(|row| row.original_uid == original_uid);
    let mut runs: Vec<_> = runs.cloned().collect();
    runs.sort_by_key(|run| run.run_number);
    Ok(runs)
}

/// Returns the default for an original Job.
pub(super) async fn find_earlier_items(
    gateway: &Gateway,
    run: &JobRow,
) -> Result<Arc<EarlierItems>, ApiError> {
    if run.run_number == 0 {
        return Ok(Arc::default());
    }
    let read = read_earlier_items(gateway.clone(), run.clone());
    gateway.caches.throttle::<EarlierItems>().read_once(run.uid.clone(), read).await
}

async fn read_earlier_items(gateway: Gateway, run: JobRow) -> Result<EarlierItems, ApiError> {
    let client = gateway.api();
    run_on_thread(async move || {
        let sweep = Sweep::find(&client, &run.namespace, &run.uid).await?;
        let (all, mut parts) = sweep.read_parts().await?;
        parts.retain(|part| part.run.uid() != run.uid);
        let select = |list: fn(&Job) -> ItemIndexes| -> ItemIndexes {
            let parts: Vec<_> =
                parts.iter().map(|part| part.select(&list(&part.run.job))).collect();
            parts.iter().flat_map(ItemIndexes::iter).collect()
        };
        let succeeded = select(ItemIndexes::completed);
        let failed = select(ItemIndexes::failed);
        Ok(EarlierItems { all, succeeded, failed, parts })
    })
    .await
}
