//! Channels of a WebSocket: the first byte of each message names the channel (spec/api.md 4.7).
//!
//! In: a socket and which channels the client may write. Out: their bytes, and a way to write. Never: a text message's channel guessed; an
//! error for a channel nobody reads.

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
    limits::{LAST_WORD_PAUSE, PONG_PERIOD, READ_BYTES},
    negotiation::Messages,
    stream::{self, Connection, Incoming, ToPeer},
};

/// In v5: the next byte is the channel that the client closes.
const CLOSE_CHANNEL: u8 = 255;

/// What one message says.
#[derive(Debug, PartialEq, Eq)]
enum Said {
    Data(u8, Bytes),
    Closed(u8),
    /// Empty messages and such: nothing to do.
    Nothing,
    /// No base64 where it should be.
    Nonsense,
}

fn said(message: Bytes, form: Messages) -> Said {
    match (message.first(), message.get(1)) {
        (Some(channel), Some(_)) if form.base64 => match (channel.checked_sub(b'0'), BASE64_STANDARD.decode(&message[1..])) {
            (Some(channel), Ok(bytes)) => Said::Data(channel, bytes.into()),
            _ => Said::Nonsense,
        },
        (Some(&CLOSE_CHANNEL), Some(channel)) if form.close_channels && message.len() == 2 => Said::Closed(*channel),
        // Before any data kubectl and others send empty messages on their channels, to see whether the connection works.
        (None, _) | (_, None) => Said::Nothing,
        (Some(channel), Some(_)) => Said::Data(*channel, message.slice(1..)),
    }
}

/// A connection with the channels that were asked for.
pub(crate) struct Channels {
    pub(crate) connection: Connection,
    pub(crate) wire: mpsc::Sender<ToPeer>,
    /// By channel.
    pub(crate) incoming: BTreeMap<u8, Incoming>,
}

/// `readable`: the channels on which the client's bytes are wanted. `last_word`: the channel on which nothing is said before the end.
pub(crate) fn serve(socket: impl Socket, readable: &[u8], form: Messages, last_word: Option<u8>) -> Channels {
    let (wire, writes) = stream::wire();
    let (ended, gone) = watch::channel(false);
    let broken = ended.clone();
    let mut senders = BTreeMap::new();
    let mut incoming = BTreeMap::new();
    for channel in readable {
        let (sender, receiver) = stream::incoming();
        senders.insert(*channel, sender);
        incoming.insert(*channel, receiver);
    }
    let (halves, split) = tokio::sync::oneshot::channel();
    let pongs = wire.clone();
    let reader = tokio::spawn(async move {
        let (sink, mut messages) = super::open(socket).await.split();
        let _ = halves.send(sink);
        let mut pong_times = interval(PONG_PERIOD);
        pong_times.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while let Some(message) = messages.next().await {
            // Text is taken as bytes: the Python client sends that, unless it is given bytes.
            match message.map(|message| if message.is_text() { Message::Binary(message.into_data()) } else { message }) {
                Ok(Message::Binary(bytes)) => match said(bytes, form) {
                    Said::Data(channel, bytes) => {
                        if let Some(sender) = senders.get(&channel) {
                            pass_on(bytes, sender, &pongs, &mut pong_times).await;
                        }
                    }
                    Said::Closed(channel) => drop(senders.remove(&channel)),
                    Said::Nothing => {}
                    Said::Nonsense => {
                        tracing::debug!("a WebSocket client sent a message that is not in base64");
                        break;
                    }
                },
                // Pings are answered by the library, the close is too.
                Ok(_) => {}
                Err(error) => {
                    tracing::debug!(%error, "reading from a WebSocket client");
                    break;
                }
            }
        }
        ended.send_replace(true);
    });
    let writer = tokio::spawn(async move {
        let Ok(mut sink) = split.await else { return };
        if let Err(error) = write_all(&mut sink, writes, form.base64, last_word.map(u32::from)).await {
            tracing::debug!(%error, "writing to a WebSocket client");
            broken.send_replace(true);
        }
    });
    Channels { connection: Connection::new(wire.clone(), reader, writer, gone), wire, incoming }
}

/// Gives a stream's reader its bytes in parts, so that a large message is not kept many times. What nobody reads is discarded.
async fn pass_on(mut bytes: Bytes, to: &mpsc::Sender<Bytes>, pongs: &mpsc::Sender<ToPeer>, pong_times: &mut Interval) {
    while !bytes.is_empty() {
        // A client that need not wait has its pings answered, and some are confused by other pongs.
        if to.capacity() > 0 {
            pong_times.reset();
        }
        let mut sending = std::pin::pin!(to.send(bytes.split_to(bytes.len().min(READ_BYTES))));
        loop {
            let pong = async {
                pong_times.tick().await;
                let _ = pongs.send(ToPeer::PingReply(0)).await;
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

async fn write_all<K>(sink: &mut K, mut writes: mpsc::Receiver<ToPeer>, base64: bool, last_word: Option<u32>) -> Result<(), K::Error>
where
    K: SinkExt<Message> + Unpin,
{
    let mut quiet_from = Some(Instant::now() + LAST_WORD_PAUSE);
    while let Some(write) = writes.recv().await {
        match &write {
            ToPeer::Data(channel, _) if Some(*channel) != last_word => quiet_from = Some(Instant::now() + LAST_WORD_PAUSE),
            ToPeer::Data(..) | ToPeer::Close => {
                if let Some(time) = quiet_from.take().filter(|_| last_word.is_some()) {
                    tokio::time::sleep_until(time).await;
                }
            }
            _ => {}
        }
        let message = match write {
            ToPeer::Data(channel, bytes) if base64 => {
                let mut text = String::from(char::from(b'0' + channel as u8));
                BASE64_STANDARD.encode_string(&bytes, &mut text);
                sink.send(Message::Text(text.into())).await?;
                continue;
            }
            ToPeer::Data(channel, bytes) => {
                let mut message = BytesMut::with_capacity(1 + bytes.len());
                message.extend_from_slice(&[channel as u8]);
                message.extend_from_slice(&bytes);
                message.freeze()
            }
            ToPeer::Close => {
                let normal = CloseFrame { code: CloseCode::Normal, reason: "".into() };
                return sink.send(Message::Close(Some(normal))).await;
            }
            ToPeer::PingReply(_) => {
                sink.send(Message::Pong(Bytes::new())).await?;
                continue;
            }
            // Only clients close channels: kubectl complains about a server that does. The rest is SPDY's.
            ToPeer::End(_) | ToPeer::Open(..) | ToPeer::Accept(_) | ToPeer::Refuse(_) => continue,
        };
        sink.send(Message::Binary(message)).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages() {
        let data = |channel, bytes: &'static [u8]| Said::Data(channel, Bytes::from_static(bytes));
        let v4 = Messages::default();
        let (v5, base64) = (Messages { close_channels: true, ..v4 }, Messages { base64: true, ..v4 });
        let cases: [(&'static [u8], Messages, Said); 12] = [
            (b"\x00abc", v5, data(0, b"abc")),
            (b"\x04{}", v4, data(4, b"{}")),
            (b"\x00", v5, Said::Nothing),
            (b"", v5, Said::Nothing),
            (b"\xff\x00", v5, Said::Closed(0)),
            (b"\xff\x00", v4, data(255, b"\x00")),
            (b"\xff\x00\x00", v5, data(255, b"\x00\x00")),
            (b"\xff", v5, Said::Nothing),
            (b"0YWJj", base64, data(0, b"abc")),
            (b"4e30=", base64, data(4, b"{}")),
            (b"0", base64, Said::Nothing),
            (b"0a!", base64, Said::Nonsense),
        ];
        for (bytes, form, expected) in cases {
            assert_eq!(said(Bytes::from_static(bytes), form), expected, "{bytes:?}");
        }
    }
}
