//! One connection with its streams, whatever protocol it speaks.
//!
//! In: a reader and a writer task of a protocol. Out: `Incoming` and `Outgoing` ends of streams, and an orderly end.
//! Never: an unbounded queue; a connection that outlives its `Connection`.

use bytes::Bytes;
use tokio::{
    sync::{mpsc, watch},
    task::JoinHandle,
};

use crate::{
    limits::{CLOSE_TIMEOUT, STREAM_CHUNKS_QUEUED, WRITES_QUEUED},
    spdy::Headers,
};

/// What the peer sends on one stream; `None` after its end. Dropping it discards what still comes.
pub type Incoming = mpsc::Receiver<Bytes>;

/// What goes to the peer, in order.
#[derive(Debug)]
pub(crate) enum ToPeer {
    /// We open a stream (SPDY).
    Open(u32, Headers),
    /// A stream that the peer opened is accepted (SPDY).
    Accept(u32),
    /// It is not (SPDY).
    Refuse(u32),
    Data(u32, Bytes),
    /// Nothing more comes on this stream.
    End(u32),
    /// The connection lives.
    PingReply(u32),
    /// The last word.
    Close,
}

/// Where bytes of one stream go to the peer.
#[derive(Debug, Clone)]
pub struct Outgoing {
    stream: u32,
    wire: mpsc::Sender<ToPeer>,
}

/// The connection has ended.
#[derive(Debug, thiserror::Error)]
#[error("the connection has ended")]
pub struct Gone;

impl Outgoing {
    pub(crate) fn new(stream: u32, wire: mpsc::Sender<ToPeer>) -> Self {
        Outgoing { stream, wire }
    }

    /// Waits while the peer does not take what was sent before.
    pub async fn send(&self, bytes: Bytes) -> Result<(), Gone> {
        self.wire.send(ToPeer::Data(self.stream, bytes)).await.map_err(|_| Gone)
    }

    /// Nothing more comes on this stream.
    pub async fn end(&self) {
        let _ = self.wire.send(ToPeer::End(self.stream)).await;
    }
}

/// A live connection. Dropping it drops the socket.
#[derive(Debug)]
pub struct Connection {
    wire: mpsc::Sender<ToPeer>,
    reader: JoinHandle<()>,
    writer: JoinHandle<()>,
    gone: watch::Receiver<bool>,
}

impl Connection {
    /// `gone` becomes true when nothing more can be read, or written: the reader may be waiting for a stream whose queue is full.
    pub(crate) fn new(wire: mpsc::Sender<ToPeer>, reader: JoinHandle<()>, writer: JoinHandle<()>, gone: watch::Receiver<bool>) -> Self {
        Connection { wire, reader, writer, gone }
    }

    /// Resolves when the peer has closed the connection, or it broke.
    pub fn gone(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut gone = self.gone.clone();
        // An error means that the connection was dropped.
        async move {
            let _ = gone.wait_for(|gone| *gone).await;
        }
    }

    /// Sends what is queued and the last word, then waits until the peer has read it: a socket closed while unread bytes of the peer lie in
    /// it would be reset, and the peer might lose the end. Drop all `Incoming` before.
    pub async fn close(mut self) {
        let ended = async {
            let _ = self.wire.send(ToPeer::Close).await;
            let _ = (&mut self.writer).await;
            let _ = (&mut self.reader).await;
        };
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, ended).await;
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.reader.abort();
        self.writer.abort();
    }
}

pub(crate) fn incoming() -> (mpsc::Sender<Bytes>, Incoming) {
    mpsc::channel(STREAM_CHUNKS_QUEUED)
}

pub(crate) fn wire() -> (mpsc::Sender<ToPeer>, mpsc::Receiver<ToPeer>) {
    mpsc::channel(WRITES_QUEUED)
}
