//! A response body of known length, stored as chunks.
//!
//! Each chunk is freed once it is sent, and the body grows without reallocating one large buffer.

use std::{
    collections::VecDeque,
    pin::Pin,
    task::{Context, Poll},
};

use bytes::Bytes;
use http_body::{Frame, SizeHint};

/// Target chunk size for lists and watch events, in bytes. A chunk is larger if it ends with a
/// large object or holds all events of one transaction.
pub const CHUNK_BYTES: usize = 64 * 1024;

/// Yields to other tasks before returning a full chunk. Otherwise a fast reader would keep the
/// thread encrypting megabytes without a break.
pub(crate) async fn yield_if_full(chunk: Bytes) -> Bytes {
    if chunk.len() >= CHUNK_BYTES {
        tokio::task::yield_now().await;
    }
    chunk
}

/// Splits output into chunks. A single write is never split.
#[derive(Default)]
pub(crate) struct ChunkWriter {
    full: Chunks,
    current: Vec<u8>,
}

impl ChunkWriter {
    pub(crate) fn write<T>(&mut self, add: impl FnOnce(&mut Vec<u8>) -> T) -> T {
        let result = add(&mut self.current);
        if self.current.len() >= CHUNK_BYTES {
            // The copy has no excess capacity.
            self.full.push_back(Bytes::copy_from_slice(&self.current));
            self.current.clear();
        }
        result
    }

    pub(crate) fn finish(mut self) -> Chunks {
        self.full.push_back(self.current.into());
        self.full
    }
}

/// A sequence of non-empty chunks.
#[derive(Debug, Default)]
pub(crate) struct Chunks {
    queue: VecDeque<Bytes>,
    bytes: usize,
}

impl Chunks {
    /// Returns the total length in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn push_back(&mut self, chunk: Bytes) {
        self.bytes += chunk.len();
        self.queue.extend(Some(chunk).filter(|chunk| !chunk.is_empty()));
    }

    /// Prepends `head`.
    pub(crate) fn prepend(self, head: Bytes) -> Chunks {
        std::iter::once(head).chain(self).collect()
    }
}

impl Iterator for Chunks {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        self.queue.pop_front().inspect(|chunk| self.bytes -= chunk.len())
    }
}

impl FromIterator<Bytes> for Chunks {
    fn from_iter<I: IntoIterator<Item = Bytes>>(chunks: I) -> Self {
        let mut collected = Chunks::default();
        chunks.into_iter().for_each(|chunk| collected.push_back(chunk));
        collected
    }
}

impl http_body::Body for Chunks {
    type Data = Bytes;
    type Error = !;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, !>>> {
        Poll::Ready(self.next().map(|chunk| Ok(Frame::data(chunk))))
    }

    fn is_end_stream(&self) -> bool {
        self.queue.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.bytes as u64)
    }
}
