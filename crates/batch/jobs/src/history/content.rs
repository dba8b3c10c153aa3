//! Finds the store for a namespace's uploads and collected files.

use std::sync::Arc;

use piecework_client::untyped::{ApiClient, Failure};
use piecework_content::{ApiBlobs, BlobStore, Bucket, RetryingStore};

use crate::limits::MAX_STORE_OUTAGE;

/// Names the bucket that takes the place of the server's store on Kubernetes.
pub const BUCKET_VARIABLE: &str = "PIECEWORK_BUCKET";

/// Returns the URL in a value of [`BUCKET_VARIABLE`], in the form in which Jobs record it.
pub fn parse_bucket_url(value: &str) -> Option<&str> {
    value.starts_with("s3://").then(|| value.trim_end_matches('/'))
}

/// Returns the store that the Jobs of `namespace` use.
///
/// # Errors
///
/// Fails if there is none.
pub async fn open_store(
    client: &ApiClient,
    namespace: &str,
) -> Result<Arc<dyn BlobStore>, Failure> {
    if client.is_piecework().await? {
        return Ok(Arc::new(ApiBlobs::new(client.kube_client(), namespace)));
    }
    match std::env::var(BUCKET_VARIABLE) {
        Ok(url) if url.starts_with("s3://") => Ok(Arc::new(open_bucket(&url)?)),
        _ => Err(Failure::usage(format!(
            "on Kubernetes, files are in the bucket that their Job was submitted with; set \
             {BUCKET_VARIABLE}=s3://BUCKET/PREFIX and its AWS_* variables"
        ))),
    }
}

/// Like [`open_store`], for transfers that should outlast a short outage.
pub(crate) async fn open_retrying_store(
    client: &ApiClient,
    namespace: &str,
) -> Result<Arc<dyn BlobStore>, Failure> {
    Ok(Arc::new(RetryingStore::new(open_store(client, namespace).await?, MAX_STORE_OUTAGE)))
}

/// Opens a bucket with the `AWS_*` variables of this process.
#[allow(clippy::disallowed_methods)] // Objects expire in real time.
pub(crate) fn open_bucket(url: &str) -> Result<Bucket, Failure> {
    Bucket::open(url)
        .map(|bucket| bucket.with_renewal(jiff::Timestamp::now()))
        .map_err(|error| Failure::usage(format!("{BUCKET_VARIABLE}: {error}")))
}
