//! Multiplexes channels over a WebSocket. The first byte of each message is the channel number
//! (spec/api.md 4.7).
//!
//! Data for channels without a reader is discarded.

use std::collections::BTreeMap;

use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::{Bytes, BytesMut};
use futures::{SinkExt, StreamExt};
use tokio::{
    sync::{mpsc, watch},
    time::{Instant, Interval, MissedTickBehavior, interval},
};
use tokio_tungstenite::tungstenite::{
    Message,
    protocol::{CloseFrame, frame::coding::CloseCode},
};

use crate::{
    Socket,
    limits::{FINAL_STATUS_DELAY, PONG_PERIOD, READ_BYTES},
    negotiation::MessageFormat,
    stream::{self, Connection, Incoming, WriteCommand},
};

/// In v5: the next byte is the channel that the client closes.
const CLOSE_CHANNEL: u8 = 255;

/// A parsed client message.
#[derive(Debug, PartialEq, Eq)]
enum ChannelMessage {
    Data(u8, Bytes),
    Closed(u8),
    /// A message without a payload.
    Empty,
    /// Invalid base64.
    Malformed,
}

fn parse_message(message: Bytes, format: MessageFormat) -> ChannelMessage {
    match (message.first(), message.get(1)) {
        (Some(channel), Some(_)) if format.base64 => {
            match (channel.checked_sub(b'0'), BASE64_STANDARD.decode(&message[1..])) {
                (Some(channel), Ok(bytes)) => ChannelMessage::Data(channel, bytes.into()),
                _ => ChannelMessage::Malformed,
            }
        }
        (Some(&CLOSE_CHANNEL), Some(channel)) if format.close_channels && message.len() == 2 => {
            ChannelMessage::Closed(*channel)
        }
        // kubectl and other clients first send empty messages to test the connection.
        (None, _) | (_, None) => ChannelMessage::Empty,
        (Some(channel), Some(_)) => ChannelMessage::Data(*channel, message.slice(1..)),
    }
}

/// A connection and its readable channels.
pub(crate) struct Channels {
    pub(crate) connection: Connection,
    pub(crate) write_queue: mpsc::Sender<WriteCommand>,
    /// Receivers by channel number.
    pub(crate) incoming: BTreeMap<u8, Incoming>,
}

/// Serves a connection, accepting client data on the `readable` channels. `status_channel` carries
/// the final status, if there is one.
pub(crate) fn serve(
    socket: impl Socket,
    readable: &[u8],
    format: MessageFormat,
    status_channel: Option<u8>,
) -> Channels {
    let (write_queue, writes) = stream::write_channel();
    let (closed_by_reader, closed) = watch::channel(false);
    let closed_by_writer = closed_by_reader.clone();
    let mut senders = BTreeMap::new();
    let mut incoming = BTreeMap::new();
    for channel in readable {
        let (sender, receiver) = stream::incoming_channel();
        senders.insert(*channel, sender);
        incoming.insert(*channel, receiver);
    }
    let (sink_sender, sink_receiver) = tokio::sync::oneshot::channel();
    let pongs = write_queue.clone();
    let reader = tokio::spawn(async move {
        let (sink, mut messages) = super::open(socket).await.split();
        let _ = sink_sender.send(sink);
        let mut pong_interval = interval(PONG_PERIOD);
        pong_interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while let Some(message) = messages.next().await {
            // Treat text as binary. The Python client sends strings as text messages.
            match message.map(|message| {
                if message.is_text() { Message::Binary(message.into_data()) } else { message }
            }) {
                Ok(Message::Binary(bytes)) => match parse_message(bytes, format) {
                    ChannelMessage::Data(channel, bytes) => {
                        if let Some(sender) = senders.get(&channel) {
                            forward_input(bytes, sender, &pongs, &mut pong_interval).await;
                        }
                    }
                    ChannelMessage::Closed(channel) => drop(senders.remove(&channel)),
                    ChannelMessage::Empty => {}
                    ChannelMessage::Malformed => {
                        tracing::debug!("received a WebSocket message with invalid base64");
                        break;
                    }
                },
                // The library replies to ping and close frames.
                Ok(_) => {}
                Err(error) => {
                    tracing::debug!(%error, "failed to read from the WebSocket client");
                    break;
                }
            }
        }
        closed_by_reader.send_replace(true);
    });
    let writer = tokio::spawn(async move {
        let Ok(mut sink) = sink_receiver.await else { return };
        if let Err(error) =
            write_messages(&mut sink, writes, format.base64, status_channel.map(u32::from)).await
        {
            tracing::debug!(%error, "failed to write to the WebSocket client");
            closed_by_writer.send_replace(true);
        }
    });
    Channels {
        connection: Connection::new(write_queue.clone(), reader, writer, closed),
        write_queue,
        incoming,
    }
}

/// Forwards a message in chunks, so that the queue cannot hold several large messages. Sends pongs
/// while blocked, and discards the data if the receiver was dropped.
async fn forward_input(
    mut bytes: Bytes,
    sender: &mpsc::Sender<Bytes>,
    pongs: &mpsc::Sender<WriteCommand>,
    pong_interval: &mut Interval,
) {
    while !bytes.is_empty() {
        // Send unsolicited pongs only while blocked, because they confuse some clients.
        if sender.capacity() > 0 {
            pong_interval.reset();
        }
        let mut sending = std::pin::pin!(sender.send(bytes.split_to(bytes.len().min(READ_BYTES))));
        loop {
            let pong = async {
                pong_interval.tick().await;
                let _ = pongs.send(WriteCommand::PingReply(0)).await;
            };
            tokio::select! {
                biased;
                sent = &mut sending => match sent {
                    Ok(()) => break,
                    Err(_) => return,
                },
                () = pong => {}
            }
        }
    }
}

async fn write_messages<K>(
    sink: &mut K,
    mut writes: mpsc::Receiver<WriteCommand>,
    base64: bool,
    status_channel: Option<u32>,
) -> Result<(), K::Error>
where
    K: SinkExt<Message> + Unpin,
{
    let mut status_not_before = Some(Instant::now() + FINAL_STATUS_DELAY);
    while let Some(write) = writes.recv().await {
        match &write {
            WriteCommand::Data(channel, _) if Some(*channel) != status_channel => {
                status_not_before = Some(Instant::now() + FINAL_STATUS_DELAY)
            }
            WriteCommand::Data(..) | WriteCommand::Close => {
                if let Some(time) = status_not_before.take().filter(|_| status_channel.is_some()) {
                    tokio::time::sleep_until(time).await;
                }
            }
            _ => {}
        }
        let message = match write {
            WriteCommand::Data(channel, bytes) if base64 => {
                let mut text = String::from(char::from(b'0' + channel as u8));
                BASE64_STANDARD.encode_string(&bytes, &mut text);
                sink.send(Message::Text(text.into())).await?;
                continue;
            }
            WriteCommand::Data(channel, bytes) => {
                let mut message = BytesMut::with_capacity(1 + bytes.len());
                message.extend_from_slice(&[channel as u8]);
                message.extend_from_slice(&bytes);
                message.freeze()
            }
            WriteCommand::Close => {
                let normal = CloseFrame { code: CloseCode::Normal, reason: "".into() };
                return sink.send(Message::Close(Some(normal))).await;
            }
            WriteCommand::PingReply(_) => {
                sink.send(Message::Pong(Bytes::new())).await?;
                continue;
            }
            // kubectl reports an error if the server closes a channel. The other commands apply
            // only to SPDY.
            WriteCommand::End(_)
            | WriteCommand::Open(..)
            | WriteCommand::Accept(_)
            | WriteCommand::Reject(_) => continue,
        };
        sink.send(Message::Binary(message)).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_channel_messages() {
        let data = |channel, bytes: &'static [u8]| {
            ChannelMessage::Data(channel, Bytes::from_static(bytes))
        };
        let v4 = MessageFormat::default();
        let v5 = MessageFormat { close_channels: true, ..v4 };
        let base64 = MessageFormat { base64: true, ..v4 };
        let cases: [(&'static [u8], MessageFormat, ChannelMessage); 12] = [
            (b"\x00abc", v5, data(0, b"abc")),
            (b"\x04{}", v4, data(4, b"{}")),
            (b"\x00", v5, ChannelMessage::Empty),
            (b"", v5, ChannelMessage::Empty),
            (b"\xff\x00", v5, ChannelMessage::Closed(0)),
            (b"\xff\x00", v4, data(255, b"\x00")),
            (b"\xff\x00\x00", v5, data(255, b"\x00\x00")),
            (b"\xff", v5, ChannelMessage::Empty),
            (b"0YWJj", base64, data(0, b"abc")),
            (b"4e30=", base64, data(4, b"{}")),
            (b"0", base64, ChannelMessage::Empty),
            (b"0a!", base64, ChannelMessage::Malformed),
        ];
        for (bytes, format, expected) in cases {
            assert_eq!(parse_message(Bytes::from_static(bytes), format), expected, "{bytes:?}");
        }
    }
}
