//! What callers can do to the socket: too much, too slowly, with the wrong authority.

use futures::{StreamExt, stream::FuturesUnordered};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::watch,
};
use tokio_rustls::{TlsConnector, client::TlsStream};

use super::*;
use crate::{
    codec::body::MAX_BODY_BYTES,
    transport::listener::{MAX_CONNECTIONS, MAX_HEADER_BYTES, serve},
};

pub(super) struct Served {
    pub(super) server: Server,
    pub(super) address: std::net::SocketAddr,
    _stop: watch::Sender<bool>,
}

pub(super) async fn served() -> Served {
    served_to(MAX_CONNECTIONS).await
}

async fn served_to(most_connections: usize) -> Served {
    let server = server().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (stop, shutdown) = watch::channel(false);
    let (api, tls) = (server.api.clone(), server.pki.server_config(&[]).unwrap());
    tokio::spawn(serve(api.pipeline, listener, tls, shutdown, most_connections));
    Served { server, address, _stop: stop }
}

impl Served {
    pub(super) async fn connect(&self) -> TlsStream<TcpStream> {
        self.connect_as(self.server.pki.client_config("admin", &["system:masters"]).unwrap()).await.unwrap()
    }

    async fn connect_as(&self, mut tls: rustls::ClientConfig) -> std::io::Result<TlsStream<TcpStream>> {
        tls.alpn_protocols = vec![b"http/1.1".to_vec()];
        let stream = TcpStream::connect(self.address).await?;
        TlsConnector::from(Arc::new(tls)).connect("localhost".try_into().unwrap(), stream).await
    }

    /// Sends and answers with the status line; "" when the server hung up without one.
    async fn status(&self, request: &[u8]) -> String {
        status_on(&mut self.connect().await, request).await
    }

    /// The status code that a caller gets; 0 when the server hung up without one.
    pub(super) async fn code(&self, caller: rustls::ClientConfig, request: &[u8]) -> u16 {
        let Ok(mut stream) = self.connect_as(caller).await else { return 0 };
        let line = status_on(&mut stream, request).await;
        line.split(' ').nth(1).and_then(|code| code.parse().ok()).unwrap_or_default()
    }
}

async fn status_on(stream: &mut TlsStream<TcpStream>, request: &[u8]) -> String {
    // The server may answer and hang up before everything is sent.
    let _ = stream.write_all(request).await;
    let _ = stream.flush().await;
    let mut answer = Vec::new();
    let mut chunk = [0; 4096];
    while !answer.windows(2).any(|pair| pair == b"\r\n") {
        match stream.read(&mut chunk).await {
            Ok(count) if count > 0 => answer.extend_from_slice(&chunk[..count]),
            _ => break,
        }
    }
    String::from_utf8_lossy(&answer).lines().next().unwrap_or_default().to_owned()
}

#[tokio::test]
async fn too_much_is_refused() {
    let served = served().await;
    let get = |headers: &str| format!("GET /readyz HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{headers}\r\n").into_bytes();
    assert_eq!(served.status(&get("")).await, "HTTP/1.1 200 OK");
    let long = format!("X-Long: {}\r\n", "a".repeat(MAX_HEADER_BYTES));
    assert!(served.status(&get(&long)).await.starts_with("HTTP/1.1 431"));
    let many: String = (0..200).map(|number| format!("X-{number}: a\r\n")).collect();
    assert!(served.status(&get(&many)).await.starts_with("HTTP/1.1 431"));
    let head = format!("POST {CONFIGMAPS} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n", MAX_BODY_BYTES + 1);
    let body = [head.as_bytes(), &vec![b' '; MAX_BODY_BYTES + 1]].concat();
    assert_eq!(served.status(&body).await, "HTTP/1.1 413 Payload Too Large");
    // Far beyond the limit the client still gets to see why; and whoever asks first need not send it.
    let much = 20 * 1024 * 1024;
    let head = format!("POST {CONFIGMAPS} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {much}\r\n\r\n");
    assert_eq!(served.status(&[head.as_bytes(), &vec![b' '; much]].concat()).await, "HTTP/1.1 413 Payload Too Large");
    let chunk = [b"100000\r\n".as_slice(), &vec![b' '; 1024 * 1024], b"\r\n"].concat();
    let chunked = format!("POST {CONFIGMAPS} HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n");
    let chunked = [chunked.as_bytes(), &chunk.repeat(20), b"0\r\n\r\n"].concat();
    assert_eq!(served.status(&chunked).await, "HTTP/1.1 413 Payload Too Large");
    let asking = format!("POST {CONFIGMAPS} HTTP/1.1\r\nHost: localhost\r\nExpect: 100-continue\r\nContent-Length: {much}\r\n\r\n");
    assert_eq!(served.status(asking.as_bytes()).await, "HTTP/1.1 413 Payload Too Large");
    assert!(served.status(b"\x16\x03 nonsense\r\n\r\n").await.starts_with("HTTP/1.1 400"));
}

#[tokio::test]
async fn who_asks_again_at_once_is_refused_no_sooner_than_it_was_told() {
    let served = served().await;
    served.server.api.limit_store(1);
    let body = r#"{"metadata":{"name":"a"}}"#;
    let head = format!("POST {CONFIGMAPS} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n", body.len());
    let (mut client, begun) = (served.connect().await, tokio::time::Instant::now());
    client.write_all(format!("{head}\r\n{body}{head}Connection: close\r\n\r\n{body}").as_bytes()).await.unwrap();
    client.flush().await.unwrap();
    let mut answers = String::new();
    client.read_to_string(&mut answers).await.unwrap();
    assert_eq!(answers.matches("HTTP/1.1 429").count(), 2, "{answers}");
    assert!(begun.elapsed().as_secs() >= crate::error::FULL_RETRY_SECONDS.into());
}

/// A client that is refused before its body arrived hears why, may send the body all the same, and keeps its connection.
#[tokio::test]
async fn refused_before_the_body() {
    let served = served().await;
    let mut client = served.connect().await;
    let mut answer = async |request: &[u8], body: &[u8]| {
        client.write_all(request).await.unwrap();
        client.flush().await.unwrap();
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(client.read_u8().await.unwrap());
        }
        let head = String::from_utf8(head).unwrap().to_lowercase();
        let length = head.split("content-length: ").nth(1).and_then(|rest| rest.lines().next()).unwrap().parse().unwrap();
        client.read_exact(&mut vec![0; length]).await.unwrap();
        client.write_all(body).await.unwrap();
        client.flush().await.unwrap();
        head.lines().next().unwrap().to_owned()
    };
    let body = vec![b' '; 1024 * 1024];
    let post = format!("POST {CONFIGMAPS}?dryRun=x HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n", body.len());
    for _ in 0..2 {
        assert_eq!(answer(post.as_bytes(), &body).await, "http/1.1 422 unprocessable entity");
    }
    assert_eq!(answer(b"GET /readyz HTTP/1.1\r\nHost: localhost\r\n\r\n", b"").await, "http/1.1 200 ok");
}

/// Those who never finish their handshake or their request end by `HANDSHAKE_TIMEOUT` and `HEADER_READ_TIMEOUT`; until then nobody waits
/// for them.
#[tokio::test]
async fn slow_callers_are_in_nobodys_way() {
    const SLOW: usize = 20;
    let served = served().await;
    let mut open = Vec::new();
    for _ in 0..SLOW {
        let silent = TcpStream::connect(served.address).await.unwrap();
        let mut slow = served.connect().await;
        slow.write_all(b"POST /api/v1/namespaces HTTP/1.1\r\nHost: local").await.unwrap();
        slow.flush().await.unwrap();
        let mut half = served.connect().await;
        half.write_all(b"POST /api/v1/namespaces HTTP/1.1\r\nHost: localhost\r\nContent-Length: 100\r\n\r\n{").await.unwrap();
        half.flush().await.unwrap();
        open.push((silent, slow, half));
    }
    assert_eq!(served.status(b"GET /readyz HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").await, "HTTP/1.1 200 OK");
    drop(open);
}

#[tokio::test]
async fn strangers_with_all_connections_keep_nobody_out() {
    const READY: &[u8] = b"GET /readyz HTTP/1.1\r\nHost: localhost\r\n\r\n";
    let served = served_to(4).await;
    let mut known = served.connect().await;
    assert_eq!(status_on(&mut known, READY).await, "HTTP/1.1 200 OK");
    let mut strangers = Vec::new();
    for _ in 0..3 {
        strangers.push(served.connect_as(tls::anonymous(&served.server.pki)).await.unwrap());
    }
    assert_eq!(served.status(READY).await, "HTTP/1.1 200 OK");
    assert_eq!(status_on(&mut strangers[0], READY).await, "");
    for connection in [&mut strangers[1], &mut known] {
        assert_eq!(status_on(connection, READY).await, "HTTP/1.1 200 OK");
    }
}

/// What is not finished in time ends, by the server's own clock: a handshake, a head, a body.
#[tokio::test]
async fn slow_callers_end() {
    let served = served().await;
    let mut silent = TcpStream::connect(served.address).await.unwrap();
    let mut slow = served.connect().await;
    slow.write_all(b"POST /api/v1/namespaces HTTP/1.1\r\nHost: local").await.unwrap();
    slow.flush().await.unwrap();
    let mut half = served.connect().await;
    half.write_all(b"POST /api/v1/namespaces HTTP/1.1\r\nHost: localhost\r\nContent-Length: 100\r\n\r\n{").await.unwrap();
    half.flush().await.unwrap();
    // From here on time passes whenever everybody waits.
    tokio::time::pause();
    let mut answer = Vec::new();
    let _ = silent.read_to_end(&mut answer).await;
    assert!(answer.is_empty(), "no handshake, no answer");
    let _ = slow.read_to_end(&mut answer).await;
    assert!(answer.is_empty() || answer.starts_with(b"HTTP/1.1 408"), "{}", String::from_utf8_lossy(&answer));
    let mut head = [0; 12];
    half.read_exact(&mut head).await.unwrap();
    assert_eq!(String::from_utf8_lossy(&head), "HTTP/1.1 504");
}

#[tokio::test]
async fn a_node_agent_requires_a_certificate_from_its_ca_bundle() {
    let server = server().await;
    let [second, foreign] = [(); 2].map(|()| crate::pki::Pki::open(tempfile::tempdir().unwrap().path()).unwrap());
    let bundle = format!("{}{}", server.pki.ca_pem, second.ca_pem);
    let tls = Arc::new(crate::pki::Pki::agent_config_with(&bundle, server.pki.agent_config(&[]).unwrap().cert_resolver).unwrap());
    // Both sides in this process: over a pipe, not a socket.
    let handshake = |client: rustls::ClientConfig| {
        let tls = tls.clone();
        async move {
            let (near, far) = tokio::io::duplex(64 * 1024);
            let accept = tokio_rustls::TlsAcceptor::from(tls).accept(far);
            let connect = TlsConnector::from(Arc::new(client)).connect("localhost".try_into().unwrap(), near);
            let (accepted, _connected) = tokio::join!(accept, connect);
            accepted.is_ok()
        }
    };
    for (ca, accepted) in [(&server.pki, true), (&second, true), (&foreign, false)] {
        assert_eq!(handshake(super::tls::with_certificate(&server.pki, ca, "ann", &["dev"])).await, accepted);
    }
    assert!(!handshake(super::tls::anonymous(&server.pki)).await);
}

/// In one thread, so that the order is the server's alone.
#[tokio::test]
async fn a_request_does_not_wait_for_a_flood_of_those_that_never_wait() {
    const FLOOD: usize = 1000;
    let served = served().await;
    let mut clients = Vec::new();
    for user in ["flood"; FLOOD / 200].into_iter().chain(["other"]) {
        let mut tls = served.server.pki.client_config(user, &["system:masters"]).unwrap();
        tls.alpn_protocols = vec![b"h2".to_vec()];
        let stream = TcpStream::connect(served.address).await.unwrap();
        stream.set_nodelay(true).unwrap();
        let stream = TlsConnector::from(Arc::new(tls)).connect("localhost".try_into().unwrap(), stream).await.unwrap();
        let (client, connection) = hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await.unwrap();
        tokio::spawn(connection);
        clients.push(client);
    }
    let get = |path: &str| http::Request::get(format!("https://localhost{path}")).body(String::new()).unwrap();
    for client in &mut clients {
        // Now it knows how many streams it may have.
        client.send_request(get("/version")).await.unwrap();
    }
    let mut other = clients.pop().unwrap();
    let mut flood: FuturesUnordered<_> = (0..FLOOD).map(|number| clients[number / 200].send_request(get(CONFIGMAPS))).collect();
    flood.next().await.unwrap().unwrap();
    other.send_request(get("/version")).await.unwrap();
    let metrics = served.server.api.pipeline.metrics.text(None);
    let series = r#"apiserver_request_total{verb="LIST",group="",version="v1",resource="configmaps""#;
    let lists = metrics.lines().find(|line| line.starts_with(series)).unwrap();
    assert!(lists.rsplit(' ').next().unwrap().parse::<usize>().unwrap() < FLOOD, "{lists}");
}
