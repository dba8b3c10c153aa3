//! Connection-level tests: oversized requests, slow clients and untrusted certificates.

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

pub(super) struct TlsTestServer {
    pub(super) server: TestServer,
    pub(super) address: std::net::SocketAddr,
    _stop: watch::Sender<bool>,
}

pub(super) async fn start_tls_server() -> TlsTestServer {
    start_with_connection_limit(MAX_CONNECTIONS).await
}

async fn start_with_connection_limit(max_connections: usize) -> TlsTestServer {
    let server = server().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (stop, shutdown) = watch::channel(false);
    let api = server.api.clone();
    let tls = server.pki.build_server_config(&[]).unwrap();
    tokio::spawn(serve(api.pipeline, listener, tls, shutdown, max_connections));
    TlsTestServer { server, address, _stop: stop }
}

impl TlsTestServer {
    pub(super) async fn connect(&self) -> TlsStream<TcpStream> {
        self.connect_as(self.server.pki.build_client_config("admin", &["system:masters"]).unwrap())
            .await
            .unwrap()
    }

    async fn connect_as(
        &self,
        mut tls: rustls::ClientConfig,
    ) -> std::io::Result<TlsStream<TcpStream>> {
        tls.alpn_protocols = vec![b"http/1.1".to_vec()];
        let stream = TcpStream::connect(self.address).await?;
        TlsConnector::from(Arc::new(tls)).connect("localhost".try_into().unwrap(), stream).await
    }

    /// Sends `request` and returns the status line, or an empty string if the server closed the
    /// connection.
    async fn fetch_status_line(&self, request: &[u8]) -> String {
        read_status_line(&mut self.connect().await, request).await
    }

    /// Returns the status code that `caller` gets, or 0 if the server closed the connection.
    pub(super) async fn fetch_status_code(
        &self,
        caller: rustls::ClientConfig,
        request: &[u8],
    ) -> u16 {
        let Ok(mut stream) = self.connect_as(caller).await else { return 0 };
        let line = read_status_line(&mut stream, request).await;
        line.split(' ').nth(1).and_then(|code| code.parse().ok()).unwrap_or_default()
    }
}

async fn read_status_line(stream: &mut TlsStream<TcpStream>, request: &[u8]) -> String {
    // The server may respond and close before the whole request is sent.
    let _ = stream.write_all(request).await;
    let _ = stream.flush().await;
    let mut response = Vec::new();
    let mut chunk = [0; 4096];
    while !response.windows(2).any(|pair| pair == b"\r\n") {
        match stream.read(&mut chunk).await {
            Ok(count) if count > 0 => response.extend_from_slice(&chunk[..count]),
            _ => break,
        }
    }
    String::from_utf8_lossy(&response).lines().next().unwrap_or_default().to_owned()
}

#[tokio::test]
async fn rejects_oversized_requests() {
    let tls_server = start_tls_server().await;
    let get = |headers: &str| {
        format!("GET /readyz HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{headers}\r\n")
            .into_bytes()
    };
    assert_eq!(tls_server.fetch_status_line(&get("")).await, "HTTP/1.1 200 OK");
    let long = format!("X-Long: {}\r\n", "a".repeat(MAX_HEADER_BYTES));
    assert!(tls_server.fetch_status_line(&get(&long)).await.starts_with("HTTP/1.1 431"));
    let many: String = (0..200).map(|number| format!("X-{number}: a\r\n")).collect();
    assert!(tls_server.fetch_status_line(&get(&many)).await.starts_with("HTTP/1.1 431"));
    let head = format!(
        "POST {CONFIGMAPS} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n",
        MAX_BODY_BYTES + 1
    );
    let body = [head.as_bytes(), &vec![b' '; MAX_BODY_BYTES + 1]].concat();
    assert_eq!(tls_server.fetch_status_line(&body).await, "HTTP/1.1 413 Payload Too Large");
    // The client sees the error even far beyond the limit. With `Expect: 100-continue` it need not
    // send the body.
    let huge_size = 20 * 1024 * 1024;
    let head = format!(
        "POST {CONFIGMAPS} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {huge_size}\r\n\r\n"
    );
    assert_eq!(
        tls_server.fetch_status_line(&[head.as_bytes(), &vec![b' '; huge_size]].concat()).await,
        "HTTP/1.1 413 Payload Too Large"
    );
    let chunk = [b"100000\r\n".as_slice(), &vec![b' '; 1024 * 1024], b"\r\n"].concat();
    let chunked = format!(
        "POST {CONFIGMAPS} HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n"
    );
    let chunked = [chunked.as_bytes(), &chunk.repeat(20), b"0\r\n\r\n"].concat();
    assert_eq!(tls_server.fetch_status_line(&chunked).await, "HTTP/1.1 413 Payload Too Large");
    let expect_continue = format!(
        "POST {CONFIGMAPS} HTTP/1.1\r\nHost: localhost\r\nExpect: 100-continue\r\n\
         Content-Length: {huge_size}\r\n\r\n"
    );
    assert_eq!(
        tls_server.fetch_status_line(expect_continue.as_bytes()).await,
        "HTTP/1.1 413 Payload Too Large"
    );
    assert!(
        tls_server
            .fetch_status_line(b"\x16\x03 nonsense\r\n\r\n")
            .await
            .starts_with("HTTP/1.1 400")
    );
}

#[tokio::test]
async fn paces_rejections_of_immediate_retries() {
    let tls_server = start_tls_server().await;
    tls_server.server.api.limit_store(1);
    let body = r#"{"metadata":{"name":"a"}}"#;
    let head = format!(
        "POST {CONFIGMAPS} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n",
        body.len()
    );
    let mut client = tls_server.connect().await;
    let start = tokio::time::Instant::now();
    client
        .write_all(format!("{head}\r\n{body}{head}Connection: close\r\n\r\n{body}").as_bytes())
        .await
        .unwrap();
    client.flush().await.unwrap();
    let mut responses = String::new();
    client.read_to_string(&mut responses).await.unwrap();
    assert_eq!(responses.matches("HTTP/1.1 429").count(), 2, "{responses}");
    assert!(start.elapsed().as_secs() >= crate::error::OVERLOAD_RETRY_SECONDS.into());
}

/// A client rejected before its body arrives gets the error, can still send the body and keeps its
/// connection.
#[tokio::test]
async fn early_rejection_keeps_connection_usable() {
    let tls_server = start_tls_server().await;
    let mut client = tls_server.connect().await;
    let mut send = async |request: &[u8], body: &[u8]| {
        client.write_all(request).await.unwrap();
        client.flush().await.unwrap();
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(client.read_u8().await.unwrap());
        }
        let head = String::from_utf8(head).unwrap().to_lowercase();
        let length = head
            .split("content-length: ")
            .nth(1)
            .and_then(|rest| rest.lines().next())
            .unwrap()
            .parse()
            .unwrap();
        client.read_exact(&mut vec![0; length]).await.unwrap();
        client.write_all(body).await.unwrap();
        client.flush().await.unwrap();
        head.lines().next().unwrap().to_owned()
    };
    let body = vec![b' '; 1024 * 1024];
    let post = format!(
        "POST {CONFIGMAPS}?dryRun=x HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n",
        body.len()
    );
    for _ in 0..2 {
        assert_eq!(send(post.as_bytes(), &body).await, "http/1.1 422 unprocessable entity");
    }
    assert_eq!(
        send(b"GET /readyz HTTP/1.1\r\nHost: localhost\r\n\r\n", b"").await,
        "http/1.1 200 ok"
    );
}

/// Stalled handshakes and requests do not block others while waiting for `HANDSHAKE_TIMEOUT` or
/// `HEADER_READ_TIMEOUT`.
#[tokio::test]
async fn slow_clients_do_not_block_others() {
    const SLOW: usize = 20;
    let tls_server = start_tls_server().await;
    let mut open = Vec::new();
    for _ in 0..SLOW {
        let silent = TcpStream::connect(tls_server.address).await.unwrap();
        let mut slow = tls_server.connect().await;
        slow.write_all(b"POST /api/v1/namespaces HTTP/1.1\r\nHost: local").await.unwrap();
        slow.flush().await.unwrap();
        let mut partial_body = tls_server.connect().await;
        partial_body.write_all(
            b"POST /api/v1/namespaces HTTP/1.1\r\nHost: localhost\r\nContent-Length: 100\r\n\r\n{"
        ).await.unwrap();
        partial_body.flush().await.unwrap();
        open.push((silent, slow, partial_body));
    }
    assert_eq!(
        tls_server
            .fetch_status_line(
                b"GET /readyz HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n"
            )
            .await,
        "HTTP/1.1 200 OK"
    );
    drop(open);
}

#[tokio::test]
async fn anonymous_connections_cannot_lock_out_users() {
    const READY: &[u8] = b"GET /readyz HTTP/1.1\r\nHost: localhost\r\n\r\n";
    let tls_server = start_with_connection_limit(4).await;
    let mut authenticated = tls_server.connect().await;
    assert_eq!(read_status_line(&mut authenticated, READY).await, "HTTP/1.1 200 OK");
    let mut anonymous = Vec::new();
    for _ in 0..3 {
        anonymous.push(
            tls_server
                .connect_as(tls::anonymous_client_config(&tls_server.server.pki))
                .await
                .unwrap(),
        );
    }
    assert_eq!(tls_server.fetch_status_line(READY).await, "HTTP/1.1 200 OK");
    assert_eq!(read_status_line(&mut anonymous[0], READY).await, "");
    for connection in [&mut anonymous[1], &mut authenticated] {
        assert_eq!(read_status_line(connection, READY).await, "HTTP/1.1 200 OK");
    }
}

/// An unfinished handshake, header block or body times out.
#[tokio::test]
async fn slow_clients_time_out() {
    let tls_server = start_tls_server().await;
    let mut silent = TcpStream::connect(tls_server.address).await.unwrap();
    let mut slow = tls_server.connect().await;
    slow.write_all(b"POST /api/v1/namespaces HTTP/1.1\r\nHost: local").await.unwrap();
    slow.flush().await.unwrap();
    let mut partial_body = tls_server.connect().await;
    partial_body
        .write_all(
            b"POST /api/v1/namespaces HTTP/1.1\r\nHost: localhost\r\nContent-Length: 100\r\n\r\n{",
        )
        .await
        .unwrap();
    partial_body.flush().await.unwrap();
    // From here on, time advances whenever all tasks are blocked.
    tokio::time::pause();
    let mut response = Vec::new();
    let _ = silent.read_to_end(&mut response).await;
    assert!(response.is_empty(), "expected no response without a handshake");
    let _ = slow.read_to_end(&mut response).await;
    assert!(
        response.is_empty() || response.starts_with(b"HTTP/1.1 408"),
        "{}",
        String::from_utf8_lossy(&response)
    );
    let mut head = [0; 12];
    partial_body.read_exact(&mut head).await.unwrap();
    assert_eq!(String::from_utf8_lossy(&head), "HTTP/1.1 504");
}

#[tokio::test]
async fn a_node_agent_requires_a_certificate_from_its_ca_bundle() {
    let server = server().await;
    let [second, foreign] =
        [(); 2].map(|()| crate::pki::Pki::open(tempfile::tempdir().unwrap().path()).unwrap());
    let bundle = format!("{}{}", server.pki.ca_pem, second.ca_pem);
    let tls = Arc::new(
        crate::pki::Pki::build_joined_agent_config(
            &bundle,
            server.pki.build_agent_config(&[]).unwrap().cert_resolver,
        )
        .unwrap(),
    );
    // Run both sides in process, over a pipe.
    let handshake = |client: rustls::ClientConfig| {
        let tls = tls.clone();
        async move {
            let (near, far) = tokio::io::duplex(64 * 1024);
            let accept = tokio_rustls::TlsAcceptor::from(tls).accept(far);
            let connect =
                TlsConnector::from(Arc::new(client)).connect("localhost".try_into().unwrap(), near);
            let (accepted, _connected) = tokio::join!(accept, connect);
            accepted.is_ok()
        }
    };
    for (ca, accepted) in [(&server.pki, true), (&second, true), (&foreign, false)] {
        assert_eq!(
            handshake(super::tls::client_config_with_certificate(&server.pki, ca, "ann", &["dev"]))
                .await,
            accepted
        );
    }
    assert!(!handshake(super::tls::anonymous_client_config(&server.pki)).await);
}

/// Runs on one thread, so that only the server determines the order.
#[tokio::test]
async fn flood_of_reads_does_not_starve_other_users() {
    const FLOOD: usize = 1000;
    let tls_server = start_tls_server().await;
    let mut clients = Vec::new();
    for user in ["flood"; FLOOD / 200].into_iter().chain(["other"]) {
        let mut tls = tls_server.server.pki.build_client_config(user, &["system:masters"]).unwrap();
        tls.alpn_protocols = vec![b"h2".to_vec()];
        let stream = TcpStream::connect(tls_server.address).await.unwrap();
        stream.set_nodelay(true).unwrap();
        let stream = TlsConnector::from(Arc::new(tls))
            .connect("localhost".try_into().unwrap(), stream)
            .await
            .unwrap();
        let (client, connection) =
            hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream))
                .await
                .unwrap();
        tokio::spawn(connection);
        clients.push(client);
    }
    let get = |path: &str| {
        http::Request::get(format!("https://localhost{path}")).body(String::new()).unwrap()
    };
    for client in &mut clients {
        // After one request the client knows the server's stream limit.
        client.send_request(get("/version")).await.unwrap();
    }
    let mut other = clients.pop().unwrap();
    let mut flood: FuturesUnordered<_> =
        (0..FLOOD).map(|number| clients[number / 200].send_request(get(CONFIGMAPS))).collect();
    flood.next().await.unwrap().unwrap();
    other.send_request(get("/version")).await.unwrap();
    let metrics = tls_server.server.api.pipeline.metrics.render(None);
    let series =
        r#"apiserver_request_total{verb="LIST",group="",version="v1",resource="configmaps""#;
    let lists = metrics.lines().find(|line| line.starts_with(series)).unwrap();
    assert!(lists.rsplit(' ').next().unwrap().parse::<usize>().unwrap() < FLOOD, "{lists}");
}
