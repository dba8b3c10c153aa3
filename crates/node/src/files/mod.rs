//! Fetches uploads and stores collected files (spec/extensions.md, "Working directories").
//!
//! The agent exchanges bundles with the runner. Only [`salvage`] opens an item's own files.

pub mod outbox;
pub mod salvage;
pub mod upload;
pub mod upload_cache;

use k8s_openapi::api::core::v1::Pod;
use piecework_client::backoff::{Backoff, RetryLimits};
use piecework_content::ApiBlobs;
use piecework_snapshot::Result;

use crate::{
    context::{Context, events},
    limits::{TRANSFER_RETRY_CAP, WRITE_RETRY_BASE},
};

fn open_store(context: &Context, pod: &Pod) -> ApiBlobs {
    ApiBlobs::new(context.client.clone(), pod.metadata.namespace.as_deref().unwrap_or_default())
}

/// Repeats `transfer` for as long as the content store is unavailable.
async fn retry<T, F: Future<Output = Result<T>>>(
    context: &Context,
    pod: &Pod,
    action: &str,
    transfer: impl Fn() -> F,
) -> Result<T> {
    let mut backoff = Backoff::new(RetryLimits { base: WRITE_RETRY_BASE, cap: TRANSFER_RETRY_CAP });
    loop {
        let message = match transfer().await {
            Err(error) if error.is_transient() => format!("Failed to {action}; retrying: {error}"),
            result => return result,
        };
        events::publish_warning(context, pod, None, "FailedTransfer", message);
        tokio::time::sleep(backoff.record_failure()).await;
    }
}
