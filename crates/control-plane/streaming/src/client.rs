//! The client side of exec, attach and port forwarding.
//!
//! It uses SPDY, which can signal the end of stdin. Each connection carries one command or port.

use bytes::{Bytes, BytesMut};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, split};

use crate::{
    Socket, StreamOptions, TerminalSize,
    error::ExitError,
    limits::{CLOSE_GRACE, READ_BYTES, TUNNEL_BYTES},
    outcome::parse_exit_code,
    spdy::{self, Headers, SpdyStream},
    stream::{Connection, ConnectionClosed, Incoming, Outgoing},
};

/// The size at which the final status message is truncated.
const MAX_STATUS_BYTES: usize = 64 * 1024;

/// The client's streams of a remote command.
#[derive(Debug)]
pub struct CommandClient {
    pub stdin: Option<Outgoing>,
    pub stdout: Option<Incoming>,
    pub stderr: Option<Incoming>,
    pub resize: Option<ResizeSender>,
    pub exit: ExitHandle,
}

/// Sends terminal size changes to the server.
#[derive(Debug)]
pub struct ResizeSender(Outgoing);

impl ResizeSender {
    /// Sends a new terminal size.
    pub async fn send(&self, size: TerminalSize) -> Result<(), ConnectionClosed> {
        self.0
            .send(Bytes::from(json!({"Width": size.width, "Height": size.height}).to_string()))
            .await
    }
}

/// Receives the command's exit status. Dropping it closes the connection.
#[derive(Debug)]
pub struct ExitHandle {
    status_stream: Incoming,
    _connection: Connection,
}

impl ExitHandle {
    /// Waits for the command's exit code.
    ///
    /// # Errors
    ///
    /// Returns [`ExitError`] if the server reports a failure without an exit code, or sends no
    /// valid status.
    pub async fn wait(&mut self) -> Result<i32, ExitError> {
        let mut status = Vec::new();
        while let Some(bytes) = self.status_stream.recv().await {
            if status.len() < MAX_STATUS_BYTES {
                status.extend_from_slice(&bytes);
            }
        }
        parse_exit_code(&status)
    }
}

impl CommandClient {
    /// Opens the streams on a connection that has negotiated `v4.channel.k8s.io` over SPDY/3.1.
    pub async fn open(socket: impl Socket, requested: StreamOptions) -> Self {
        let names = [
            (true, "error"),
            (requested.stdin, "stdin"),
            (requested.stdout, "stdout"),
            (requested.stderr && !requested.tty, "stderr"),
            (requested.tty, "resize"),
        ];
        let names: Vec<&str> =
            names.into_iter().filter(|(requested, _)| *requested).map(|(_, name)| name).collect();
        let headers =
            names.iter().map(|name| Headers(vec![("streamtype".into(), (*name).into())])).collect();
        let (connection, streams) = spdy::connect(socket, headers).await;
        let mut streams: Vec<(&str, SpdyStream)> = names.into_iter().zip(streams).collect();
        let mut take = |name: &str| {
            let index = streams.iter().position(|(stream_name, _)| *stream_name == name)?;
            Some(streams.swap_remove(index).1)
        };
        // The error stream is always requested.
        let status_stream =
            take("error").map_or_else(|| tokio::sync::mpsc::channel(1).1, |stream| stream.incoming);
        CommandClient {
            stdin: take("stdin").map(|stream| stream.outgoing),
            stdout: take("stdout").map(|stream| stream.incoming),
            stderr: take("stderr").map(|stream| stream.incoming),
            resize: take("resize").map(|stream| ResizeSender(stream.outgoing)),
            exit: ExitHandle { status_stream, _connection: connection },
        }
    }
}

/// Connects to `port` over a socket that has negotiated SPDY/3.1 port forwarding. Returns the data
/// stream and the stream of error messages.
pub async fn connect_port(socket: impl Socket, port: u16) -> (DuplexStream, Incoming) {
    let headers = |kind: &str| {
        Headers(vec![
            ("streamtype".into(), kind.into()),
            ("port".into(), port.to_string()),
            ("requestid".into(), "0".into()),
        ])
    };
    let (connection, streams) =
        spdy::connect(socket, vec![headers("error"), headers("data")]).await;
    let [error, data] =
        <[SpdyStream; 2]>::try_from(streams).expect("a stream for each header block");
    let (local, remote) = tokio::io::duplex(TUNNEL_BYTES);
    tokio::spawn(async move {
        let _connection = connection;
        let (mut read, mut write) = split(remote);
        let outgoing = data.outgoing;
        let mut incoming = data.incoming;
        let upload = async {
            let mut buffer = BytesMut::new();
            buffer.reserve(READ_BYTES);
            while read.read_buf(&mut buffer).await.is_ok_and(|count| count > 0)
                && outgoing.send(buffer.split().freeze()).await.is_ok()
            {
                buffer.reserve(READ_BYTES);
            }
            outgoing.end().await;
        };
        let download = async {
            while let Some(bytes) = incoming.recv().await {
                if write.write_all(&bytes).await.is_err() {
                    return;
                }
            }
            let _ = write.shutdown().await;
        };
        let mut download = std::pin::pin!(download);
        tokio::select! {
            biased;
            () = &mut download => {}
            // EOF usually means that the local end was dropped, but after a half-close it still
            // expects the rest of the response.
            () = upload => drop(tokio::time::timeout(CLOSE_GRACE, download).await),
        }
    });
    (local, error.incoming)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::{CommandOutcome, PortForward, Protocol, RemoteCommand};

    #[tokio::test]
    async fn port_forward_round_trip() {
        let (client_socket, server_socket) = tokio::io::duplex(1000);
        let server = tokio::spawn(async move {
            let mut forward =
                PortForward::open(server_socket, Protocol::SpdyPorts, &[]).await.unwrap();
            let mut connection = forward.connections.recv().await.unwrap();
            assert_eq!(connection.port, 8080);
            while let Some(bytes) = connection.incoming.recv().await {
                connection.outgoing.send(bytes).await.unwrap();
            }
            connection.outgoing.send("over".into()).await.unwrap();
            connection.outgoing.end().await;
            connection.error.send("no more".into()).await.unwrap();
            connection.error.end().await;
            // Wait for the client to disconnect.
            forward.connection.closed().await;
        });
        let (mut socket, mut error) = connect_port(client_socket, 8080).await;
        socket.write_all(b"words ").await.unwrap();
        socket.shutdown().await.unwrap();
        let mut output = String::new();
        socket.read_to_string(&mut output).await.unwrap();
        assert_eq!(output, "words over");
        assert_eq!(error.recv().await.as_deref(), Some(&b"no more"[..]));
        server.await.unwrap();
    }

    #[tokio::test]
    async fn remote_command_round_trip() {
        for tty in [false, true] {
            let (client_socket, server_socket) = tokio::io::duplex(1000);
            let requested = StreamOptions { stdin: true, stdout: true, stderr: true, tty };
            let server = tokio::spawn(async move {
                let mut command =
                    RemoteCommand::open(server_socket, Protocol::SpdyCommand, requested)
                        .await
                        .unwrap();
                if let Some(resize) = &mut command.resize {
                    assert_eq!(resize.next().await, Some(TerminalSize { width: 100, height: 30 }));
                }
                let mut stdin = command.stdin.take().unwrap();
                let stdout = command.stdout.take().unwrap();
                let stderr = command.stderr.take();
                assert_eq!(stderr.is_none(), tty);
                while let Some(bytes) = stdin.recv().await {
                    stdout.send(bytes).await.unwrap();
                }
                stdout.send("over".into()).await.unwrap();
                drop((stdin, command.resize));
                command
                    .status
                    .finish(&CommandOutcome::Exited { code: 7, command: vec!["x".into()] })
                    .await;
            });
            let mut client = CommandClient::open(client_socket, requested).await;
            assert_eq!((client.resize.is_some(), client.stderr.is_none()), (tty, tty));
            if let Some(resize) = &client.resize {
                resize.send(TerminalSize { width: 100, height: 30 }).await.unwrap();
            }
            let stdin = client.stdin.take().unwrap();
            let mut stdout = client.stdout.take().unwrap();
            stdin.send("words ".into()).await.unwrap();
            stdin.end().await;
            let mut output = Vec::new();
            while let Some(bytes) = stdout.recv().await {
                output.extend_from_slice(&bytes);
            }
            assert_eq!(output, b"words over");
            assert_eq!(client.exit.wait().await, Ok(7));
            drop(client);
            server.await.unwrap();
        }
    }
}
