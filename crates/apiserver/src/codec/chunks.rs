//! A long answer in pieces, each of which is freed once it is sent.
//!
//! In: bytes as they are written. Out: a body of known length. Never: one allocation for all of them, which would be copied as it grows.

use std::{
    collections::VecDeque,
    convert::Infallible,
    pin::Pin,
    task::{Context, Poll},
};

use bytes::Bytes;
use http_body::{Frame, SizeHint};

/// Bytes of a list, or of events, that are sent as one chunk; a larger one ends with a large object, or has the events of one transaction.
pub const CHUNK_BYTES: usize = 64 * 1024;

/// A full chunk, after the other tasks have had their turn: a connection that is read fast would encrypt megabytes without a pause.
pub(crate) async fn in_turn(chunk: Bytes) -> Bytes {
    if chunk.len() >= CHUNK_BYTES {
        tokio::task::yield_now().await;
    }
    chunk
}

/// Cuts what is written into chunks, never within one call.
#[derive(Default)]
pub(crate) struct ChunkWriter {
    full: Chunks,
    open: Vec<u8>,
}

impl ChunkWriter {
    pub(crate) fn write<T>(&mut self, add: impl FnOnce(&mut Vec<u8>) -> T) -> T {
        let outcome = add(&mut self.open);
        if self.open.len() >= CHUNK_BYTES {
            // A copy has no room to spare.
            self.full.push_back(Bytes::copy_from_slice(&self.open));
            self.open.clear();
        }
        outcome
    }

    pub(crate) fn finish(mut self) -> Chunks {
        self.full.push_back(self.open.into());
        self.full
    }
}

/// None of them is empty.
#[derive(Debug, Default)]
pub(crate) struct Chunks {
    all: VecDeque<Bytes>,
    bytes: usize,
}

impl Chunks {
    /// Of all together.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn push_back(&mut self, chunk: Bytes) {
        self.bytes += chunk.len();
        self.all.extend(Some(chunk).filter(|chunk| !chunk.is_empty()));
    }

    /// With `head` before them.
    pub(crate) fn after(self, head: Bytes) -> Chunks {
        std::iter::once(head).chain(self).collect()
    }
}

impl Iterator for Chunks {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        self.all.pop_front().inspect(|chunk| self.bytes -= chunk.len())
    }
}

impl FromIterator<Bytes> for Chunks {
    fn from_iter<I: IntoIterator<Item = Bytes>>(chunks: I) -> Self {
        let mut all = Chunks::default();
        chunks.into_iter().for_each(|chunk| all.push_back(chunk));
        all
    }
}

impl http_body::Body for Chunks {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        Poll::Ready(self.next().map(|chunk| Ok(Frame::data(chunk))))
    }

    fn is_end_stream(&self) -> bool {
        self.all.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.bytes as u64)
    }
}
