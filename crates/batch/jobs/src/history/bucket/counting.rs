//! Makes the Jobs that a client reads from Kubernetes count items, as on a piecework server.
//! Kubernetes counts batches, and does not know the records. Other Jobs pass unchanged.

use futures::{StreamExt, TryStreamExt, stream::BoxStream};
use k8s_openapi::api::batch::v1::Job;
use piecework_batch_api::transfer::find_bucket;
use piecework_client::untyped::{ApiClient, Failure};

use super::{
    BucketHistory,
    status::{expand_batches, explain_refusal},
};
use crate::object::{
    status::determine_outcome,
    watch::{Update, watch},
};

/// Returns `job` with a completion for each item. The records decide the outcome of a finished one.
pub async fn count_items(client: &ApiClient, mut job: Job) -> Job {
    // A Job stays controllable without its bucket. Readers of results report that failure.
    let Some(history) = find_history(client, &job).await else { return job };
    expand_batches(&mut job);
    explain_refusal(&mut job);
    if determine_outcome(&job).is_none() {
        return job;
    }
    // Boxed, because the future would enlarge that of every reader.
    Box::pin(history.lock().await.read_attempts(job.clone(), true)).await.unwrap_or(job)
}

/// Like [`count_items`], for lists, which would be slow if they read the records of all Jobs.
pub fn estimate_items(mut job: Job) -> Job {
    if find_bucket(&job).is_some() {
        expand_batches(&mut job);
    }
    job
}

/// Like [`count_items`], for a Job that has just been created. Also saves it in its bucket.
pub async fn save_new(client: &ApiClient, mut job: Job) -> Job {
    if let Some(history) = find_history(client, &job).await {
        expand_batches(&mut job);
        Box::pin(history.lock().await.save_and_link(&job)).await;
    }
    job
}

/// Watches the Job that `path` selects, with [`count_items`].
pub fn watch_job(
    client: &ApiClient,
    path: &str,
) -> BoxStream<'static, Result<Update<Job>, Failure>> {
    let (updates, client) = (watch(client, path), client.clone());
    let counted = updates.and_then(move |update| {
        let client = client.clone();
        async move {
            let count = |job| count_items(&client, job);
            Ok(match update {
                Update::Listed(jobs) => {
                    Update::Listed(futures::future::join_all(jobs.into_iter().map(count)).await)
                }
                Update::Changed(job) => Update::Changed(Box::new(count(*job).await)),
                Update::Deleted(job) => Update::Deleted(Box::new(count(*job).await)),
            })
        }
    });
    counted.boxed()
}

async fn find_history(client: &ApiClient, job: &Job) -> Option<BucketHistory> {
    let url = find_bucket(job)?;
    BucketHistory::open(client).await.ok()?.filter(|history| history.url == url)
}
