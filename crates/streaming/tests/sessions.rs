//! Whole sessions over memory: a client of each protocol against the server's side.
//!
//! In: the bytes that clients send. Out: the same streams whatever the protocol. Never: a socket, a clock that runs.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::{SinkExt, StreamExt};
use piecework_streaming::{
    Messages, Outcome, PortForward, Protocol, RemoteCommand, Streams, TerminalSize,
    spdy::{Decoder, Encoder, Frame, Headers},
};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio_tungstenite::{
    WebSocketStream,
    tungstenite::{Message, protocol::Role},
};

const STREAMS: Streams = Streams { stdin: true, stdout: true, stderr: true, tty: false };
const TERMINAL: Streams = Streams { stdin: true, stdout: true, stderr: false, tty: true };

/// A server that sends its input back, says how many sizes it got, and ends with 3.
async fn serve(socket: DuplexStream, protocol: Protocol, streams: Streams) {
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
    client.last_word.say(&Outcome::Exited { code: 3, command: vec!["x".into()] }).await;
}

fn exit_code(status: &[u8]) -> String {
    let status: serde_json::Value = serde_json::from_slice(status).unwrap();
    status["details"]["causes"][0]["message"].as_str().unwrap().to_owned()
}

/// All messages until the server closes, joined by channel; whether it closed orderly.
async fn read_channels(client: &mut WebSocketStream<DuplexStream>) -> ([Vec<u8>; 5], bool) {
    let mut channels: [Vec<u8>; 5] = Default::default();
    while let Some(Ok(message)) = client.next().await {
        match message {
            Message::Binary(bytes) => channels[usize::from(bytes[0])].extend_from_slice(&bytes[1..]),
            Message::Close(frame) => return (channels, u16::from(frame.unwrap().code) == 1000),
            _ => {}
        }
    }
    (channels, false)
}

/// What clients from before v4 speak: text, and words for an end.
#[tokio::test]
async fn a_command_over_an_old_websocket_in_base64() {
    let (near, far) = tokio::io::duplex(1 << 16);
    let mut client = WebSocketStream::from_raw_socket(near, Role::Client, None).await;
    let form = Messages { base64: true, plain_end: true, ..Messages::default() };
    let server = tokio::spawn(serve(far, Protocol::WebSocketCommand(form), Streams { stdin: false, ..TERMINAL }));
    client.send(Message::text("4eyJXaWR0aCI6ODAsIkhlaWdodCI6MjR9")).await.unwrap();
    let mut said = Vec::new();
    while let Some(Ok(message)) = client.next().await {
        if let Message::Text(text) = message {
            said.push(text.to_string());
        }
    }
    // "80x24", and a sentence that ends in "exit code 3".
    assert_eq!((said.len(), said[0].as_str()), (2, "1ODB4MjQ="));
    assert!(said[1].starts_with("3Y29tbWFuZCB0ZXJtaW5hdGVk"), "{said:?}");
    server.await.unwrap();
}

#[tokio::test]
async fn a_command_over_a_websocket() {
    let (near, far) = tokio::io::duplex(1 << 16);
    let server = tokio::spawn(serve(far, Protocol::WebSocketCommand(Messages { close_channels: true, ..Messages::default() }), STREAMS));
    let mut client = WebSocketStream::from_raw_socket(near, Role::Client, None).await;
    for message in [&b"\x00"[..], b"\x00hello ", b"\x00world", b"\xff\x00"] {
        client.send(Message::Binary(Bytes::from_static(message))).await.unwrap();
    }
    client.send(Message::Ping(Bytes::from_static(b"p"))).await.unwrap();
    let (channels, closed) = read_channels(&mut client).await;
    assert_eq!((channels[1].as_slice(), channels[2].as_slice(), closed), (&b"hello world0x0"[..], &b"warning"[..], true));
    assert_eq!(exit_code(&channels[3]), "3");
    drop(client);
    server.await.unwrap();
}

/// How people copy files with the Python client.
#[tokio::test]
async fn a_whole_archive_as_one_message() {
    let (near, far) = tokio::io::duplex(1 << 16);
    let mut command = RemoteCommand::open(far, Protocol::WebSocketCommand(Messages::default()), STREAMS).await.unwrap();
    let mut client = WebSocketStream::from_raw_socket(near, Role::Client, None).await;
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

/// kubectl hangs up when its pings are not answered, which may lie behind input that a program does not take yet.
#[tokio::test(start_paused = true)]
async fn a_client_whose_input_waits_hears_pongs() {
    let (near, far) = tokio::io::duplex(1 << 20);
    let command = RemoteCommand::open(far, Protocol::WebSocketCommand(Messages::default()), STREAMS).await.unwrap();
    let mut client = WebSocketStream::from_raw_socket(near, Role::Client, None).await;
    client.send(Message::Binary(Bytes::from(vec![0; 500_000]))).await.unwrap();
    for _ in 0..3 {
        let heard = tokio::time::timeout(Duration::from_secs(30), client.next()).await.unwrap();
        assert!(matches!(heard, Some(Ok(Message::Pong(_)))), "{heard:?}");
    }
    drop(command);
}

#[tokio::test]
async fn a_terminal_over_a_websocket_of_version_4() {
    let (near, far) = tokio::io::duplex(1 << 16);
    let server = tokio::spawn(async move {
        let mut client = RemoteCommand::open(far, Protocol::WebSocketCommand(Messages::default()), TERMINAL).await.unwrap();
        assert!(client.stderr.is_none());
        let size = client.resize.as_mut().unwrap().next().await;
        let input = client.stdin.as_mut().unwrap().recv().await;
        (size, input, client)
    });
    let mut client = WebSocketStream::from_raw_socket(near, Role::Client, None).await;
    client.send(Message::Binary(Bytes::from_static(b"\x04{\"Width\":80,\"Height\":24}"))).await.unwrap();
    client.send(Message::Binary(Bytes::from_static(b"\x00ls\n"))).await.unwrap();
    let (size, input, command) = server.await.unwrap();
    assert_eq!((size, input), (Some(TerminalSize { width: 80, height: 24 }), Some(Bytes::from_static(b"ls\n"))));
    let gone = command.last_word.gone();
    drop(client);
    gone.await;
}

/// A SPDY client on one side of a pipe.
struct Client {
    socket: DuplexStream,
    encoder: Encoder,
    decoder: Decoder,
}

impl Client {
    fn new(socket: DuplexStream) -> Self {
        Client { socket, encoder: Encoder::default(), decoder: Decoder::default() }
    }

    async fn send(&mut self, frame: Frame) {
        let mut bytes = BytesMut::new();
        self.encoder.write(&frame, &mut bytes);
        self.socket.write_all(&bytes).await.unwrap();
    }

    async fn open(&mut self, stream: u32, headers: &[(&str, &str)]) {
        let headers = Headers(headers.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect());
        self.send(Frame::SynStream { stream, headers, last: false }).await;
    }

    async fn data(&mut self, stream: u32, bytes: &'static [u8], last: bool) {
        self.send(Frame::Data { stream, bytes: Bytes::from_static(bytes), last }).await;
    }

    async fn next(&mut self) -> Option<Frame> {
        loop {
            if let Some(frame) = self.decoder.frame().unwrap() {
                return Some(frame);
            }
            if self.socket.read_buf(self.decoder.buffer()).await.unwrap() == 0 {
                return None;
            }
        }
    }

    /// Everything until both streams have ended: bytes of each, and how many replies there were.
    async fn read(&mut self, streams: &[u32]) -> (Vec<Vec<u8>>, usize) {
        let mut all = vec![Vec::new(); streams.len()];
        let (mut replies, mut open) = (0, streams.len());
        while open > 0 {
            match self.next().await.unwrap() {
                Frame::Data { stream, bytes, last } => {
                    let index = streams.iter().position(|known| *known == stream).unwrap();
                    all[index].extend_from_slice(&bytes);
                    open -= usize::from(last);
                }
                Frame::SynReply { .. } => replies += 1,
                Frame::Ping(_) => {}
                other => panic!("{other:?}"),
            }
        }
        (all, replies)
    }
}

#[tokio::test]
async fn a_command_over_spdy() {
    let (near, far) = tokio::io::duplex(1 << 16);
    let server = tokio::spawn(serve(far, Protocol::SpdyCommand, TERMINAL));
    let mut client = Client::new(near);
    for (stream, name) in [(1, "error"), (3, "stdin"), (5, "stdout"), (7, "resize")] {
        client.open(stream, &[("streamType", name)]).await;
    }
    client.send(Frame::Ping(1)).await;
    client.data(7, b"{\"Width\":100,\"Height\":30}\n", false).await;
    client.data(3, b"in", true).await;
    let mut output = Vec::new();
    let (mut status, mut replies, mut pinged) = (Vec::new(), 0, false);
    while let Some(frame) = client.next().await {
        match frame {
            Frame::Data { stream: 5, bytes, .. } => output.extend_from_slice(&bytes),
            Frame::Data { stream: 1, bytes, .. } => status.extend_from_slice(&bytes),
            Frame::SynReply { .. } => replies += 1,
            Frame::Ping(1) => pinged = true,
            other => panic!("{other:?}"),
        }
    }
    assert_eq!((output.as_slice(), exit_code(&status).as_str(), replies, pinged), (&b"in100x30"[..], "3", 4, true));
    drop(client);
    server.await.unwrap();
}

/// Sends back what comes to port 80, refuses others.
async fn forward(socket: DuplexStream, protocol: Protocol, ports: &[u16]) {
    let mut client = PortForward::open(socket, protocol, ports).await.unwrap();
    let mut handled = tokio::task::JoinSet::new();
    while let Some(mut one) = client.connections.recv().await {
        handled.spawn(async move {
            if one.port == 80 {
                while let Some(bytes) = one.incoming.recv().await {
                    one.outgoing.send(bytes).await.unwrap();
                }
            } else {
                one.error.send(Bytes::from_static(b"refused")).await.unwrap();
            }
            one.outgoing.end().await;
            one.error.end().await;
        });
    }
    assert_eq!(handled.join_all().await.len(), 2);
}

async fn two_connections(mut client: Client) {
    for (request, error, port) in [("0", 1, "80"), ("1", 5, "81")] {
        client.open(error, &[("streamtype", "error"), ("port", port), ("requestid", request)]).await;
        client.data(error, b"", true).await;
        client.open(error + 2, &[("streamtype", "data"), ("port", port), ("requestid", request)]).await;
    }
    client.data(3, b"ping", true).await;
    let (all, replies) = client.read(&[1, 3, 5, 7]).await;
    assert_eq!((all, replies), (vec![b"".to_vec(), b"ping".to_vec(), b"refused".to_vec(), b"".to_vec()], 4));
    // A stream that is not a client's, or not new, is refused.
    client.open(3, &[("streamtype", "data")]).await;
    assert_eq!(client.next().await, Some(Frame::RstStream { stream: 3, status: 3 }));
    client.open(2, &[("streamtype", "data")]).await;
    assert_eq!(client.next().await, Some(Frame::RstStream { stream: 2, status: 1 }));
}

#[tokio::test]
async fn ports_over_spdy() {
    let (near, far) = tokio::io::duplex(1 << 16);
    let server = tokio::spawn(forward(far, Protocol::SpdyPorts, &[]));
    two_connections(Client::new(near)).await;
    server.await.unwrap();
}

#[tokio::test]
async fn ports_over_spdy_inside_a_websocket() {
    let (near, far) = tokio::io::duplex(1 << 16);
    let server = tokio::spawn(forward(far, Protocol::TunnelledSpdyPorts, &[]));
    let (inner, outer) = tokio::io::duplex(1 << 16);
    let tunnel = tokio::spawn(async move {
        let (mut sink, mut messages) = WebSocketStream::from_raw_socket(near, Role::Client, None).await.split();
        let (mut read, mut write) = tokio::io::split(outer);
        let out = async {
            let mut buffer = [0; 100];
            while let Ok(count @ 1..) = read.read(&mut buffer).await {
                sink.send(Message::Binary(Bytes::copy_from_slice(&buffer[..count]))).await.unwrap();
            }
            let _ = sink.close().await;
        };
        let back = async {
            while let Some(Ok(message)) = messages.next().await {
                if let Message::Binary(bytes) = message {
                    let _ = write.write_all(&bytes).await;
                }
            }
        };
        tokio::join!(out, back);
    });
    two_connections(Client::new(inner)).await;
    server.await.unwrap();
    tunnel.await.unwrap();
}

#[tokio::test]
async fn ports_over_a_websocket() {
    let (near, far) = tokio::io::duplex(1 << 16);
    let server = tokio::spawn(forward(far, Protocol::WebSocketPorts(Messages::default()), &[80, 81]));
    let mut client = WebSocketStream::from_raw_socket(near, Role::Client, None).await;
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

/// Nobody reads its input, so its leave is not read either.
#[tokio::test(start_paused = true)]
async fn a_client_that_leaves_while_its_input_waits_is_missed() {
    let streams = Streams { stdin: true, stdout: false, stderr: false, tty: false };
    let input = Bytes::from(vec![0; 1 << 20]);
    for protocol in [Protocol::SpdyCommand, Protocol::WebSocketCommand(Messages::default())] {
        let (mut near, far) = tokio::io::duplex(4 << 20);
        if matches!(protocol, Protocol::SpdyCommand) {
            let (mut encoder, mut sent) = (Encoder::default(), BytesMut::new());
            for (stream, kind) in [(1, "error"), (3, "stdin")] {
                encoder.write(
                    &Frame::SynStream { stream, headers: Headers(vec![("streamtype".into(), kind.into())]), last: false },
                    &mut sent,
                );
            }
            encoder.write(&Frame::Data { stream: 3, bytes: input.clone(), last: false }, &mut sent);
            near.write_all(&sent).await.unwrap();
        } else {
            WebSocketStream::from_raw_socket(&mut near, Role::Client, None).await.send(Message::Binary(input.clone())).await.unwrap();
        }
        let command = RemoteCommand::open(far, protocol, streams).await.unwrap();
        let is_missed = async || tokio::time::timeout(Duration::from_secs(1300), command.last_word.gone()).await.is_ok();
        assert!(!is_missed().await);
        drop(near);
        assert!(is_missed().await);
    }
}
