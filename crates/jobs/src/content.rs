//! Finds the store for a namespace's uploads and collected files.

use std::sync::Arc;

use piecework_client::untyped::{ApiClient, Failure};
use piecework_content::{ApiBlobs, BlobStore};

/// Returns the store that the Jobs of `namespace` use.
///
/// # Errors
///
/// Fails if there is none.
pub async fn open_store(
    client: &ApiClient,
    namespace: &str,
) -> Result<Arc<dyn BlobStore>, Failure> {
    Ok(Arc::new(ApiBlobs::new(client.kube_client(), namespace)))
}
