//! The HTTPS client for the replication endpoints of one peer.

use std::{error::Error, net::SocketAddr, time::Duration};

use bytes::Bytes;
use http::{Response, StatusCode};
use http_body_util::Empty;
use hyper::body::Incoming;
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::{
    client::legacy::{Client, connect::HttpConnector},
    rt::TokioExecutor,
};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use rustls::pki_types::ServerName;
use tokio::time::timeout;

/// How long a peer may take for its response headers, a batch of changes, or a chunk of output.
pub const PEER_TIMEOUT: Duration = Duration::from_secs(15);
/// The name to verify. Node certificates have the same CA and can contain a server's address, but
/// not this name.
const SERVER_NAME: &str = "kubernetes.default.svc";

pub(super) type PeerResult<T> = Result<T, Box<dyn Error + Send + Sync>>;

#[derive(Clone)]
pub(super) struct PeerClient {
    pub(super) server_id: String,
    pub(super) address: SocketAddr,
    http: Client<HttpsConnector<HttpConnector>, Empty<Bytes>>,
}

impl PeerClient {
    pub(super) fn new(
        server_id: String,
        address: SocketAddr,
        mut tls: rustls::ClientConfig,
    ) -> Self {
        let mut connector = HttpConnector::new();
        connector.enforce_http(false);
        connector.set_nodelay(true);
        // The connector sets its own ALPN list and requires this one to be empty.
        tls.alpn_protocols.clear();
        let https = HttpsConnectorBuilder::new()
            .with_tls_config(tls)
            .https_only()
            .with_server_name_resolver(|_: &http::Uri| ServerName::try_from(SERVER_NAME))
            .enable_http1()
            .wrap_connector(connector);
        PeerClient { server_id, address, http: Client::builder(TokioExecutor::new()).build(https) }
    }

    /// Returns the response if it is successful.
    pub(super) async fn get(
        &self,
        endpoint: &str,
        query: &[(&str, &str)],
    ) -> PeerResult<Response<Incoming>> {
        let query: Vec<_> = [("server", self.server_id.as_str())]
            .iter()
            .chain(query)
            .map(|(key, value)| format!("{key}={}", utf8_percent_encode(value, NON_ALPHANUMERIC)))
            .collect();
        let uri = format!("https://{}/replication/{endpoint}?{}", self.address, query.join("&"))
            .parse()?;
        let response = timeout(PEER_TIMEOUT, self.http.get(uri)).await??;
        match response.status() {
            status if status.is_success() => Ok(response),
            StatusCode::MISDIRECTED_REQUEST => Err("a different server has that address".into()),
            status => Err(format!("it responded with {status}").into()),
        }
    }
}
