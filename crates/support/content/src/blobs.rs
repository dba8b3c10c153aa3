//! The blobs of one namespace, wherever they are kept.

use std::{io, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use serde::{Deserialize, Serialize};
use tokio_util::io::ReaderStream;

use crate::{Digest, Error, Hasher, Result};

/// Files are read in pieces of this size.
const CHUNK_BYTES: usize = 256 << 10;
/// How long a transfer may make no progress.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The bytes of a blob. `Error::from` recovers the [`Error`] of a store from a failed item.
pub type BlobStream = BoxStream<'static, io::Result<Bytes>>;

/// Streams a blob from its start, as often as it is called.
pub type OpenBlob<'a> = dyn Fn() -> io::Result<BlobStream> + Sync + 'a;

/// A blob that is being read.
pub struct Blob {
    /// The length in bytes.
    pub size: u64,
    /// Fails before its last byte if the content does not match the digest. Nothing that it
    /// yields can be trusted until then.
    pub stream: BlobStream,
}

/// How much a namespace may store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Limits {
    /// The namespace's quota, if it has one.
    pub quota_bytes: Option<u64>,
    /// What counts against the quota.
    pub used_bytes: u64,
    /// How much more the store's disk takes from all namespaces together, if that is known.
    pub free_disk_bytes: Option<u64>,
    /// Names the quota and says how to make room in it.
    pub advice: String,
}

impl Limits {
    /// Returns how many more bytes fit in the quota, which is `u64::MAX` without one.
    pub fn available_bytes(&self) -> u64 {
        self.quota_bytes.map_or(u64::MAX, |quota| quota.saturating_sub(self.used_bytes))
    }

    /// Builds the error for content that exceeds [`Self::available_bytes`].
    pub fn build_error(&self) -> Error {
        let left = self.available_bytes() >> 20;
        Error::Full(format!("there is room for only {left} MiB more: {}", self.advice))
    }
}

/// The blobs of one namespace. Every method can fail with [`Error::Unavailable`] or
/// [`Error::Refused`].
#[async_trait]
pub trait BlobStore: Send + Sync {
    /// Returns those of `digests` that are not stored, each once, and keeps the others from
    /// garbage collection for as long as a new blob. Requires permission to write.
    async fn find_missing(&self, digests: &[Digest]) -> Result<Vec<Digest>>;

    /// Stores `size` bytes durably. Fails with [`Error::Mismatch`] or [`Error::Full`], and then
    /// stores nothing.
    async fn put(&self, digest: &Digest, size: u64, stream: BlobStream) -> Result<()>;

    /// Like [`Self::put`], for bytes that can be read again, so that a silent connection can be
    /// replaced.
    async fn put_from(&self, digest: &Digest, size: u64, open: &OpenBlob<'_>) -> Result<()> {
        self.put(digest, size, open()?).await
    }

    /// Starts to read a blob, or fails with [`Error::NotFound`].
    async fn get(&self, digest: &Digest) -> Result<Blob>;

    /// Returns the quota and its use.
    async fn limits(&self) -> Result<Limits>;

    /// Stores a blob from memory, and returns its digest.
    async fn put_bytes(&self, bytes: Bytes) -> Result<Digest> {
        let digest = Digest::of(&bytes);
        self.put(&digest, bytes.len() as u64, stream_bytes(bytes)).await?;
        Ok(digest)
    }

    /// Reads a blob into memory. Fails with [`Error::Invalid`] if it exceeds `max_bytes`.
    async fn get_bytes(&self, digest: &Digest, max_bytes: u64) -> Result<Bytes> {
        let Blob { size, stream } = self.get(digest).await?;
        if size > max_bytes {
            return Err(Error::Invalid(format!(
                "{digest} has {size} bytes, more than the limit of {max_bytes}"
            )));
        }
        collect(stream).await
    }
}

/// Streams bytes from memory.
pub fn stream_bytes(bytes: Bytes) -> BlobStream {
    stream::iter([Ok(bytes)]).boxed()
}

/// Streams a file from its current position to its end.
pub fn stream_file(file: std::fs::File) -> BlobStream {
    ReaderStream::with_capacity(tokio::fs::File::from_std(file), CHUNK_BYTES).boxed()
}

/// Reads a stream whose length is known to be limited.
pub(crate) async fn collect(mut stream: BlobStream) -> Result<Bytes> {
    let mut bytes = Vec::new();
    while let Some(chunk) = stream.try_next().await? {
        bytes.extend_from_slice(&chunk);
    }
    Ok(bytes.into())
}

/// Fails with [`Error::Mismatch`] unless `source` has this digest and size.
///
/// The last chunk is held back until then, for readers that stop after `size` bytes.
pub(crate) fn verify(digest: Digest, size: u64, source: BlobStream) -> BlobStream {
    stream::try_unfold(Some((source, Hasher::new(), size)), move |state| async move {
        let Some((mut source, mut hasher, mut remaining)) = state else { return Ok(None) };
        let mismatch = || io::Error::from(Error::Mismatch(digest));
        let mut last = None;
        while let Some(chunk) = source.try_next().await? {
            if chunk.is_empty() {
                continue;
            }
            remaining = remaining.checked_sub(chunk.len() as u64).ok_or_else(mismatch)?;
            hasher.update(&chunk);
            if remaining > 0 {
                return Ok(Some((chunk, Some((source, hasher, remaining)))));
            }
            last = Some(chunk);
        }
        if remaining > 0 || hasher.finish() != digest {
            return Err(mismatch());
        }
        Ok(last.map(|chunk| (chunk, None)))
    })
    .fuse()
    .boxed()
}

/// Continues `source` after each failure with what `reopen` returns for the current offset. It
/// gives up when a connection has made no progress, or `reopen` returns `None`.
pub(crate) fn resume<F: Future<Output = Option<BlobStream>> + Send + 'static>(
    source: BlobStream,
    reopen: impl Fn(u64) -> F + Send + 'static,
) -> BlobStream {
    stream::try_unfold((source, reopen, 0_u64), |(mut source, reopen, offset)| async move {
        let chunk = match source.try_next().await {
            Err(error) if offset > 0 => {
                let reopening = reopen(offset);
                source = reopening.await.ok_or(error)?;
                source.try_next().await?
            }
            chunk => chunk?,
        };
        let length = chunk.as_ref().map_or(0, Bytes::len) as u64;
        io::Result::Ok(chunk.map(|chunk| (chunk, (source, reopen, offset + length))))
    })
    .boxed()
}

/// Fails with [`Error::Unavailable`] if `source` keeps its reader waiting for [`IDLE_TIMEOUT`].
pub(crate) fn fail_when_idle(source: BlobStream) -> BlobStream {
    stream::try_unfold(source, |mut source| async move {
        let next = tokio::time::timeout(IDLE_TIMEOUT, source.try_next()).await;
        let stalled = |_| Error::Unavailable(format!("the transfer stalled for {IDLE_TIMEOUT:?}"));
        io::Result::Ok(next.map_err(stalled)??.map(|chunk| (chunk, source)))
    })
    .boxed()
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;

    #[tokio::test]
    async fn a_download_continues_for_as_long_as_it_makes_progress() {
        for (reachable, expected) in [(5, Some("abcde")), (3, None), (0, None)] {
            // Each connection breaks after one byte.
            let open = move |offset: u64| -> BlobStream {
                let byte = (offset < reachable).then(|| Ok(vec![b'a' + offset as u8].into()));
                let failure = (offset < 4).then(|| Err(io::Error::other("reset")));
                stream::iter(byte.into_iter().chain(failure)).boxed()
            };
            let bytes = collect(resume(open(0), move |offset| ready(Some(open(offset))))).await;
            assert_eq!(bytes.ok(), expected.map(Bytes::from));
        }
    }
}
