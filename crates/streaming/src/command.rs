//! A remote command as its server sees it: exec and attach, over either protocol (spec/api.md 4.7).
//!
//! In: an upgraded socket, the protocol, the streams that the request asked for. Out: their ends. Never: more streams than were asked for.

use bytes::Bytes;
use serde::Deserialize;
use tokio::sync::mpsc;

use crate::error::OpenError;
use crate::{
    Protocol, Socket,
    limits::{MAX_CONTROL_FRAME_BYTES, STREAM_CREATION_TIMEOUT},
    negotiation::Messages,
    outcome::Outcome,
    spdy::{self, SpdyStream},
    stream::{Connection, Incoming, Outgoing},
    websocket,
};

/// Channels of a WebSocket.
const STDIN: u8 = 0;
const STDOUT: u8 = 1;
const STDERR: u8 = 2;
const ERROR: u8 = 3;
const RESIZE: u8 = 4;

/// The streams that a request asked for. With a terminal there is no stderr.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Streams {
    pub stdin: bool,
    pub stdout: bool,
    pub stderr: bool,
    pub tty: bool,
}

/// Columns and rows of the client's terminal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct TerminalSize {
    #[serde(default)]
    pub width: u16,
    #[serde(default)]
    pub height: u16,
}

/// Terminal sizes as they come.
#[derive(Debug)]
pub struct Resizes {
    incoming: Incoming,
    pending: Vec<u8>,
}

impl Resizes {
    /// `None` after the end, or after something that is no size.
    pub async fn next(&mut self) -> Option<TerminalSize> {
        loop {
            match first_size(&mut self.pending) {
                Ok(Some(size)) => return Some(size),
                Ok(None) => self.pending.extend_from_slice(&self.incoming.recv().await?),
                Err(()) => return None,
            }
        }
    }
}

/// Takes the first size out of a row of JSON objects; `None` while it is not whole.
fn first_size(pending: &mut Vec<u8>) -> Result<Option<TerminalSize>, ()> {
    let mut sizes = serde_json::Deserializer::from_slice(pending).into_iter::<TerminalSize>();
    match sizes.next() {
        Some(Ok(size)) => {
            let read = sizes.byte_offset();
            pending.drain(..read);
            Ok(Some(size))
        }
        None => Ok(None),
        Some(Err(error)) if error.is_eof() && pending.len() <= MAX_CONTROL_FRAME_BYTES => Ok(None),
        Some(Err(_)) => Err(()),
    }
}

/// The ends of a remote command's streams.
#[derive(Debug)]
pub struct RemoteCommand {
    pub stdin: Option<Incoming>,
    pub stdout: Option<Outgoing>,
    pub stderr: Option<Outgoing>,
    pub resize: Option<Resizes>,
    pub last_word: LastWord,
}

/// The error stream, on which nothing is said before the end, and the connection itself.
#[derive(Debug)]
pub struct LastWord {
    error: Outgoing,
    /// In words only.
    plain: bool,
    connection: Connection,
}

impl LastWord {
    /// Resolves when the client has left.
    pub fn gone(&self) -> impl Future<Output = ()> + Send + use<> {
        self.connection.gone()
    }

    /// Says how the command ended, after all output was sent and all `Incoming` were dropped, and closes the connection.
    pub async fn say(self, outcome: &Outcome) {
        let word = if self.plain { outcome.text() } else { outcome.status() };
        if !word.is_empty() {
            let _ = self.error.send(Bytes::from(word)).await;
        }
        self.error.end().await;
        self.connection.close().await;
    }
}

impl RemoteCommand {
    /// Takes over an upgraded connection. With SPDY the client has to open its streams first.
    ///
    /// # Errors
    /// Fails if it does not, or the protocol is one for ports.
    pub async fn open(socket: impl Socket, protocol: Protocol, wanted: Streams) -> Result<Self, OpenError> {
        match protocol {
            Protocol::WebSocketCommand(form) => Ok(Self::over_websocket(socket, form, wanted)),
            Protocol::SpdyCommand => match tokio::time::timeout(STREAM_CREATION_TIMEOUT, Self::over_spdy(socket, wanted)).await {
                Ok(command) => command,
                Err(_) => Err(OpenError::Timeout),
            },
            other => Err(OpenError::NotACommandProtocol(other)),
        }
    }

    fn over_websocket(socket: impl Socket, form: Messages, wanted: Streams) -> Self {
        let readable: Vec<u8> =
            [(wanted.stdin, STDIN), (wanted.tty, RESIZE)].iter().filter(|(wanted, _)| *wanted).map(|(_, it)| *it).collect();
        let mut channels = websocket::serve(socket, &readable, form, Some(ERROR));
        let outgoing = |channel: u8| Outgoing::new(u32::from(channel), channels.wire.clone());
        RemoteCommand {
            stdout: wanted.stdout.then(|| outgoing(STDOUT)),
            stderr: (wanted.stderr && !wanted.tty).then(|| outgoing(STDERR)),
            last_word: LastWord { error: outgoing(ERROR), plain: form.plain_end, connection: channels.connection },
            stdin: channels.incoming.remove(&STDIN),
            resize: channels.incoming.remove(&RESIZE).map(Resizes::of),
        }
    }

    async fn over_spdy(socket: impl Socket, wanted: Streams) -> Result<Self, OpenError> {
        let (connection, mut opened) = spdy::serve(socket);
        let mut found: [Option<SpdyStream>; 5] = Default::default();
        let expected = [true, wanted.stdin, wanted.stdout, wanted.stderr && !wanted.tty, wanted.tty];
        let names = ["error", "stdin", "stdout", "stderr", "resize"];
        // They are only counted, as by the kubelet: programs in Go say `tty` for the query and for the streams, and often differently.
        for _ in expected.into_iter().filter(|expected| *expected) {
            let Some(stream) = opened.recv().await else { return Err(OpenError::Disconnected) };
            let name = stream.headers.get("streamtype").unwrap_or_default();
            match names.iter().position(|known| *known == name) {
                Some(index) if found[index].is_none() => found[index] = Some(stream),
                _ => return Err(OpenError::UnexpectedStream(name.to_owned())),
            }
        }
        let [error, stdin, stdout, stderr, resize] = found;
        let Some(error) = error else { return Err(OpenError::MissingErrorStream) };
        Ok(RemoteCommand {
            stdin: stdin.map(|stream| stream.incoming),
            stdout: stdout.map(|stream| stream.outgoing),
            stderr: stderr.map(|stream| stream.outgoing),
            resize: resize.map(|stream| Resizes::of(stream.incoming)),
            last_word: LastWord { error: error.outgoing, plain: false, connection },
        })
    }
}

impl Resizes {
    fn of(incoming: mpsc::Receiver<Bytes>) -> Self {
        Resizes { incoming, pending: Vec::new() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_in_a_row() {
        let mut pending = b"{\"Width\":80,\"Height\":24}\n{\"Width\":1".to_vec();
        assert_eq!(first_size(&mut pending), Ok(Some(TerminalSize { width: 80, height: 24 })));
        assert_eq!(first_size(&mut pending), Ok(None));
        pending.extend_from_slice(b"00,\"Height\":50}");
        assert_eq!(first_size(&mut pending), Ok(Some(TerminalSize { width: 100, height: 50 })));
        assert_eq!(first_size(&mut pending), Ok(None));
        for wrong in ["7", "{\"Width\":-1}", "garbage"] {
            assert_eq!(first_size(&mut wrong.as_bytes().to_vec()), Err(()), "{wrong}");
        }
    }
}
