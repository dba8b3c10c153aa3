//! Drives the list-and-watch of an informer, and retries every failure with backoff.

use std::time::Duration;

use futures::future::BoxFuture;
use kube::api::ListParams;
use tokio::time::{Instant, sleep};

use crate::{
    api::raw::RawApi,
    backoff::{Backoff, RetryLimits},
    untyped::{
        ApiClient, Failure, Silent, append_query,
        limits::WATCH_TIMEOUT_SECONDS,
        list_watch::{ListWatch, Progress, Sink},
    },
};

/// A watch that closes sooner than this without an event counts as a failure.
const MIN_WATCH_DURATION: Duration = Duration::from_secs(1);
/// The informer of a deleted custom kind is stopped only shortly after the kind is gone. Until the
/// back-off reaches this, a closed watch or a 404 is therefore no reason for a warning.
const REMOVED_KIND_DELAY: Duration = Duration::from_secs(1);
/// Delays between failed lists and watches.
pub const RECONNECT_BACKOFF: RetryLimits =
    RetryLimits { base: Duration::from_millis(50), cap: Duration::from_secs(30) };

/// Returns a future that keeps `sink` up to date until it is dropped.
#[inline(never)]
pub(super) fn start(
    api: RawApi,
    selectors: ListParams,
    sink: Box<dyn Sink>,
) -> BoxFuture<'static, !> {
    let query = [
        ("fieldSelector", selectors.field_selector.as_deref().unwrap_or_default()),
        ("labelSelector", selectors.label_selector.as_deref().unwrap_or_default()),
    ];
    let path = append_query(&api.request.url_path, &query);
    let mut source = ListWatch::new(ApiClient::new(api.client, Silent), path);
    source.timeout_seconds = Some(WATCH_TIMEOUT_SECONDS);
    if api.metadata_only {
        source.accept = (
            "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1",
            "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1",
        );
    }
    Box::pin(run(source, sink, api.request.url_path))
}

async fn run(mut source: ListWatch, mut sink: Box<dyn Sink>, resource: String) -> ! {
    let mut backoff = Backoff::new(RECONNECT_BACKOFF);
    // Whether a watch has failed since the last list.
    let mut was_disconnected = false;
    loop {
        let was_watching = source.version.is_some();
        let start = Instant::now();
        was_disconnected &= was_watching;
        let result = source.step(&mut *sink).await;
        let has_lasted = was_watching && start.elapsed() >= MIN_WATCH_DURATION;
        let is_expired = result.as_ref().is_err_and(Failure::is_expired);
        // After an outage the cache is stale, so the relist must not wait long.
        if has_lasted || matches!(result, Ok(Progress::Event)) || (is_expired && was_disconnected) {
            backoff.reset();
        }
        let may_be_removed = result.as_ref().err().is_none_or(Failure::is_not_found);
        let reason = match result {
            Ok(Progress::Closed { had_events: false }) if !has_lasted => {
                "the server closed the watch immediately".to_owned()
            }
            Ok(_) => continue,
            Err(failure) => failure.to_string(),
        };
        let delay = backoff.record_failure();
        if may_be_removed && delay < REMOVED_KIND_DELAY {
            was_disconnected = was_watching;
            tracing::debug!(resource, reason, ?delay, "the kind may have been removed; retrying");
        } else if !was_watching {
            tracing::warn!(resource, reason, ?delay, "list failed");
        } else if is_expired {
            tracing::info!(resource, reason, "resource version expired; relisting");
        } else if let Some(version) = &source.version {
            was_disconnected = true;
            tracing::warn!(resource, version, reason, ?delay, "watch failed; retrying");
        } else {
            tracing::error!(resource, reason, ?delay, "failed to decode a watch event; relisting");
        }
        sleep(delay).await;
    }
}
