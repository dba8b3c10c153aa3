//! Streams a watch or a log over a WebSocket. Data from the client is ignored.

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use futures::{SinkExt, Stream, StreamExt, stream};
use tokio_tungstenite::tungstenite::{Message, Utf8Bytes};

use super::open;
use crate::Socket;

/// Sends each line as a text message, without the newline.
pub async fn send_lines(socket: impl Socket, chunks: impl Stream<Item = Bytes> + Send) {
    let messages = chunks.flat_map(|chunk| {
        let lines = chunk.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
        stream::iter(
            lines
                .map(|line| Utf8Bytes::try_from(chunk.slice_ref(line)).ok().map(Message::Text))
                .collect::<Vec<_>>(),
        )
    });
    send(socket, messages).await;
}

/// Sends each chunk as a message, after an empty one that signals the start to browsers. A `None`
/// chunk aborts the connection without a close frame.
pub async fn send_bytes(
    socket: impl Socket,
    chunks: impl Stream<Item = Option<Bytes>> + Send,
    base64: bool,
) {
    let to_message = move |chunk: Bytes| {
        if base64 { Message::text(STANDARD.encode(chunk)) } else { Message::Binary(chunk) }
    };
    send(
        socket,
        stream::iter([Some(Bytes::new())]).chain(chunks).map(move |chunk| chunk.map(to_message)),
    )
    .await;
}

/// Sends all messages and closes the connection. Stops early if the client disconnects or a message
/// is `None`.
async fn send(socket: impl Socket, messages: impl Stream<Item = Option<Message>> + Send) {
    let mut socket = open(socket).await;
    let mut messages = std::pin::pin!(messages);
    loop {
        let message = tokio::select! {
            biased;
            // Reading also replies to pings.
            received = socket.next() => match received {
                Some(Ok(Message::Close(_)) | Err(_)) | None => return,
                Some(Ok(_)) => continue,
            },
            message = messages.next() => message,
        };
        match message {
            Some(Some(message)) => {
                if socket.send(message).await.is_err() {
                    return;
                }
            }
            Some(None) => return,
            None => {
                // This fails only if the client has already disconnected.
                let _ = socket.close(None).await;
                return;
            }
        }
    }
}
