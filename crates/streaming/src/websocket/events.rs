//! A watch or a log for clients that read it from a WebSocket.
//!
//! In: chunks of a plain answer. Out: messages. Never: an answer to what the client says, beyond the protocol's own.

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use futures::{SinkExt, Stream, StreamExt, stream};
use tokio_tungstenite::tungstenite::{Message, Utf8Bytes};

use super::open;
use crate::Socket;

/// A text message for each line, without its end.
pub async fn send_lines(socket: impl Socket, chunks: impl Stream<Item = Bytes> + Send) {
    let messages = chunks.flat_map(|chunk| {
        let lines = chunk.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
        stream::iter(lines.map(|line| Utf8Bytes::try_from(chunk.slice_ref(line)).ok().map(Message::Text)).collect::<Vec<_>>())
    });
    send(socket, messages).await;
}

/// A message for each chunk, after an empty one that tells browsers that it has begun. None: the rest is lost, so there is no proper end.
pub async fn send_bytes(socket: impl Socket, chunks: impl Stream<Item = Option<Bytes>> + Send, base64: bool) {
    let message = move |chunk: Bytes| if base64 { Message::text(STANDARD.encode(chunk)) } else { Message::Binary(chunk) };
    send(socket, stream::iter([Some(Bytes::new())]).chain(chunks).map(move |chunk| chunk.map(message))).await;
}

/// Sends until the messages end, then closes; or until the client is gone. None is one that could not be made: that breaks off.
async fn send(socket: impl Socket, messages: impl Stream<Item = Option<Message>> + Send) {
    let mut socket = open(socket).await;
    let mut messages = std::pin::pin!(messages);
    loop {
        let message = tokio::select! {
            biased;
            // Pings are answered by reading.
            heard = socket.next() => match heard {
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
                // A client that does not hear this any more has ended too.
                let _ = socket.close(None).await;
                return;
            }
        }
    }
}
