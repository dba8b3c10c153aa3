//! The server side of exec and attach, over WebSocket or SPDY (spec/api.md 4.7).

use bytes::Bytes;
use serde::Deserialize;
use tokio::sync::mpsc;

use crate::{
    Protocol, Socket,
    error::OpenError,
    limits::{MAX_CONTROL_FRAME_BYTES, STREAM_CREATION_TIMEOUT},
    negotiation::MessageFormat,
    outcome::CommandOutcome,
    spdy::{self, SpdyStream},
    stream::{Connection, Incoming, Outgoing},
    websocket,
};

/// WebSocket channel numbers.
const STDIN: u8 = 0;
const STDOUT: u8 = 1;
const STDERR: u8 = 2;
const ERROR: u8 = 3;
const RESIZE: u8 = 4;

/// The streams requested by the client. A TTY has no separate stderr.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StreamOptions {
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

/// Receives the client's terminal size changes.
#[derive(Debug)]
pub struct ResizeReceiver {
    incoming: Incoming,
    pending: Vec<u8>,
}

impl ResizeReceiver {
    /// Returns the next size, or `None` at the end of the stream or on malformed input.
    pub async fn next(&mut self) -> Option<TerminalSize> {
        loop {
            match take_size(&mut self.pending) {
                Ok(Some(size)) => return Some(size),
                Ok(None) => self.pending.extend_from_slice(&self.incoming.recv().await?),
                Err(()) => return None,
            }
        }
    }
}

/// Removes the first size from a buffer of concatenated JSON objects. Returns `None` if it is
/// incomplete.
fn take_size(pending: &mut Vec<u8>) -> Result<Option<TerminalSize>, ()> {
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

/// The server's streams of a remote command.
#[derive(Debug)]
pub struct RemoteCommand {
    pub stdin: Option<Incoming>,
    pub stdout: Option<Outgoing>,
    pub stderr: Option<Outgoing>,
    pub resize: Option<ResizeReceiver>,
    pub status: StatusSender,
}

/// Owns the connection and sends the command's final status on the error stream.
#[derive(Debug)]
pub struct StatusSender {
    error: Outgoing,
    /// Send a plain message instead of a JSON `Status`.
    plain_text: bool,
    connection: Connection,
}

impl StatusSender {
    /// Resolves when the client disconnects.
    pub fn disconnected(&self) -> impl Future<Output = ()> + Send + use<> {
        self.connection.closed()
    }

    /// Sends the outcome and closes the connection. Send all output and drop every [`Incoming`]
    /// first.
    pub async fn finish(self, outcome: &CommandOutcome) {
        let payload =
            if self.plain_text { outcome.to_plain_text() } else { outcome.to_status_json() };
        if !payload.is_empty() {
            let _ = self.error.send(Bytes::from(payload)).await;
        }
        self.error.end().await;
        self.connection.close().await;
    }
}

impl RemoteCommand {
    /// Takes over an upgraded connection. With SPDY, waits for the client to open its streams.
    ///
    /// # Errors
    ///
    /// Returns [`OpenError`] if the client does not open valid streams in time, or if `protocol` is
    /// for port forwarding.
    pub async fn open(
        socket: impl Socket,
        protocol: Protocol,
        requested: StreamOptions,
    ) -> Result<Self, OpenError> {
        match protocol {
            Protocol::WebSocketCommand(format) => {
                Ok(Self::open_websocket(socket, format, requested))
            }
            Protocol::SpdyCommand => match tokio::time::timeout(
                STREAM_CREATION_TIMEOUT,
                Self::open_spdy(socket, requested),
            )
            .await
            {
                Ok(command) => command,
                Err(_) => Err(OpenError::Timeout),
            },
            other => Err(OpenError::NotACommandProtocol(other)),
        }
    }

    fn open_websocket(
        socket: impl Socket,
        format: MessageFormat,
        requested: StreamOptions,
    ) -> Self {
        let readable: Vec<u8> = [(requested.stdin, STDIN), (requested.tty, RESIZE)]
            .iter()
            .filter(|(requested, _)| *requested)
            .map(|(_, channel)| *channel)
            .collect();
        let mut channels = websocket::serve(socket, &readable, format, Some(ERROR));
        let outgoing =
            |channel: u8| Outgoing::new(u32::from(channel), channels.write_queue.clone());
        RemoteCommand {
            stdout: requested.stdout.then(|| outgoing(STDOUT)),
            stderr: (requested.stderr && !requested.tty).then(|| outgoing(STDERR)),
            status: StatusSender {
                error: outgoing(ERROR),
                plain_text: format.plain_status,
                connection: channels.connection,
            },
            stdin: channels.incoming.remove(&STDIN),
            resize: channels.incoming.remove(&RESIZE).map(ResizeReceiver::new),
        }
    }

    async fn open_spdy(socket: impl Socket, requested: StreamOptions) -> Result<Self, OpenError> {
        let (connection, mut opened) = spdy::serve(socket);
        let mut streams: [Option<SpdyStream>; 5] = Default::default();
        let expected = [
            true,
            requested.stdin,
            requested.stdout,
            requested.stderr && !requested.tty,
            requested.tty,
        ];
        let names = ["error", "stdin", "stdout", "stderr", "resize"];
        // Like the kubelet, check only the number of streams. Go clients set `tty` separately for
        // the query and the streams, often inconsistently.
        for _ in expected.into_iter().filter(|expected| *expected) {
            let Some(stream) = opened.recv().await else { return Err(OpenError::Disconnected) };
            let name = stream.headers.get("streamtype").unwrap_or_default();
            match names.iter().position(|candidate| *candidate == name) {
                Some(index) if streams[index].is_none() => streams[index] = Some(stream),
                _ => return Err(OpenError::UnexpectedStream(name.to_owned())),
            }
        }
        let [error, stdin, stdout, stderr, resize] = streams;
        let Some(error) = error else { return Err(OpenError::MissingErrorStream) };
        Ok(RemoteCommand {
            stdin: stdin.map(|stream| stream.incoming),
            stdout: stdout.map(|stream| stream.outgoing),
            stderr: stderr.map(|stream| stream.outgoing),
            resize: resize.map(|stream| ResizeReceiver::new(stream.incoming)),
            status: StatusSender { error: error.outgoing, plain_text: false, connection },
        })
    }
}

impl ResizeReceiver {
    fn new(incoming: mpsc::Receiver<Bytes>) -> Self {
        ResizeReceiver { incoming, pending: Vec::new() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_concatenated_sizes() {
        let mut pending = b"{\"Width\":80,\"Height\":24}\n{\"Width\":1".to_vec();
        assert_eq!(take_size(&mut pending), Ok(Some(TerminalSize { width: 80, height: 24 })));
        assert_eq!(take_size(&mut pending), Ok(None));
        pending.extend_from_slice(b"00,\"Height\":50}");
        assert_eq!(take_size(&mut pending), Ok(Some(TerminalSize { width: 100, height: 50 })));
        assert_eq!(take_size(&mut pending), Ok(None));
        for invalid in ["7", "{\"Width\":-1}", "garbage"] {
            assert_eq!(take_size(&mut invalid.as_bytes().to_vec()), Err(()), "{invalid}");
        }
    }
}
