//! Protocol-independent connections and streams.
//!
//! Each protocol supplies a reader and a writer task, connected to the streams by bounded queues.
//! Dropping the [`Connection`] aborts both.

use bytes::Bytes;
use tokio::{
    sync::{mpsc, watch},
    task::JoinHandle,
};

use crate::{
    limits::{CLOSE_TIMEOUT, STREAM_QUEUE_CAPACITY, WRITE_QUEUE_CAPACITY},
    spdy::Headers,
};

/// The receiving half of a stream. Dropping it discards any further data.
pub type Incoming = mpsc::Receiver<Bytes>;

/// A command for the writer task.
#[derive(Debug)]
pub(crate) enum WriteCommand {
    /// Open a stream (SPDY).
    Open(u32, Headers),
    /// Accept a stream opened by the peer (SPDY).
    Accept(u32),
    /// Reject a stream opened by the peer (SPDY).
    Reject(u32),
    Data(u32, Bytes),
    /// Close the sending half of a stream.
    End(u32),
    /// Reply to a ping, or send a keepalive.
    PingReply(u32),
    /// Close the connection.
    Close,
}

/// The sending half of a stream.
#[derive(Debug, Clone)]
pub struct Outgoing {
    stream: u32,
    write_queue: mpsc::Sender<WriteCommand>,
}

/// The error returned when sending on a closed connection.
#[derive(Debug, thiserror::Error)]
#[error("the connection is closed")]
pub struct ConnectionClosed;

impl Outgoing {
    pub(crate) fn new(stream: u32, write_queue: mpsc::Sender<WriteCommand>) -> Self {
        Outgoing { stream, write_queue }
    }

    /// Queues data for the peer, waiting while the queue is full.
    ///
    /// # Errors
    ///
    /// Returns [`ConnectionClosed`] if the connection is closed.
    pub async fn send(&self, bytes: Bytes) -> Result<(), ConnectionClosed> {
        self.write_queue
            .send(WriteCommand::Data(self.stream, bytes))
            .await
            .map_err(|_| ConnectionClosed)
    }

    /// Closes the sending half of the stream.
    pub async fn end(&self) {
        let _ = self.write_queue.send(WriteCommand::End(self.stream)).await;
    }
}

/// A live connection. Dropping it drops the socket.
#[derive(Debug)]
pub struct Connection {
    write_queue: mpsc::Sender<WriteCommand>,
    reader: JoinHandle<()>,
    writer: JoinHandle<()>,
    closed: watch::Receiver<bool>,
}

impl Connection {
    /// `closed` must be set when either reading or writing ends, because the reader may be blocked
    /// on a full stream queue.
    pub(crate) fn new(
        write_queue: mpsc::Sender<WriteCommand>,
        reader: JoinHandle<()>,
        writer: JoinHandle<()>,
        closed: watch::Receiver<bool>,
    ) -> Self {
        Connection { write_queue, reader, writer, closed }
    }

    /// Resolves when the peer closes the connection or it fails.
    pub fn closed(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut closed = self.closed.clone();
        // An error means that the connection was dropped.
        async move {
            let _ = closed.wait_for(|closed| *closed).await;
        }
    }

    /// Flushes the queue, closes this side and waits for the peer to close. Drop every [`Incoming`]
    /// first.
    ///
    /// Closing a socket with unread data would reset the connection, and the peer could lose the
    /// end of the output.
    pub async fn close(mut self) {
        let shutdown = async {
            let _ = self.write_queue.send(WriteCommand::Close).await;
            let _ = (&mut self.writer).await;
            let _ = (&mut self.reader).await;
        };
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, shutdown).await;
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.reader.abort();
        self.writer.abort();
    }
}

pub(crate) fn incoming_channel() -> (mpsc::Sender<Bytes>, Incoming) {
    mpsc::channel(STREAM_QUEUE_CAPACITY)
}

pub(crate) fn write_channel() -> (mpsc::Sender<WriteCommand>, mpsc::Receiver<WriteCommand>) {
    mpsc::channel(WRITE_QUEUE_CAPACITY)
}
