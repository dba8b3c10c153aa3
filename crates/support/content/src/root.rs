//! Roots: JSON blobs whose top-level `blobs` array lists the digests that they need.

use serde::Deserialize;

use crate::{BlobStore, Digest, Error, Result};

/// The largest root.
pub const MAX_ROOT_BYTES: u64 = 64 << 20;

#[derive(Deserialize)]
struct Root {
    blobs: Vec<Digest>,
}

/// Returns the blobs that `root` lists. They are not read as roots in turn.
///
/// # Errors
///
/// Fails with [`Error::Invalid`] if the blob is not a root, or like [`BlobStore::get`].
pub async fn read_root(store: &dyn BlobStore, root: &Digest) -> Result<Vec<Digest>> {
    let bytes = store.get_bytes(root, MAX_ROOT_BYTES).await?;
    // The parser's message could quote the blob to a user who may not read it.
    let parsed: Root = serde_json::from_slice(&bytes)
        .map_err(|_| Error::Invalid(format!("{root} is not a list of files or an image")))?;
    Ok(parsed.blobs)
}

/// Checks that a root and its blobs are stored, and protects them like
/// [`BlobStore::find_missing`].
///
/// # Errors
///
/// Fails with [`Error::NotFound`] for the first missing blob, or like [`read_root`].
pub async fn check_root(store: &dyn BlobStore, root: &Digest) -> Result<()> {
    let mut needed = read_root(store, root).await?;
    needed.push(*root);
    match store.find_missing(&needed).await?.first() {
        Some(missing) => Err(Error::NotFound(*missing)),
        None => Ok(()),
    }
}
