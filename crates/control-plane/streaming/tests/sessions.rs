//! End-to-end sessions for each protocol over in-memory sockets.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::{SinkExt, StreamExt};
use piecework_streaming::{
    CommandOutcome, MessageFormat, PortForward, Protocol, RemoteCommand, StreamOptions,
    TerminalSize,
    spdy::{Decoder, Encoder, Frame, Headers},
};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio_tungstenite::{
    WebSocketStream,
    tungstenite::{Message, protocol::Role},
};

const STREAMS: StreamOptions =
    StreamOptions { stdin: true, stdout: true, stderr: true, tty: false };
const TERMINAL: StreamOptions =
    StreamOptions { stdin: true, stdout: true, stderr: false, tty: true };

/// Echoes stdin, prints the terminal size and exits with code 3.
async fn serve(socket: DuplexStream, protocol: Protocol, streams: StreamOptions) {
    let mut client = RemoteCommand::open(socket, protocol, streams).await.unwrap();
    let stdout = client.stdout.take().unwrap();
    let mut size = TerminalSize { width: 0, height: 0 };
    if let Some(resize) = &mut client.resize {
        size = resize.next().await.unwrap();
    }
    if let Some(mut stdin) = client.stdin.take() {
        while let Some(bytes) = stdin.recv().await {
            stdout.send(bytes).await.unwrap();
        }
    }
    if let Some(stderr) = &client.stderr {
        stderr.send(Bytes::from_static(b"warning")).await.unwrap();
    }
    stdout.send(Bytes::from(format!("{}x{}", size.width, size.height))).await.unwrap();
    client.status.finish(&CommandOutcome::Exited { code: 3, command: vec!["x".into()] }).await;
}

fn parse_exit_code(status: &[u8]) -> String {
    let status: serde_json::Value = serde_json::from_slice(status).unwrap();
    status["details"]["causes"][0]["message"].as_str().unwrap().to_owned()
}

/// Reads until the server closes. Returns the data per channel and whether the close was normal.
async fn read_channels(client: &mut WebSocketStream<DuplexStream>) -> ([Vec<u8>; 5], bool) {
    let mut channels: [Vec<u8>; 5] = Default::default();
    while let Some(Ok(message)) = client.next().await {
        match message {
            Message::Binary(bytes) => {
                channels[usize::from(bytes[0])].extend_from_slice(&bytes[1..])
            }
            Message::Close(frame) => return (channels, u16::from(frame.unwrap().code) == 1000),
            _ => {}
        }
    }
    (channels, false)
}

/// Clients before v4 get a plain-text final status.
#[tokio::test]
async fn exec_over_legacy_base64_websocket() {
    let (client_socket, server_socket) = tokio::io::duplex(1 << 16);
    let mut client = WebSocketStream::from_raw_socket(client_socket, Role::Client, None).await;
    let format = MessageFormat { base64: true, plain_status: true, ..MessageFormat::default() };
    let server = tokio::spawn(serve(
        server_socket,
        Protocol::WebSocketCommand(format),
        StreamOptions { stdin: false, ..TERMINAL },
    ));
    client.send(Message::text("4eyJXaWR0aCI6ODAsIkhlaWdodCI6MjR9")).await.unwrap();
    let mut received = Vec::new();
    while let Some(Ok(message)) = client.next().await {
        if let Message::Text(text) = message {
            received.push(text.to_string());
        }
    }
    // "80x24", then a message that ends in "exit code 3".
    assert_eq!((received.len(), received[0].as_str()), (2, "1ODB4MjQ="));
    assert!(received[1].starts_with("3Y29tbWFuZCB0ZXJtaW5hdGVk"), "{received:?}");
    server.await.unwrap();
}

#[tokio::test]
async fn exec_over_websocket() {
    let (client_socket, server_socket) = tokio::io::duplex(1 << 16);
    let server = tokio::spawn(serve(
        server_socket,
        Protocol::WebSocketCommand(MessageFormat {
            close_channels: true,
            ..MessageFormat::default()
        }),
        STREAMS,
    ));
    let mut client = WebSocketStream::from_raw_socket(client_socket, Role::Client, None).await;
    for message in [&b"\x00"[..], b"\x00hello ", b"\x00world", b"\xff\x00"] {
        client.send(Message::Binary(Bytes::from_static(message))).await.unwrap();
    }
    client.send(Message::Ping(Bytes::from_static(b"p"))).await.unwrap();
    let (channels, closed) = read_channels(&mut client).await;
    assert_eq!(
        (channels[1].as_slice(), channels[2].as_slice(), closed),
        (&b"hello world0x0"[..], &b"warning"[..], true)
    );
    assert_eq!(parse_exit_code(&channels[3]), "3");
    drop(client);
    server.await.unwrap();
}

/// Python clients copy files by sending an archive as one message.
#[tokio::test]
async fn accepts_large_single_message() {
    let (client_socket, server_socket) = tokio::io::duplex(1 << 16);
    let mut command = RemoteCommand::open(
        server_socket,
        Protocol::WebSocketCommand(MessageFormat::default()),
        STREAMS,
    )
    .await
    .unwrap();
    let mut client = WebSocketStream::from_raw_socket(client_socket, Role::Client, None).await;
    let size = 20 << 20;
    let archive = Message::Binary(Bytes::from(vec![0; 1 + size]));
    let mut stdin = command.stdin.take().unwrap();
    let receive = async {
        let mut received = 0;
        while received < size {
            received += stdin.recv().await.unwrap().len();
        }
        received
    };
    let (sent, received) = tokio::join!(client.send(archive), receive);
    sent.unwrap();
    assert_eq!(received, size);
}

/// kubectl disconnects without pongs, and its pings may be queued behind unread input.
#[tokio::test(start_paused = true)]
async fn sends_pongs_while_stdin_is_blocked() {
    let (client_socket, server_socket) = tokio::io::duplex(1 << 20);
    let command = RemoteCommand::open(
        server_socket,
        Protocol::WebSocketCommand(MessageFormat::default()),
        STREAMS,
    )
    .await
    .unwrap();
    let mut client = WebSocketStream::from_raw_socket(client_socket, Role::Client, None).await;
    client.send(Message::Binary(Bytes::from(vec![0; 500_000]))).await.unwrap();
    for _ in 0..3 {
        let message = tokio::time::timeout(Duration::from_secs(30), client.next()).await.unwrap();
        assert!(matches!(message, Some(Ok(Message::Pong(_)))), "{message:?}");
    }
    drop(command);
}

#[tokio::test]
async fn tty_over_v4_websocket() {
    let (client_socket, server_socket) = tokio::io::duplex(1 << 16);
    let server = tokio::spawn(async move {
        let mut client = RemoteCommand::open(
            server_socket,
            Protocol::WebSocketCommand(MessageFormat::default()),
            TERMINAL,
        )
        .await
        .unwrap();
        assert!(client.stderr.is_none());
        let size = client.resize.as_mut().unwrap().next().await;
        let input = client.stdin.as_mut().unwrap().recv().await;
        (size, input, client)
    });
    let mut client = WebSocketStream::from_raw_socket(client_socket, Role::Client, None).await;
    client
        .send(Message::Binary(Bytes::from_static(b"\x04{\"Width\":80,\"Height\":24}")))
        .await
        .unwrap();
    client.send(Message::Binary(Bytes::from_static(b"\x00ls\n"))).await.unwrap();
    let (size, input, command) = server.await.unwrap();
    assert_eq!(
        (size, input),
        (Some(TerminalSize { width: 80, height: 24 }), Some(Bytes::from_static(b"ls\n")))
    );
    let disconnected = command.status.disconnected();
    drop(client);
    disconnected.await;
}

/// A SPDY client on one side of a pipe.
struct SpdyClient {
    socket: DuplexStream,
    encoder: Encoder,
    decoder: Decoder,
}

impl SpdyClient {
    fn new(socket: DuplexStream) -> Self {
        SpdyClient { socket, encoder: Encoder::default(), decoder: Decoder::default() }
    }

    async fn send(&mut self, frame: Frame) {
        let mut bytes = BytesMut::new();
        self.encoder.write(&frame, &mut bytes);
        self.socket.write_all(&bytes).await.unwrap();
    }

    async fn open(&mut self, stream: u32, headers: &[(&str, &str)]) {
        let headers = Headers(
            headers.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect(),
        );
        self.send(Frame::SynStream { stream, headers, last: false }).await;
    }

    async fn send_data(&mut self, stream: u32, bytes: &'static [u8], last: bool) {
        self.send(Frame::Data { stream, bytes: Bytes::from_static(bytes), last }).await;
    }

    async fn next(&mut self) -> Option<Frame> {
        loop {
            if let Some(frame) = self.decoder.next_frame().unwrap() {
                return Some(frame);
            }
            if self.socket.read_buf(self.decoder.buffer()).await.unwrap() == 0 {
                return None;
            }
        }
    }

    /// Reads until all `streams` are closed. Returns their data and the number of `SYN_REPLY`
    /// frames.
    async fn read(&mut self, streams: &[u32]) -> (Vec<Vec<u8>>, usize) {
        let mut data = vec![Vec::new(); streams.len()];
        let mut replies = 0;
        let mut open = streams.len();
        while open > 0 {
            match self.next().await.unwrap() {
                Frame::Data { stream, bytes, last } => {
                    let index = streams.iter().position(|id| *id == stream).unwrap();
                    data[index].extend_from_slice(&bytes);
                    open -= usize::from(last);
                }
                Frame::SynReply { .. } => replies += 1,
                Frame::Ping(_) => {}
                other => panic!("{other:?}"),
            }
        }
        (data, replies)
    }
}

#[tokio::test]
async fn exec_over_spdy() {
    let (client_socket, server_socket) = tokio::io::duplex(1 << 16);
    let server = tokio::spawn(serve(server_socket, Protocol::SpdyCommand, TERMINAL));
    let mut client = SpdyClient::new(client_socket);
    for (stream, name) in [(1, "error"), (3, "stdin"), (5, "stdout"), (7, "resize")] {
        client.open(stream, &[("streamType", name)]).await;
    }
    client.send(Frame::Ping(1)).await;
    client.send_data(7, b"{\"Width\":100,\"Height\":30}\n", false).await;
    client.send_data(3, b"in", true).await;
    let mut output = Vec::new();
    let mut status = Vec::new();
    let mut replies = 0;
    let mut pinged = false;
    while let Some(frame) = client.next().await {
        match frame {
            Frame::Data { stream: 5, bytes, .. } => output.extend_from_slice(&bytes),
            Frame::Data { stream: 1, bytes, .. } => status.extend_from_slice(&bytes),
            Frame::SynReply { .. } => replies += 1,
            Frame::Ping(1) => pinged = true,
            other => panic!("{other:?}"),
        }
    }
    assert_eq!(
        (output.as_slice(), parse_exit_code(&status).as_str(), replies, pinged),
        (&b"in100x30"[..], "3", 4, true)
    );
    drop(client);
    server.await.unwrap();
}

/// Echoes data on port 80 and rejects other ports.
async fn forward(socket: DuplexStream, protocol: Protocol, ports: &[u16]) {
    let mut client = PortForward::open(socket, protocol, ports).await.unwrap();
    let mut handlers = tokio::task::JoinSet::new();
    while let Some(mut connection) = client.connections.recv().await {
        handlers.spawn(async move {
            if connection.port == 80 {
                while let Some(bytes) = connection.incoming.recv().await {
                    connection.outgoing.send(bytes).await.unwrap();
                }
            } else {
                connection.error.send(Bytes::from_static(b"refused")).await.unwrap();
            }
            connection.outgoing.end().await;
            connection.error.end().await;
        });
    }
    assert_eq!(handlers.join_all().await.len(), 2);
}

async fn check_two_connections(mut client: SpdyClient) {
    for (request, error, port) in [("0", 1, "80"), ("1", 5, "81")] {
        client
            .open(error, &[("streamtype", "error"), ("port", port), ("requestid", request)])
            .await;
        client.send_data(error, b"", true).await;
        client
            .open(error + 2, &[("streamtype", "data"), ("port", port), ("requestid", request)])
            .await;
    }
    client.send_data(3, b"ping", true).await;
    let (data, replies) = client.read(&[1, 3, 5, 7]).await;
    assert_eq!(
        (data, replies),
        (vec![b"".to_vec(), b"ping".to_vec(), b"refused".to_vec(), b"".to_vec()], 4)
    );
    // Reused and even stream IDs are rejected.
    client.open(3, &[("streamtype", "data")]).await;
    assert_eq!(client.next().await, Some(Frame::RstStream { stream: 3, status: 3 }));
    client.open(2, &[("streamtype", "data")]).await;
    assert_eq!(client.next().await, Some(Frame::RstStream { stream: 2, status: 1 }));
}

#[tokio::test]
async fn port_forward_over_spdy() {
    let (client_socket, server_socket) = tokio::io::duplex(1 << 16);
    let server = tokio::spawn(forward(server_socket, Protocol::SpdyPorts, &[]));
    check_two_connections(SpdyClient::new(client_socket)).await;
    server.await.unwrap();
}

#[tokio::test]
async fn port_forward_over_tunnelled_spdy() {
    let (client_socket, server_socket) = tokio::io::duplex(1 << 16);
    let server = tokio::spawn(forward(server_socket, Protocol::TunnelledSpdyPorts, &[]));
    let (inner, outer) = tokio::io::duplex(1 << 16);
    let tunnel = tokio::spawn(async move {
        let (mut sink, mut messages) =
            WebSocketStream::from_raw_socket(client_socket, Role::Client, None).await.split();
        let (mut read, mut write) = tokio::io::split(outer);
        let outbound = async {
            let mut buffer = [0; 100];
            while let Ok(count @ 1..) = read.read(&mut buffer).await {
                sink.send(Message::Binary(Bytes::copy_from_slice(&buffer[..count]))).await.unwrap();
            }
            let _ = sink.close().await;
        };
        let inbound = async {
            while let Some(Ok(message)) = messages.next().await {
                if let Message::Binary(bytes) = message {
                    let _ = write.write_all(&bytes).await;
                }
            }
        };
        tokio::join!(outbound, inbound);
    });
    check_two_connections(SpdyClient::new(inner)).await;
    server.await.unwrap();
    tunnel.await.unwrap();
}

#[tokio::test]
async fn port_forward_over_websocket() {
    let (client_socket, server_socket) = tokio::io::duplex(1 << 16);
    let server = tokio::spawn(forward(
        server_socket,
        Protocol::WebSocketPorts(MessageFormat::default()),
        &[80, 81],
    ));
    let mut client = WebSocketStream::from_raw_socket(client_socket, Role::Client, None).await;
    client.send(Message::Binary(Bytes::from_static(b"\x00hello"))).await.unwrap();
    let mut channels: [Vec<u8>; 4] = Default::default();
    while channels[0].len() < 7 || channels[3].len() < 9 {
        if let Message::Binary(bytes) = client.next().await.unwrap().unwrap() {
            channels[usize::from(bytes[0])].extend_from_slice(&bytes[1..]);
        }
    }
    assert_eq!(channels, [&b"\x50\x00hello"[..], b"\x50\x00", b"\x51\x00", b"\x51\x00refused"]);
    drop(client);
    server.await.unwrap();
}

/// The EOF is queued behind unread input, so only a write can detect it.
#[tokio::test(start_paused = true)]
async fn detects_disconnect_while_stdin_is_blocked() {
    let streams = StreamOptions { stdin: true, stdout: false, stderr: false, tty: false };
    let input = Bytes::from(vec![0; 1 << 20]);
    for protocol in [Protocol::SpdyCommand, Protocol::WebSocketCommand(MessageFormat::default())] {
        let (mut client_socket, server_socket) = tokio::io::duplex(4 << 20);
        if matches!(protocol, Protocol::SpdyCommand) {
            let mut encoder = Encoder::default();
            let mut sent = BytesMut::new();
            for (stream, kind) in [(1, "error"), (3, "stdin")] {
                encoder.write(
                    &Frame::SynStream {
                        stream,
                        headers: Headers(vec![("streamtype".into(), kind.into())]),
                        last: false,
                    },
                    &mut sent,
                );
            }
            encoder.write(&Frame::Data { stream: 3, bytes: input.clone(), last: false }, &mut sent);
            client_socket.write_all(&sent).await.unwrap();
        } else {
            WebSocketStream::from_raw_socket(&mut client_socket, Role::Client, None)
                .await
                .send(Message::Binary(input.clone()))
                .await
                .unwrap();
        }
        let command = RemoteCommand::open(server_socket, protocol, streams).await.unwrap();
        let is_disconnected = async || {
            tokio::time::timeout(Duration::from_secs(1300), command.status.disconnected())
                .await
                .is_ok()
        };
        assert!(!is_disconnected().await);
        drop(client_socket);
        assert!(is_disconnected().await);
    }
}
