//! Proxies a WebSocket with a separate write for each frame.
//!
//! Over TLS, each write becomes a record. Older Python clients poll the socket and not their TLS
//! buffer, so they would not see a second frame in a record until more data arrives.

use std::io::{Cursor, Error, Result};

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio_tungstenite::tungstenite::protocol::frame::FrameHeader;

/// The read buffer size.
const READ_BYTES: usize = 32 << 10;

/// Copies frames until `from` reaches EOF, then shuts down `to`.
///
/// # Errors
///
/// Fails on an I/O error or an invalid frame header.
pub async fn copy_frames(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
) -> Result<()> {
    let mut buffer = BytesMut::new();
    // Bytes left in the current frame.
    let mut remaining = 0;
    loop {
        while !buffer.is_empty() {
            if remaining == 0 {
                let mut head = Cursor::new(&buffer[..]);
                let Some((_, payload)) = FrameHeader::parse(&mut head).map_err(Error::other)?
                else {
                    break;
                };
                remaining = head.position().saturating_add(payload);
            }
            let ready = buffer.len().min(usize::try_from(remaining).unwrap_or(usize::MAX));
            to.write_all(&buffer.split_to(ready)).await?;
            to.flush().await?;
            remaining -= ready as u64;
        }
        buffer.reserve(READ_BYTES);
        if from.read_buf(&mut buffer).await? == 0 {
            return to.shutdown().await;
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::{
        pin::Pin,
        task::{Context, Poll},
    };

    use super::*;

    /// Records each write separately.
    #[derive(Default)]
    struct RecordingWriter(Vec<Vec<u8>>);

    impl AsyncWrite for RecordingWriter {
        fn poll_write(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
            bytes: &[u8],
        ) -> Poll<Result<usize>> {
            self.0.push(bytes.to_vec());
            Poll::Ready(Ok(bytes.len()))
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    #[tokio::test]
    async fn writes_each_frame_separately() {
        let long = [&[0x82, 126, 1, 0][..], &[7; 256]].concat();
        let frames: [&[u8]; 4] = [&[0x82, 2, 1, b'a'], &[0x82, 0], &long, &[0x88, 2, 3, 232]];
        let input = frames.concat();
        let mut writes = RecordingWriter::default();
        copy_frames(&input[..], &mut writes).await.unwrap();
        assert_eq!(writes.0, frames);
        // Frames are neither lost nor merged, wherever the input is split.
        for cut in 1..input.len() {
            let mut writes = RecordingWriter::default();
            copy_frames(input[..cut].chain(&input[cut..]), &mut writes).await.unwrap();
            assert_eq!(writes.0.concat(), input, "cut at {cut}");
            assert!(writes.0.len() >= frames.len());
        }
    }
}
