//! Tests of the TLS listener: certificates, connections and shutdown.

use std::time::Duration;

use hyper_rustls::HttpsConnectorBuilder;
use hyper_util::{client::legacy::Client, rt::TokioExecutor};
use tokio::{
    io::AsyncWriteExt,
    net::{TcpListener, TcpStream},
    sync::watch,
};

use super::*;

type HttpsClient =
    Client<hyper_rustls::HttpsConnector<hyper_util::client::legacy::connect::HttpConnector>, Body>;

fn client(mut tls: rustls::ClientConfig) -> HttpsClient {
    tls.alpn_protocols.clear();
    Client::builder(TokioExecutor::new()).build(
        HttpsConnectorBuilder::new().with_tls_config(tls).https_only().enable_http1().build(),
    )
}

/// Builds a client that trusts `pki` and presents no certificate.
pub(super) fn anonymous_client_config(pki: &Pki) -> rustls::ClientConfig {
    use rustls::pki_types::{CertificateDer, pem::PemObject};
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(pki.ca_pem.as_bytes()).unwrap()).unwrap();
    rustls::ClientConfig::builder_with_provider(piecework_tls::create_provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth()
}

/// Builds a client that trusts `pki` and presents a certificate issued by `issuer`.
pub(super) fn client_config_with_certificate(
    pki: &Pki,
    issuer: &Pki,
    user: &str,
    groups: &[&str],
) -> rustls::ClientConfig {
    use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};
    let (certificate, key) = issuer.issue_client_certificate(user, groups).unwrap();
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(pki.ca_pem.as_bytes()).unwrap()).unwrap();
    rustls::ClientConfig::builder_with_provider(piecework_tls::create_provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_client_auth_cert(
            vec![CertificateDer::from_pem_slice(certificate.as_bytes()).unwrap()],
            PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap(),
        )
        .unwrap()
}

#[tokio::test]
async fn authenticates_certificates_and_ends_watches_on_shutdown() {
    let server = server().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (stop, shutdown) = watch::channel(false);
    let tls = server.pki.build_server_config(&[]).unwrap();
    let api = server.api.clone();
    let serving = tokio::spawn(async move { api.serve(listener, tls, shutdown).await });
    let get = |client: HttpsClient, path: &str| {
        let request = request("GET", &format!("https://{address}{path}"), &[], Body::empty());
        async move { client.request(request).await }
    };
    // A silent connection and a plaintext one must not block others.
    let silent = TcpStream::connect(address).await.unwrap();
    TcpStream::connect(address).await.unwrap().write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();

    let admin = client(server.pki.build_client_config("admin", &["system:masters"]).unwrap());
    assert_eq!(get(admin.clone(), JOBS).await.unwrap().status(), 200);
    let unprivileged = client(server.pki.build_client_config("eve", &["x", "y"]).unwrap());
    assert_eq!(get(unprivileged, JOBS).await.unwrap().status(), 403);
    let unauthenticated = client(anonymous_client_config(&server.pki));
    assert_eq!(get(unauthenticated.clone(), JOBS).await.unwrap().status(), 403);
    assert_eq!(get(unauthenticated.clone(), "/version").await.unwrap().status(), 200);
    assert_eq!(get(unauthenticated, "/readyz").await.unwrap().status(), 200);

    // The handshake fails if the client trusts another CA or presents a certificate from one.
    let other_dir = tempfile::tempdir().unwrap();
    let other = Pki::open(other_dir.path()).unwrap();
    assert!(
        get(client(other.build_client_config("admin", &["system:masters"]).unwrap()), JOBS)
            .await
            .is_err()
    );
    let forged = client_config_with_certificate(&server.pki, &other, "admin", &["system:masters"]);
    assert!(get(client(forged), JOBS).await.is_err());

    let watching = get(admin, &format!("{JOBS}?watch=1")).await.unwrap();
    assert_eq!(watching.status(), 200);
    stop.send(true).unwrap();
    let body = tokio::time::timeout(Duration::from_secs(5), watching.into_body().collect())
        .await
        .unwrap()
        .unwrap();
    assert!(body.to_bytes().is_empty(), "the stream ends cleanly");
    tokio::time::timeout(Duration::from_secs(5), serving).await.unwrap().unwrap().unwrap();
    drop(silent);
    assert!(TcpStream::connect(address).await.is_err());
}

#[tokio::test]
async fn certificate_expires_on_open_connection() {
    let server = server().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let jobs = format!("https://{}{JOBS}", listener.local_addr().unwrap());
    let (_stop, shutdown) = watch::channel(false);
    let api = server.api.clone();
    let tls = server.pki.build_server_config(&[]).unwrap();
    tokio::spawn(async move { api.serve(listener, tls, shutdown).await });
    let admin = client(server.pki.build_client_config("admin", &["system:masters"]).unwrap());
    for (now, code) in [("2026-01-01T00:00:00Z", 200), ("2200-01-01T00:00:00Z", 401)] {
        *server.now.lock() = now.parse().unwrap();
        let response = admin.request(request("GET", &jobs, &[], Body::empty())).await.unwrap();
        assert_eq!(response.status(), code);
        response.into_body().collect().await.unwrap();
    }
}

/// A client without `TCP_NODELAY` delays its first request until the last handshake message is
/// acknowledged.
#[tokio::test]
async fn acknowledges_final_handshake_message_immediately() {
    let server = server().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (_stop, shutdown) = watch::channel(false);
    let api = server.api.clone();
    let tls = server.pki.build_server_config(&[]).unwrap();
    tokio::spawn(async move { api.serve(listener, tls, shutdown).await });
    let connector =
        tokio_rustls::TlsConnector::from(Arc::new(anonymous_client_config(&server.pki)));
    let connect = async || {
        connector
            .connect(address.ip().into(), TcpStream::connect(address).await.unwrap())
            .await
            .unwrap()
    };
    let first = connect().await;
    // The server is single-threaded, so once it has served the next client it is done with the
    // first.
    connect().await;

    let endpoints = format!(
        ":{:04X} 0100007F:{:04X} ",
        first.get_ref().0.local_addr().unwrap().port(),
        address.port()
    );
    let sockets = std::fs::read_to_string("/proc/net/tcp").unwrap();
    // The columns of /proc/net/tcp are the state, then the unacknowledged bytes.
    assert_eq!(sockets.split_once(&endpoints).unwrap().1.split(':').next(), Some("01 00000000"));
}
