//! Fetches uploads and stores collected files (spec/extensions.md, "Working directories").
//!
//! The agent exchanges bundles with the runner. Only [`salvage`] opens an item's own files.

pub mod item_cache;
pub mod outbox;
pub mod salvage;
pub mod spare;
pub mod upload;
pub mod upload_cache;

use futures::FutureExt;
use k8s_openapi::api::core::v1::Pod;
use piecework_client::{
    backoff::{Backoff, RetryLimits},
    recorder::WAIT_EVENT_INTERVAL,
};
use piecework_content::ApiBlobs;
use piecework_snapshot::{Error, Result};
use tokio::time::{Instant, sleep};

use crate::{
    context::{Context, events},
    host::disk,
    limits::{FULL_STORE_RETRY_CAP, TRANSFER_RETRY_CAP, WRITE_RETRY_BASE},
};

/// Removes the uploads and cache directories that no Pod uses, of one namespace or of all.
pub async fn remove_unused(context: &Context, namespace: Option<String>) {
    let uploads = context.uploads.clone();
    let caches = context.item_caches.clone();
    let paths = context.paths.clone();
    let remove = move || {
        if namespace.is_none() {
            spare::remove_all(&paths);
        }
        uploads.trim(0, namespace.as_deref());
        caches.remove_unused(namespace.as_deref());
    };
    let _ = disk::run_blocking(remove).await;
}

fn open_store(context: &Context, pod: &Pod) -> ApiBlobs {
    ApiBlobs::new(context.client.clone(), pod.metadata.namespace.as_deref().unwrap_or_default())
}

/// Repeats `transfer` for as long as `should_retry` accepts its error.
async fn retry<T, F: Future<Output = Result<T>>>(
    context: &Context,
    pod: &Pod,
    action: &str,
    should_retry: fn(&Error) -> bool,
    transfer: impl Fn() -> F,
) -> Result<T> {
    let mut backoff = Backoff::new(RetryLimits { base: WRITE_RETRY_BASE, cap: TRANSFER_RETRY_CAP });
    let mut started_at = Instant::now();
    let mut result = transfer().await;
    while let Some(error) = result.as_ref().err().filter(|error| should_retry(error)) {
        let message = format!("Failed to {action}; retrying: {error}");
        let mut pause = backoff.record_failure();
        if error.is_store_full() {
            // Each attempt hashes the files again, so pause in proportion to the time that it took.
            pause = (started_at.elapsed() * 4).clamp(TRANSFER_RETRY_CAP, FULL_STORE_RETRY_CAP);
        }
        started_at = Instant::now() + pause;
        result = tokio::select! {
            biased;
            result = sleep(pause).then(|()| transfer()) => result,
            never = repeat_warning(context, pod, &message) => never,
        };
    }
    result
}

/// Keeps an Event current, which tells clients that the Pod still waits.
async fn repeat_warning(context: &Context, pod: &Pod, message: &str) -> ! {
    loop {
        events::publish_warning(context, pod, None, "FailedTransfer", message.to_owned());
        sleep(WAIT_EVENT_INTERVAL.unsigned_abs()).await;
    }
}
