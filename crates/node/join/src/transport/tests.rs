//! Tests which connection carries a request, against a server that numbers its connections.
#![allow(clippy::unwrap_used)]

use std::{future::pending, net::SocketAddr, time::Duration};

use futures::future::join_all;
use hyper_util::{rt::TokioIo, server::conn::auto};
use piecework_apiserver::pki::Pki;
use tempfile::TempDir;
use tokio::{net::TcpListener, sync::watch, task::JoinHandle, time::timeout};
use tokio_rustls::TlsAcceptor;

use super::*;
use crate::{
    connection::create_tls_builder,
    identity::{Identity, IdentityResolver},
};

const BOTH_PROTOCOLS: &[&str] = &["h2", "http/1.1"];
const TIMEOUT: Duration = Duration::from_secs(60);

struct Fixture {
    transport: Arc<Transport>,
    identity: Arc<IdentityResolver>,
    pki: Pki,
    address: SocketAddr,
    connections: Arc<Mutex<Vec<JoinHandle<()>>>>,
    /// The number of requests that the server neither reads nor answers.
    stalled: watch::Sender<usize>,
    _directory: TempDir,
}

async fn respond(
    request: Request<Incoming>,
    connection: usize,
    stalled: watch::Sender<usize>,
) -> Result<Response<Full<Bytes>>, !> {
    if request.uri().path() == "/stall" {
        stalled.send_modify(|count| *count += 1);
        pending::<()>().await;
    }
    let body = match request.uri().query() {
        Some(_) => " ".repeat(2 * limits::STREAM_WINDOW_BYTES as usize),
        None => format!("{:?} #{connection}", request.version()),
    };
    request.into_body().collect().await.unwrap();
    Ok(Response::new(Full::from(body)))
}

impl Fixture {
    async fn start(protocols: &[&str]) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let pki = Pki::open(directory.path()).unwrap();
        let mut tls = pki.build_server_config(&[]).unwrap();
        tls.alpn_protocols = protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
        let acceptor = TlsAcceptor::from(Arc::new(tls));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let identity = Arc::new(IdentityResolver::new("client"));
        let tls =
            create_tls_builder(&pki.ca_pem).unwrap().with_client_cert_resolver(identity.clone());
        let fixture = Fixture {
            transport: Arc::new(Transport::new(tls, None)),
            identity,
            pki,
            address: listener.local_addr().unwrap(),
            connections: Arc::default(),
            stalled: watch::Sender::new(0),
            _directory: directory,
        };
        let connections = fixture.connections.clone();
        let stalled = fixture.stalled.clone();
        tokio::spawn(async move {
            for number in 0..usize::MAX {
                let handshake = acceptor.accept(listener.accept().await.unwrap().0);
                let stalled = stalled.clone();
                let service = hyper::service::service_fn(move |request| {
                    respond(request, number, stalled.clone())
                });
                connections.lock().push(tokio::spawn(async move {
                    let Ok(stream) = handshake.await else { return };
                    let mut builder = auto::Builder::new(TokioExecutor::new());
                    builder.http2().max_concurrent_streams(100);
                    let _ = builder.serve_connection(TokioIo::new(stream), service).await;
                }));
            }
        });
        fixture.renew_certificate();
        fixture
    }

    fn renew_certificate(&self) {
        let (certificate, key) = self.pki.issue_client_certificate("node", &[]).unwrap();
        self.identity.set(Identity::parse(&(certificate + &key)).unwrap());
    }

    fn post(&self, path: &str, size: usize) -> JoinHandle<Result<ResponseBody, String>> {
        let request = Request::post(format!("https://{}{path}", self.address));
        let request = request.body(Body::from(vec![0_u8; size])).unwrap();
        let transport = self.transport.clone();
        tokio::spawn(async move {
            let result = transport.send(request).await;
            result.map(Response::into_body).map_err(|error| error.to_string())
        })
    }

    /// Returns the protocol and the number of the connection that a small write uses.
    async fn send_heartbeat(&self) -> Bytes {
        let body = self.post("/", 100).await.unwrap().unwrap();
        body.collect().await.unwrap().to_bytes()
    }

    async fn wait_until_stalled(&self, requests: usize) {
        let mut stalled = self.stalled.subscribe();
        timeout(TIMEOUT, stalled.wait_for(|count| *count == requests)).await.unwrap().unwrap();
    }
}

#[tokio::test]
async fn simultaneous_first_requests_share_a_connection() {
    let fixture = Fixture::start(BOTH_PROTOCOLS).await;
    assert_eq!(join_all((0..20).map(|_| fixture.send_heartbeat())).await, ["HTTP/2.0 #0"; 20]);
    assert_eq!(fixture.connections.lock().len(), 1);
}

#[tokio::test]
async fn falls_back_to_http1() {
    for protocols in [&BOTH_PROTOCOLS[1..], &[]] {
        let fixture = Fixture::start(protocols).await;
        assert_eq!(fixture.send_heartbeat().await, "HTTP/1.1 #1");
    }
}

#[tokio::test]
async fn stalled_watches_and_uploads_do_not_block_heartbeats() {
    let fixture = Fixture::start(BOTH_PROTOCOLS).await;
    let _watches = join_all((0..4).map(|_| fixture.post("/?watch=true", 0))).await;
    let _upload = fixture.post("/stall", 4 << 20);
    fixture.wait_until_stalled(1).await;
    // The other transfers fill their windows while this one is read.
    fixture.post("/?list", 0).await.unwrap().unwrap();
    assert_eq!(fixture.send_heartbeat().await, "HTTP/2.0 #0");
}

#[tokio::test]
async fn requests_do_not_wait_for_a_free_stream() {
    let fixture = Fixture::start(BOTH_PROTOCOLS).await;
    let _requests = Vec::from_iter((0..100).map(|_| fixture.post("/stall", 0)));
    fixture.wait_until_stalled(100).await;
    assert!(fixture.send_heartbeat().await.starts_with(b"HTTP/1.1"));
}

#[tokio::test]
async fn reconnects_after_a_renewal_a_timeout_and_a_disconnect() {
    let fixture = Fixture::start(BOTH_PROTOCOLS).await;
    assert_eq!(fixture.send_heartbeat().await, "HTTP/2.0 #0");
    fixture.renew_certificate();
    assert_eq!(fixture.send_heartbeat().await, "HTTP/2.0 #1");

    let request = fixture.post("/stall", 0);
    fixture.wait_until_stalled(1).await;
    tokio::time::pause();
    assert_eq!(request.await.unwrap().unwrap_err(), "no response after 15 s");
    tokio::time::resume();
    assert_eq!(fixture.send_heartbeat().await, "HTTP/2.0 #2");

    let request = fixture.post("/stall", 0);
    fixture.wait_until_stalled(2).await;
    fixture.connections.lock()[2].abort();
    request.await.unwrap().unwrap_err();
    // The first request may be the one that finds the connection closed.
    fixture.send_heartbeat().await;
    assert!(fixture.send_heartbeat().await.starts_with(b"HTTP/2.0"));
}
