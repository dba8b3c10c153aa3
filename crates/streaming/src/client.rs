//! The side that asked: a remote command (exec, attach) or a connection to a port, over SPDY, which can say that the input has ended.
//!
//! In: an upgraded socket, the streams that are wanted. Out: their other ends. Never: more than one command or port on a connection.

use bytes::{Bytes, BytesMut};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, split};

use crate::error::ExitError;
use crate::{
    Socket, Streams, TerminalSize,
    limits::{CLOSE_GRACE, READ_BYTES, TUNNEL_BYTES},
    outcome::exit_code,
    spdy::{self, Headers, SpdyStream},
    stream::{Connection, Gone, Incoming, Outgoing},
};

/// Most bytes of a last word that are kept; the rest says nothing new.
const LAST_WORD_BYTES: usize = 64 * 1024;

/// The ends of a remote command's streams, seen from the side that asked for it.
#[derive(Debug)]
pub struct Call {
    pub stdin: Option<Outgoing>,
    pub stdout: Option<Incoming>,
    pub stderr: Option<Incoming>,
    pub sizes: Option<Sizes>,
    pub end: End,
}

/// Where the caller's terminal tells its size.
#[derive(Debug)]
pub struct Sizes(Outgoing);

impl Sizes {
    /// # Errors
    /// When the connection has ended.
    pub async fn send(&self, size: TerminalSize) -> Result<(), Gone> {
        self.0.send(Bytes::from(json!({"Width": size.width, "Height": size.height}).to_string())).await
    }
}

/// How the command ends, and the connection, which ends when this is dropped.
#[derive(Debug)]
pub struct End {
    last_word: Incoming,
    _connection: Connection,
}

impl End {
    /// Waits for the command's exit code.
    ///
    /// # Errors
    /// What the other side says when the command could not be run.
    pub async fn exit_code(&mut self) -> Result<i32, ExitError> {
        let mut word = Vec::new();
        while let Some(bytes) = self.last_word.recv().await {
            if word.len() < LAST_WORD_BYTES {
                word.extend_from_slice(&bytes);
            }
        }
        exit_code(&word)
    }
}

impl Call {
    /// Opens the streams on a connection that has agreed to `v4.channel.k8s.io` over SPDY/3.1.
    pub async fn open(socket: impl Socket, wanted: Streams) -> Self {
        let names = [
            (true, "error"),
            (wanted.stdin, "stdin"),
            (wanted.stdout, "stdout"),
            (wanted.stderr && !wanted.tty, "stderr"),
            (wanted.tty, "resize"),
        ];
        let names: Vec<&str> = names.into_iter().filter(|(wanted, _)| *wanted).map(|(_, name)| name).collect();
        let headers = names.iter().map(|name| Headers(vec![("streamtype".into(), (*name).into())])).collect();
        let (connection, streams) = spdy::call(socket, headers).await;
        let mut streams: Vec<(&str, SpdyStream)> = names.into_iter().zip(streams).collect();
        let mut take = |name: &str| {
            let index = streams.iter().position(|(known, _)| *known == name)?;
            Some(streams.swap_remove(index).1)
        };
        // Never missing: it is always asked for.
        let last_word = take("error").map_or_else(|| tokio::sync::mpsc::channel(1).1, |stream| stream.incoming);
        Call {
            stdin: take("stdin").map(|stream| stream.outgoing),
            stdout: take("stdout").map(|stream| stream.incoming),
            stderr: take("stderr").map(|stream| stream.incoming),
            sizes: take("resize").map(|stream| Sizes(stream.outgoing)),
            end: End { last_word, _connection: connection },
        }
    }
}

/// A connection to a port on one that has agreed to forward ports over SPDY/3.1, and where the other side says why there is none.
pub async fn connect_port(socket: impl Socket, port: u16) -> (DuplexStream, Incoming) {
    let headers =
        |kind: &str| Headers(vec![("streamtype".into(), kind.into()), ("port".into(), port.to_string()), ("requestid".into(), "0".into())]);
    let (connection, streams) = spdy::call(socket, vec![headers("error"), headers("data")]).await;
    let [error, data] = <[SpdyStream; 2]>::try_from(streams).expect("a stream for each header block");
    let (near, far) = tokio::io::duplex(TUNNEL_BYTES);
    tokio::spawn(async move {
        let _connection = connection;
        let (mut read, mut write) = split(far);
        let (to, mut from) = (data.outgoing, data.incoming);
        let up = async {
            let mut buffer = BytesMut::new();
            buffer.reserve(READ_BYTES);
            while read.read_buf(&mut buffer).await.is_ok_and(|count| count > 0) && to.send(buffer.split().freeze()).await.is_ok() {
                buffer.reserve(READ_BYTES);
            }
            to.end().await;
        };
        let down = async {
            while let Some(bytes) = from.recv().await {
                if write.write_all(&bytes).await.is_err() {
                    return;
                }
            }
            let _ = write.shutdown().await;
        };
        let mut down = std::pin::pin!(down);
        tokio::select! {
            biased;
            () = &mut down => {}
            // What has an end has mostly been dropped; who only says so hears the rest of the answer.
            () = up => drop(tokio::time::timeout(CLOSE_GRACE, down).await),
        }
    });
    (near, error.incoming)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::{Outcome, PortForward, Protocol, RemoteCommand};

    #[tokio::test]
    async fn a_port_and_its_server() {
        let (here, there) = tokio::io::duplex(1000);
        let server = tokio::spawn(async move {
            let mut forward = PortForward::open(there, Protocol::SpdyPorts, &[]).await.unwrap();
            let mut connection = forward.connections.recv().await.unwrap();
            assert_eq!(connection.port, 8080);
            while let Some(bytes) = connection.incoming.recv().await {
                connection.outgoing.send(bytes).await.unwrap();
            }
            connection.outgoing.send("over".into()).await.unwrap();
            connection.outgoing.end().await;
            connection.error.send("no more".into()).await.unwrap();
            connection.error.end().await;
            // Until the caller has gone.
            forward.connection.gone().await;
        });
        let (mut socket, mut error) = connect_port(here, 8080).await;
        socket.write_all(b"words ").await.unwrap();
        socket.shutdown().await.unwrap();
        let mut said = String::new();
        socket.read_to_string(&mut said).await.unwrap();
        assert_eq!(said, "words over");
        assert_eq!(error.recv().await.as_deref(), Some(&b"no more"[..]));
        server.await.unwrap();
    }

    #[tokio::test]
    async fn a_call_and_its_server() {
        for tty in [false, true] {
            let (here, there) = tokio::io::duplex(1000);
            let wanted = Streams { stdin: true, stdout: true, stderr: true, tty };
            let server = tokio::spawn(async move {
                let mut command = RemoteCommand::open(there, Protocol::SpdyCommand, wanted).await.unwrap();
                if let Some(resize) = &mut command.resize {
                    assert_eq!(resize.next().await, Some(TerminalSize { width: 100, height: 30 }));
                }
                let mut stdin = command.stdin.take().unwrap();
                let (stdout, stderr) = (command.stdout.take().unwrap(), command.stderr.take());
                assert_eq!(stderr.is_none(), tty);
                while let Some(bytes) = stdin.recv().await {
                    stdout.send(bytes).await.unwrap();
                }
                stdout.send("over".into()).await.unwrap();
                drop((stdin, command.resize));
                command.last_word.say(&Outcome::Exited { code: 7, command: vec!["x".into()] }).await;
            });
            let mut call = Call::open(here, wanted).await;
            assert_eq!((call.sizes.is_some(), call.stderr.is_none()), (tty, tty));
            if let Some(sizes) = &call.sizes {
                sizes.send(TerminalSize { width: 100, height: 30 }).await.unwrap();
            }
            let (stdin, mut stdout) = (call.stdin.take().unwrap(), call.stdout.take().unwrap());
            stdin.send("words ".into()).await.unwrap();
            stdin.end().await;
            let mut said = Vec::new();
            while let Some(bytes) = stdout.recv().await {
                said.extend_from_slice(&bytes);
            }
            assert_eq!(said, b"words over");
            assert_eq!(call.end.exit_code().await, Ok(7));
            drop(call);
            server.await.unwrap();
        }
    }
}
