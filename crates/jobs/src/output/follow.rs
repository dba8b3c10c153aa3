//! Follows the containers of a Job as they start, until the Job ends.

use std::{collections::BTreeSet, future::ready};

use futures::{StreamExt, TryStreamExt, stream};
use k8s_openapi::api::batch::v1::Job;
use piecework_client::untyped::Failure;

use super::job_reader::{AttemptSink, JobLogReader};
use crate::{limits::MAX_LOG_STREAMS, status::determine_outcome, watch::watch};

/// Prints lines as they are written, from up to `MAX_LOG_STREAMS` containers at a time. The
/// items of a batch are printed when they finish.
///
/// # Errors
///
/// Fails if a watch fails or the sink is closed.
pub async fn follow_job(reader: &JobLogReader<'_, impl AttemptSink>) -> Result<(), Failure> {
    let changes = watch(reader.client, &reader.sources.build_pods_path());
    let mut changes = changes.take_until(Box::pin(wait_for_end(reader)));
    let mut seen = BTreeSet::new();
    changes
        .by_ref()
        .and_then(|change| async move {
            let mut attempts = Vec::new();
            for pod in &change.into_existing() {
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

async fn wait_for_end(reader: &JobLogReader<'_, impl AttemptSink>) -> Result<(), Failure> {
    let is_active = |job: &Job| {
        job.metadata.uid == reader.sources.job.metadata.uid && determine_outcome(job).is_none()
    };
    let mut changes = watch(reader.client, &reader.sources.build_watch_path());
    while changes.try_next().await?.is_some_and(|jobs| jobs.into_existing().iter().any(is_active)) {
    }
    Ok(())
}
