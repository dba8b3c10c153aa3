//! Follows the containers of a Job as they start, until the Job ends.

use std::{collections::BTreeSet, future::ready, pin::pin};

use futures::{StreamExt, TryStreamExt, stream};
use piecework_client::untyped::{
    Failure,
    watcher::{self, Change},
};
use piecework_jobs::limits::MAX_LOG_STREAMS;
use serde_json::Value;

use super::reader::JobLogReader;

/// Prints lines as they are written, from up to `MAX_LOG_STREAMS` containers at a time. The
/// items of a batch are printed when they finish.
///
/// # Errors
///
/// Fails if a watch fails or stdout is closed.
pub async fn follow_job(reader: &JobLogReader<'_>) -> Result<(), Failure> {
    let changes = watcher::follow(&reader.context.client, &reader.sources.build_pods_path());
    let mut changes = changes.boxed().take_until(Box::pin(wait_for_end(reader)));
    let mut seen = BTreeSet::new();
    changes
        .by_ref()
        .and_then(|change| async move {
            let pods = match change {
                Change::Listed(pods) => pods,
                Change::Changed(pod) => vec![pod],
                Change::Deleted(_) => Vec::new(),
            };
            let mut attempts = Vec::new();
            for pod in &pods {
                reader.print_finished_items(pod).await?;
                attempts.extend(reader.select_unprinted(pod));
            }
            Ok(stream::iter(attempts).map(Ok::<_, Failure>))
        })
        .try_flatten()
        .try_filter(|live| ready(seen.insert(live.attempt.id())))
        // The caller looks in the history for logs that could not be opened.
        .try_for_each_concurrent(MAX_LOG_STREAMS, async |live| {
            reader.try_print_live(&live, true).await.map(drop)
        })
        .await?;
    changes.take_result().unwrap_or(Ok(()))
}

async fn wait_for_end(reader: &JobLogReader<'_>) -> Result<(), Failure> {
    let is_active = |job: &Value| {
        let mut conditions = job["status"]["conditions"].as_array().into_iter().flatten();
        job["metadata"]["uid"] == reader.sources.job["metadata"]["uid"]
            && !conditions.any(|condition| {
                matches!(condition["type"].as_str(), Some("Complete" | "Failed"))
                    && condition["status"] == "True"
            })
    };
    let mut changes =
        pin!(watcher::follow(&reader.context.client, &reader.sources.build_watch_path()));
    loop {
        match changes.try_next().await? {
            Some(Change::Listed(jobs)) if jobs.iter().any(is_active) => {}
            Some(Change::Changed(job)) if is_active(&job) => {}
            _ => return Ok(()),
        }
    }
}
