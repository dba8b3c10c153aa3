//! A SPDY connection and its streams: those that a client opens, or those that we open as one.
//!
//! In: a socket. Out: streams, in order. Never: both kinds on one connection; reads on while a stream's queue is full.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    sync::{mpsc, oneshot, watch},
};

use super::{
    frame::{Decoder, Encoder, Frame},
    headers::Headers,
};
use crate::{
    Socket,
    limits::{MAX_SPDY_STREAMS, READ_BYTES, STALLED_INPUT_PERIOD, STREAM_CHUNKS_QUEUED, WRITES_QUEUED},
    stream::{self, Connection, Incoming, Outgoing, ToPeer},
};

/// Status of a RST_STREAM (SPDY draft 3, 2.6.3).
const PROTOCOL_ERROR: u32 = 1;
const REFUSED_STREAM: u32 = 3;
/// Bytes that are put together for one write.
const WRITE_BYTES: usize = 64 * 1024;
/// A data frame's length has 24 bits.
const MAX_DATA_BYTES: usize = (1 << 24) - 1;

/// A stream of either kind.
#[derive(Debug)]
pub struct SpdyStream {
    pub headers: Headers,
    pub incoming: Incoming,
    pub outgoing: Outgoing,
    /// Resolves when the peer has reset the stream, or the connection has ended.
    pub reset: oneshot::Receiver<()>,
}

/// Serves a connection. Streams come out until it ends.
pub fn serve(socket: impl Socket) -> (Connection, mpsc::Receiver<SpdyStream>) {
    let (wire, writes) = stream::wire();
    let (opened, streams) = mpsc::channel(STREAM_CHUNKS_QUEUED);
    let peer = Peer { wire: wire.clone(), opened: Some(opened), last: 0, streams: BTreeMap::new() };
    (start(socket, peer, wire, writes), streams)
}

/// Is the client of a connection and opens streams with these headers, in this order. They end when the peer ends them or the connection.
pub async fn call(socket: impl Socket, wanted: Vec<Headers>) -> (Connection, Vec<SpdyStream>) {
    let (wire, writes) = stream::wire();
    let mut peer = Peer { wire: wire.clone(), opened: None, last: 0, streams: BTreeMap::new() };
    let (numbers, streams): (Vec<u32>, Vec<SpdyStream>) =
        (1..).step_by(2).zip(wanted).map(|(number, headers)| (number, peer.add(number, headers, false))).unzip();
    let connection = start(socket, peer, wire.clone(), writes);
    for (number, stream) in numbers.into_iter().zip(&streams) {
        // Who is gone is noticed by reading.
        let _ = wire.send(ToPeer::Open(number, stream.headers.clone())).await;
    }
    (connection, streams)
}

fn start(socket: impl Socket, peer: Peer, wire: mpsc::Sender<ToPeer>, writes: mpsc::Receiver<ToPeer>) -> Connection {
    let (read, write) = tokio::io::split(socket);
    let (ended, gone) = watch::channel(false);
    let broken = ended.clone();
    let reader = tokio::spawn(async move {
        peer.read(read).await;
        ended.send_replace(true);
    });
    let writer = tokio::spawn(async move {
        if let Err(error) = write_all(write, writes).await {
            tracing::debug!(%error, "writing to a SPDY peer");
            broken.send_replace(true);
        }
    });
    Connection::new(wire, reader, writer, gone)
}

struct Peer {
    wire: mpsc::Sender<ToPeer>,
    /// `None`: only we open streams.
    opened: Option<mpsc::Sender<SpdyStream>>,
    /// Highest stream seen.
    last: u32,
    streams: BTreeMap<u32, Open>,
}

struct Open {
    /// None after the peer's end of the stream.
    incoming: Option<mpsc::Sender<Bytes>>,
    /// Dropped with the entry.
    reset: oneshot::Sender<()>,
}

impl Open {
    /// Neither side needs it any more.
    fn is_over(&self) -> bool {
        self.reset.is_closed() && self.incoming.as_ref().is_none_or(mpsc::Sender::is_closed)
    }
}

impl Peer {
    async fn read(mut self, mut socket: impl AsyncRead + Unpin) {
        let mut decoder = Decoder::default();
        loop {
            match decoder.frame() {
                Ok(Some(frame)) => self.take(frame).await,
                Ok(None) => {
                    decoder.buffer().reserve(READ_BYTES);
                    match socket.read_buf(decoder.buffer()).await {
                        Ok(0) => return,
                        Ok(_) => {}
                        Err(error) => return tracing::debug!(%error, "reading from a SPDY peer"),
                    }
                }
                // The compression state is lost with the frame: nothing after it can be understood.
                Err(error) => return tracing::debug!(%error, "a SPDY peer sent what cannot be understood"),
            }
        }
    }

    async fn take(&mut self, frame: Frame) {
        match frame {
            Frame::SynStream { stream, headers, last } => self.open(stream, headers, last).await,
            Frame::Data { stream, bytes, last } => {
                let Some(open) = self.streams.get_mut(&stream) else { return };
                if let Some(incoming) = &open.incoming
                    && !bytes.is_empty()
                {
                    // Nobody reads it: it is discarded.
                    let mut sending = std::pin::pin!(incoming.send(bytes));
                    while tokio::time::timeout(STALLED_INPUT_PERIOD, &mut sending).await.is_err() {
                        // Not to a server: what it said before it left is still wanted. Not a ping: this side would answer its answer.
                        if self.opened.is_some() {
                            let _ = self.wire.try_send(ToPeer::Data(stream, Bytes::new()));
                        }
                    }
                }
                if last {
                    open.incoming = None;
                }
            }
            Frame::Headers { stream, last: true, .. } => {
                if let Some(open) = self.streams.get_mut(&stream) {
                    open.incoming = None;
                }
            }
            Frame::RstStream { stream, .. } => {
                if let Some(open) = self.streams.remove(&stream) {
                    let _ = open.reset.send(());
                }
            }
            // A client's are odd, a server's even; we send none.
            Frame::Ping(id) => {
                let _ = self.wire.send(ToPeer::PingReply(id)).await;
            }
            Frame::SynReply { .. } | Frame::Headers { .. } | Frame::Settings(_) | Frame::GoAway { .. } | Frame::WindowUpdate { .. } => {}
        }
    }

    async fn open(&mut self, stream: u32, headers: Headers, last: bool) {
        self.streams.retain(|_, open| !open.is_over());
        let full = self.streams.len() >= MAX_SPDY_STREAMS;
        let Some(opened) = self.opened.clone().filter(|_| !stream.is_multiple_of(2) && stream > self.last && !full) else {
            let _ = self.wire.send(ToPeer::Refuse(stream)).await;
            return;
        };
        self.last = stream;
        let added = self.add(stream, headers, last);
        let _ = self.wire.send(ToPeer::Accept(stream)).await;
        let _ = opened.send(added).await;
    }

    /// `last`: the peer sends nothing on it.
    fn add(&mut self, number: u32, headers: Headers, last: bool) -> SpdyStream {
        let (sender, incoming) = stream::incoming();
        let (reset, was_reset) = oneshot::channel();
        self.streams.insert(number, Open { incoming: (!last).then_some(sender), reset });
        SpdyStream { headers, incoming, outgoing: Outgoing::new(number, self.wire.clone()), reset: was_reset }
    }
}

async fn write_all(mut socket: impl AsyncWrite + Unpin, mut writes: mpsc::Receiver<ToPeer>) -> std::io::Result<()> {
    let mut encoder = Encoder::default();
    let mut buffer = BytesMut::new();
    let mut queued = Vec::with_capacity(WRITES_QUEUED);
    loop {
        if writes.recv_many(&mut queued, WRITES_QUEUED).await == 0 {
            return socket.shutdown().await;
        }
        for write in queued.drain(..) {
            let frame = match write {
                ToPeer::Open(stream, headers) => Frame::SynStream { stream, headers, last: false },
                ToPeer::Accept(stream) => Frame::SynReply { stream, headers: Headers::default(), last: false },
                ToPeer::Refuse(stream) => {
                    let status = if stream % 2 == 0 { PROTOCOL_ERROR } else { REFUSED_STREAM };
                    Frame::RstStream { stream, status }
                }
                ToPeer::Data(stream, bytes) => {
                    let mut rest = bytes;
                    while rest.len() > MAX_DATA_BYTES {
                        encoder.write(&Frame::Data { stream, bytes: rest.split_to(MAX_DATA_BYTES), last: false }, &mut buffer);
                    }
                    Frame::Data { stream, bytes: rest, last: false }
                }
                ToPeer::End(stream) => Frame::Data { stream, bytes: Bytes::new(), last: true },
                ToPeer::PingReply(id) => Frame::Ping(id),
                ToPeer::Close => {
                    socket.write_all(&buffer).await?;
                    return socket.shutdown().await;
                }
            };
            encoder.write(&frame, &mut buffer);
            if buffer.len() >= WRITE_BYTES {
                socket.write_all(&buffer).await?;
                buffer.clear();
            }
        }
        socket.write_all(&buffer).await?;
        socket.flush().await?;
        buffer.clear();
    }
}
