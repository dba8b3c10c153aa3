//! The client and server sides of a SPDY connection.
//!
//! Only the client opens streams. Reading pauses while any stream's queue is full.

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
    limits::{
        MAX_SPDY_STREAMS, READ_BYTES, STALLED_INPUT_PERIOD, STREAM_QUEUE_CAPACITY,
        WRITE_QUEUE_CAPACITY,
    },
    stream::{self, Connection, Incoming, Outgoing, WriteCommand},
};

/// Status of a RST_STREAM (SPDY draft 3, 2.6.3).
const PROTOCOL_ERROR: u32 = 1;
const REFUSED_STREAM: u32 = 3;
/// The buffer size at which frames are written out.
const WRITE_BYTES: usize = 64 * 1024;
/// A data frame's length has 24 bits.
const MAX_DATA_BYTES: usize = (1 << 24) - 1;

/// One stream of a SPDY connection.
#[derive(Debug)]
pub struct SpdyStream {
    pub headers: Headers,
    pub incoming: Incoming,
    pub outgoing: Outgoing,
    /// Resolves when the peer has reset the stream, or the connection has ended.
    pub reset: oneshot::Receiver<()>,
}

/// Serves a connection. The receiver yields each stream that the client opens.
pub fn serve(socket: impl Socket) -> (Connection, mpsc::Receiver<SpdyStream>) {
    let (write_queue, writes) = stream::write_channel();
    let (opened, streams) = mpsc::channel(STREAM_QUEUE_CAPACITY);
    let frame_reader = FrameReader {
        write_queue: write_queue.clone(),
        opened: Some(opened),
        last_stream_id: 0,
        streams: BTreeMap::new(),
    };
    (start(socket, frame_reader, write_queue, writes), streams)
}

/// Starts a client connection and opens one stream per header block, in order.
pub async fn connect(
    socket: impl Socket,
    stream_headers: Vec<Headers>,
) -> (Connection, Vec<SpdyStream>) {
    let (write_queue, writes) = stream::write_channel();
    let mut frame_reader = FrameReader {
        write_queue: write_queue.clone(),
        opened: None,
        last_stream_id: 0,
        streams: BTreeMap::new(),
    };
    let (ids, streams): (Vec<u32>, Vec<SpdyStream>) = (1..)
        .step_by(2)
        .zip(stream_headers)
        .map(|(id, headers)| (id, frame_reader.add(id, headers, false)))
        .unzip();
    let connection = start(socket, frame_reader, write_queue.clone(), writes);
    for (id, stream) in ids.into_iter().zip(&streams) {
        // The reader detects a closed connection.
        let _ = write_queue.send(WriteCommand::Open(id, stream.headers.clone())).await;
    }
    (connection, streams)
}

fn start(
    socket: impl Socket,
    mut frame_reader: FrameReader,
    write_queue: mpsc::Sender<WriteCommand>,
    writes: mpsc::Receiver<WriteCommand>,
) -> Connection {
    let (read, write) = tokio::io::split(socket);
    let (closed_by_reader, closed) = watch::channel(false);
    let closed_by_writer = closed_by_reader.clone();
    let reader = tokio::spawn(async move {
        frame_reader.read(read).await;
        // The streams end after this, so that their readers can tell it from an orderly end.
        closed_by_reader.send_replace(true);
    });
    let writer = tokio::spawn(async move {
        if let Err(error) = write_frames(write, writes).await {
            tracing::debug!(%error, "failed to write to the SPDY peer");
            closed_by_writer.send_replace(true);
        }
    });
    Connection::new(write_queue, reader, writer, closed)
}

struct FrameReader {
    write_queue: mpsc::Sender<WriteCommand>,
    /// Delivers the streams that the peer opens. `None` on the client side.
    opened: Option<mpsc::Sender<SpdyStream>>,
    /// The highest stream ID accepted so far.
    last_stream_id: u32,
    streams: BTreeMap<u32, StreamState>,
}

struct StreamState {
    /// `None` after the peer has closed its side.
    incoming: Option<mpsc::Sender<Bytes>>,
    /// Dropped with the entry.
    reset: oneshot::Sender<()>,
}

impl StreamState {
    /// Returns whether both sides are done with the stream.
    fn is_finished(&self) -> bool {
        self.reset.is_closed() && self.incoming.as_ref().is_none_or(mpsc::Sender::is_closed)
    }
}

impl FrameReader {
    async fn read(&mut self, mut socket: impl AsyncRead + Unpin) {
        let mut decoder = Decoder::default();
        loop {
            match decoder.next_frame() {
                Ok(Some(frame)) => self.handle_frame(frame).await,
                Ok(None) => {
                    decoder.buffer().reserve(READ_BYTES);
                    match socket.read_buf(decoder.buffer()).await {
                        Ok(0) => return,
                        Ok(_) => {}
                        Err(error) => {
                            return tracing::debug!(%error, "failed to read from the SPDY peer");
                        }
                    }
                }
                // The compression state is now invalid, so no later frame can be decoded.
                Err(error) => return tracing::debug!(%error, "received an invalid SPDY frame"),
            }
        }
    }

    async fn handle_frame(&mut self, frame: Frame) {
        match frame {
            Frame::SynStream { stream, headers, last } => self.open(stream, headers, last).await,
            Frame::Data { stream, bytes, last } => {
                let Some(open) = self.streams.get_mut(&stream) else { return };
                if let Some(incoming) = &open.incoming
                    && !bytes.is_empty()
                {
                    // The data is discarded if the receiver was dropped.
                    let mut sending = std::pin::pin!(incoming.send(bytes));
                    while tokio::time::timeout(STALLED_INPUT_PERIOD, &mut sending).await.is_err() {
                        // Probe only clients, because output from a server that has closed is still
                        // needed. Use an empty data frame, because this side would echo the reply
                        // to a ping.
                        if self.opened.is_some() {
                            let _ =
                                self.write_queue.try_send(WriteCommand::Data(stream, Bytes::new()));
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
            // This side never starts a ping, so every ping is a request.
            Frame::Ping(id) => {
                let _ = self.write_queue.send(WriteCommand::PingReply(id)).await;
            }
            Frame::SynReply { .. }
            | Frame::Headers { .. }
            | Frame::Settings(_)
            | Frame::GoAway { .. }
            | Frame::WindowUpdate { .. } => {}
        }
    }

    async fn open(&mut self, stream: u32, headers: Headers, last: bool) {
        self.streams.retain(|_, open| !open.is_finished());
        let full = self.streams.len() >= MAX_SPDY_STREAMS;
        let Some(opened) = self
            .opened
            .clone()
            .filter(|_| !stream.is_multiple_of(2) && stream > self.last_stream_id && !full)
        else {
            let _ = self.write_queue.send(WriteCommand::Reject(stream)).await;
            return;
        };
        self.last_stream_id = stream;
        let added = self.add(stream, headers, last);
        let _ = self.write_queue.send(WriteCommand::Accept(stream)).await;
        let _ = opened.send(added).await;
    }

    /// Registers a stream. `last` means that the peer has already closed its side.
    fn add(&mut self, id: u32, headers: Headers, last: bool) -> SpdyStream {
        let (sender, incoming) = stream::incoming_channel();
        let (reset, was_reset) = oneshot::channel();
        self.streams.insert(id, StreamState { incoming: (!last).then_some(sender), reset });
        SpdyStream {
            headers,
            incoming,
            outgoing: Outgoing::new(id, self.write_queue.clone()),
            reset: was_reset,
        }
    }
}

async fn write_frames(
    mut socket: impl AsyncWrite + Unpin,
    mut writes: mpsc::Receiver<WriteCommand>,
) -> std::io::Result<()> {
    let mut encoder = Encoder::default();
    let mut buffer = BytesMut::new();
    let mut queued = Vec::with_capacity(WRITE_QUEUE_CAPACITY);
    loop {
        if writes.recv_many(&mut queued, WRITE_QUEUE_CAPACITY).await == 0 {
            return socket.shutdown().await;
        }
        for write in queued.drain(..) {
            let frame = match write {
                WriteCommand::Open(stream, headers) => {
                    Frame::SynStream { stream, headers, last: false }
                }
                WriteCommand::Accept(stream) => {
                    Frame::SynReply { stream, headers: Headers::default(), last: false }
                }
                WriteCommand::Reject(stream) => {
                    let status = if stream % 2 == 0 { PROTOCOL_ERROR } else { REFUSED_STREAM };
                    Frame::RstStream { stream, status }
                }
                WriteCommand::Data(stream, bytes) => {
                    let mut rest = bytes;
                    while rest.len() > MAX_DATA_BYTES {
                        encoder.write(
                            &Frame::Data {
                                stream,
                                bytes: rest.split_to(MAX_DATA_BYTES),
                                last: false,
                            },
                            &mut buffer,
                        );
                    }
                    Frame::Data { stream, bytes: rest, last: false }
                }
                WriteCommand::End(stream) => {
                    Frame::Data { stream, bytes: Bytes::new(), last: true }
                }
                WriteCommand::PingReply(id) => Frame::Ping(id),
                WriteCommand::Close => {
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
