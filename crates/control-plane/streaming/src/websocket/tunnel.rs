//! Exposes the binary messages of a WebSocket as a byte stream (`SPDY/3.1+portforward.k8s.io`).

use bytes::{Bytes, BytesMut};
use futures::{SinkExt, StreamExt};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio_tungstenite::tungstenite::{
    Message,
    protocol::{CloseFrame, frame::coding::CloseCode},
};

use crate::{
    Socket,
    limits::{READ_BYTES, TUNNEL_BYTES},
};

/// Starts a tunnel that closes when either side does.
pub(crate) fn start_tunnel(socket: impl Socket) -> DuplexStream {
    let (local, remote) = tokio::io::duplex(TUNNEL_BYTES);
    tokio::spawn(async move {
        let (mut sink, mut messages) = super::open(socket).await.split();
        let (mut read, mut write) = tokio::io::split(remote);
        let inbound = async {
            while let Some(Ok(message)) = messages.next().await {
                if let Message::Binary(bytes) = message
                    && write.write_all(&bytes).await.is_err()
                {
                    break;
                }
            }
            let _ = write.shutdown().await;
        };
        let outbound = async {
            let mut buffer = BytesMut::new();
            loop {
                buffer.reserve(READ_BYTES);
                match read.read_buf(&mut buffer).await {
                    Ok(count) if count > 0 => {}
                    _ => break,
                }
                let bytes: Bytes = buffer.split().freeze();
                if sink.send(Message::Binary(bytes)).await.is_err() {
                    return;
                }
            }
            let _ = sink
                .send(Message::Close(Some(CloseFrame {
                    code: CloseCode::Normal,
                    reason: "".into(),
                })))
                .await;
        };
        tokio::join!(inbound, outbound);
    });
    local
}
