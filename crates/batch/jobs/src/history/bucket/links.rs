//! The links from the stored Jobs of a sweep to the rerun that supersedes them (ADR 0069).
//!
//! A client writes them after it has created the rerun, whose Pods run no item until it has. No
//! result is therefore replaced without a link that keeps it from returning.

use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt;
use piecework_batch_api::{
    sweep::Continuation,
    transfer::{NEXT_RERUN_ANNOTATION, build_sweep_directory},
};
use piecework_content::Bucket;
use tokio::time::{Instant, sleep};

use super::{
    error::{BucketError, Result},
    records::CONCURRENT_READS,
};
use crate::object::{access::find_annotation, requests::decode};

const POLL_PERIOD: Duration = Duration::from_secs(1);

/// Reads the stored Job at `key`, if there is one.
pub(super) async fn read_job(bucket: &Bucket, key: &str) -> Result<Option<Job>> {
    let Some(json) = bucket.read(key).await? else { return Ok(None) };
    let job = serde_json::from_slice(&json).ok().and_then(|manifest| decode(&manifest).ok());
    job.map(Some).ok_or_else(|| BucketError::DamagedJob { key: key.to_owned() })
}

/// Returns the number of `job` in its sweep, which is 0 for the original Job.
pub(super) fn read_number(job: &Job) -> u32 {
    Continuation::from_job(job).number
}

/// Returns the stored Jobs that precede `job` in its sweep, and name no rerun yet. A link to an
/// expired rerun counts, or the results that it superseded would return.
pub(super) async fn list_unlinked(bucket: &Bucket, job: &Job) -> Result<Vec<Job>> {
    if read_number(job) == 0 {
        return Ok(Vec::new());
    }
    let directory = build_sweep_directory(job);
    let objects = bucket.list_below(&directory).await?;
    let keys = Vec::from_iter(objects.iter().map(|object| format!("{directory}/{}", object.name)));
    let reads = Vec::from_iter(keys.iter().map(|key| read_job(bucket, key)));
    let stored: Vec<Option<Job>> =
        stream::iter(reads).buffered(CONCURRENT_READS).try_collect().await?;
    let is_unlinked = |other: &Job| {
        read_number(other) < read_number(job)
            && find_annotation(other, NEXT_RERUN_ANNOTATION).is_none()
    };
    Ok(stored.into_iter().flatten().filter(is_unlinked).collect())
}

/// Waits until every stored Job that precedes `job` names a rerun.
///
/// # Errors
///
/// Fails if a link is still missing after `limit`, or if the bucket refuses the keys or cannot be
/// read by then.
pub async fn wait_for_links(bucket: &Bucket, job: &Job, limit: Duration) -> Result<()> {
    let deadline = Instant::now() + limit;
    loop {
        let result = check_links(bucket, job).await;
        let is_refused = matches!(&result, Err(BucketError::Store(error)) if !error.is_transient());
        if result.is_ok() || is_refused || Instant::now() >= deadline {
            return result;
        }
        sleep(POLL_PERIOD).await;
    }
}

async fn check_links(bucket: &Bucket, job: &Job) -> Result<()> {
    match list_unlinked(bucket, job).await?.is_empty() {
        true => Ok(()),
        false => Err(BucketError::Unlinked { name: job.name_any() }),
    }
}
