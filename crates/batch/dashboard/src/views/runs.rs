//! The runs of a sweep, and the items that each of them decides (ADR 0066).

use std::sync::Arc;

use futures::TryStreamExt;
use piecework_batch_api::sweep::find_original_uid;
use piecework_jobs::sweep::SweepPart;

use super::{job_ref::ResolvedJob, job_row::JobRow};
use crate::{ApiError, Gateway, blocking::run_on_thread};

/// Lists the runs of the sweep of `job`, oldest first. May return none if there is only one.
pub(super) async fn list_runs(
    gateway: &Gateway,
    job: &ResolvedJob,
) -> Result<Vec<JobRow>, ApiError> {
    let namespace = &job.sweep.reader.namespace;
    let original = find_original_uid(&job.run.job);
    let mut runs = match &job.archive {
        _ if job.run.continuation.number == 0 => Vec::new(),
        None => list_existing_runs(gateway, namespace, original).await?,
        Some((history, _)) => {
            let reruns = history.list(Some(namespace), "", &format!("rerunOf={original}"));
            let mut records: Vec<_> = reruns.try_collect().await?;
            records.extend(history.find(namespace, original).await?);
            records.iter().map(JobRow::from_record).collect()
        }
    };
    runs.sort_by_key(|run| run.run_number);
    Ok(runs)
}

/// Lists the runs that have not been deleted.
pub(super) async fn list_existing_runs(
    gateway: &Gateway,
    namespace: &str,
    original_uid: &str,
) -> Result<Vec<JobRow>, ApiError> {
    let jobs = gateway.caches.list_jobs(&gateway.api(), Some(namespace)).await?;
    let runs = jobs.iter().map(|job| &job.row).filter(|row| row.original_uid == original_uid);
    Ok(runs.cloned().collect())
}

/// Returns what `job` leaves to earlier runs, newest first. That never changes, so it is read once.
/// The indexes of `job` itself are those of the sweep.
pub(super) async fn find_earlier_parts(
    gateway: &Gateway,
    job: &ResolvedJob,
) -> Result<Arc<Vec<SweepPart>>, ApiError> {
    if job.run.continuation.previous.is_none() {
        return Ok(Arc::default());
    }
    let sweep = job.sweep.clone();
    let read = run_on_thread(async move || {
        let (_, mut parts) = sweep.read_parts().await?;
        parts.retain(|part| part.run.uid() != sweep.newest.uid() && !part.indexes.is_empty());
        Ok(parts)
    });
    // Without its history, a sweep lacks its deleted runs.
    let key = format!("{}/{}", job.run.uid(), job.archive.is_some());
    gateway.caches.throttle().read_once(key, read).await
}
