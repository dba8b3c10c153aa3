//! HTTPS clients for the API server, with keepalives and timeouts that detect network failures.
//! Tokens are only sent after the server's certificate is verified.

use std::{io, net::SocketAddr, sync::Arc};

use http::{HeaderValue, Request, Response, Uri, header::AUTHORIZATION};
use http_body_util::{BodyExt, Either, Full};
use hyper_rustls::HttpsConnectorBuilder;
use hyper_util::{
    client::legacy::{Client as HttpClient, connect::HttpConnector},
    rt::{TokioExecutor, TokioTimer},
};
use kube::{Client, client::Body};
use parking_lot::Mutex;
use piecework_api::bootstrap_token::Token;
use piecework_client::throttle::is_watch;
use piecework_proxy::{Proxy, ProxyConnector};
use piecework_telemetry::format_error_chain;
use rustls::{
    ClientConfig, RootCertStore,
    client::ResolvesClientCert,
    crypto::{CryptoProvider, ring},
    pki_types::{CertificateDer, pem::PemObject},
};
use tower::BoxError;

use crate::{Error, limits};

/// An API server's address: `https://host:port`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Server {
    authority: http::uri::Authority,
}

impl Server {
    /// Parses an `https://HOST[:PORT]` URL.
    ///
    /// # Errors
    ///
    /// Returns [`Error::InvalidServerUrl`] if it has another scheme, a path, a query or user info.
    pub fn parse(url: &str) -> Result<Self, Error> {
        let invalid = || Error::InvalidServerUrl(url.to_owned());
        let uri: Uri = url.parse().map_err(|_| invalid())?;
        if uri.scheme_str() != Some("https")
            || !matches!(uri.path(), "" | "/")
            || uri.query().is_some()
        {
            return Err(invalid());
        }
        let authority = uri
            .authority()
            .filter(|authority| !authority.as_str().contains('@'))
            .ok_or_else(invalid)?;
        Ok(Server { authority: authority.clone() })
    }

    /// Returns the server's base URL.
    pub fn url(&self) -> String {
        format!("https://{}", self.authority)
    }

    fn port(&self) -> u16 {
        const HTTPS: u16 = 443;
        self.authority.port_u16().unwrap_or(HTTPS)
    }

    /// Resolves the server to a socket address.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Unreachable`] if the DNS lookup fails.
    pub async fn resolve(&self) -> Result<SocketAddr, Error> {
        let host = self.authority.host().trim_start_matches('[').trim_end_matches(']').to_owned();
        let mut addresses = tokio::net::lookup_host((host, self.port()))
            .await
            .map_err(|error| Error::Unreachable(format!("look up {}: {error}", self.authority)))?;
        addresses
            .next()
            .ok_or_else(|| Error::Unreachable(format!("{} has no address", self.authority)))
    }
}

fn create_crypto_provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

/// Starts a TLS configuration that trusts only `ca_pem`.
fn create_tls_builder(
    ca_pem: &str,
) -> Result<rustls::ConfigBuilder<ClientConfig, rustls::client::WantsClientCert>, Error> {
    let invalid = |error: String| Error::Config(format!("invalid CA certificate: {error}"));
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_slice_iter(ca_pem.as_bytes()) {
        roots
            .add(certificate.map_err(|error| invalid(error.to_string()))?)
            .map_err(|error| invalid(error.to_string()))?;
    }
    let builder = ClientConfig::builder_with_provider(create_crypto_provider())
        .with_safe_default_protocol_versions()
        .map_err(|error| invalid(error.to_string()))?;
    Ok(builder.with_root_certificates(roots))
}

/// Creates a client that authenticates with a bootstrap token.
///
/// # Errors
///
/// Returns [`Error::Config`] if the CA or token is invalid.
pub fn build_token_client(server: &Server, ca_pem: &str, token: &Token) -> Result<Client, Error> {
    let mut header = HeaderValue::from_str(&format!("Bearer {}.{}", token.id, token.secret))
        .map_err(|error| Error::Config(format!("invalid bootstrap token: {error}")))?;
    header.set_sensitive(true);
    Ok(build_client(server, create_tls_builder(ca_pem)?.with_no_client_auth(), Some(header)))
}

/// Creates a client that presents the latest certificate from `current` on each new connection.
///
/// # Errors
///
/// Returns [`Error::Config`] if the CA is invalid.
pub fn build_certificate_client(
    server: &Server,
    ca_pem: &str,
    current: Arc<dyn ResolvesClientCert>,
) -> Result<Client, Error> {
    Ok(build_client(server, create_tls_builder(ca_pem)?.with_client_cert_resolver(current), None))
}

pub(crate) fn build_client(
    server: &Server,
    tls: ClientConfig,
    authorization: Option<HeaderValue>,
) -> Client {
    let mut connector = HttpConnector::new();
    connector.set_nodelay(true);
    connector.set_connect_timeout(Some(limits::CONNECT_TIMEOUT));
    connector.set_keepalive(Some(limits::KEEPALIVE_IDLE));
    connector.set_keepalive_interval(Some(limits::KEEPALIVE_INTERVAL));
    connector.set_keepalive_retries(Some(limits::KEEPALIVE_RETRIES));
    connector.set_tcp_user_timeout(Some(limits::TCP_USER_TIMEOUT));
    let https = HttpsConnectorBuilder::new()
        .with_tls_config(tls)
        .https_only()
        .enable_http1()
        .wrap_connector(ProxyConnector::new(connector, Proxy::find_for_api_server(&server.url())));
    let mut builder = HttpClient::builder(TokioExecutor::new());
    builder.pool_timer(TokioTimer::new()).pool_idle_timeout(limits::POOL_IDLE_TIMEOUT);
    let new_pool = Arc::new(move || builder.build::<_, Body>(https.clone()));
    let pool = Arc::new(Mutex::new(new_pool()));
    let authority = server.authority.clone();
    let service = tower::service_fn(move |mut request: Request<Body>| {
        let path = request.uri().path_and_query().cloned();
        let mut parts = http::uri::Parts::default();
        parts.scheme = Some(http::uri::Scheme::HTTPS);
        parts.authority = Some(authority.clone());
        parts.path_and_query = path;
        let (pool, new_pool) = (Arc::clone(&pool), Arc::clone(&new_pool));
        let authorization = authorization.clone();
        async move {
            *request.uri_mut() = Uri::from_parts(parts)?;
            if let Some(authorization) = authorization {
                request.headers_mut().insert(AUTHORIZATION, authorization);
            }
            let http: HttpClient<_, Body> = pool.lock().clone();
            let is_streaming = is_watch(&request);
            let response = async {
                let (head, mut body) = with_timeout(http.request(request)).await??.into_parts();
                if is_streaming {
                    return Ok(Response::from_parts(head, Either::Left(body)));
                }
                let mut bytes = Vec::new();
                while let Some(frame) = with_timeout(body.frame()).await? {
                    bytes.extend_from_slice(frame?.data_ref().map_or(&[], |data| data));
                }
                Ok::<_, BoxError>(Response::from_parts(head, Either::Right(Full::from(bytes))))
            };
            response.await.inspect_err(|error| {
                // Drop the pool. A load balancer may keep connections to a dead server open, and
                // each would time out in turn.
                if error.is::<io::Error>() {
                    *pool.lock() = new_pool();
                }
            })
        }
    });
    Client::new(service, "default")
}

/// Applies the response timeout to the headers or to one body frame.
async fn with_timeout<T>(future: impl Future<Output = T>) -> io::Result<T> {
    let timed_out = |_| {
        io::Error::new(
            io::ErrorKind::TimedOut,
            format!("no response after {} s", limits::RESPONSE_TIMEOUT.as_secs()),
        )
    };
    tokio::time::timeout(limits::RESPONSE_TIMEOUT, future).await.map_err(timed_out)
}

/// Classifies a failed request as permanent or retryable.
pub(crate) fn classify_error(operation: &str, error: kube::Error) -> Error {
    match error {
        kube::Error::Api(status) if matches!(status.code, 401 | 403) => {
            let hint = if status.code == 401 {
                ": the token is unknown, not for authentication, or has expired"
            } else {
                ""
            };
            Error::Rejected(format!(
                "{operation}: the server responded with {} {}{hint}",
                status.code, status.message
            ))
        }
        kube::Error::Api(status)
            if (400..500).contains(&status.code) && !matches!(status.code, 408 | 409 | 429) =>
        {
            Error::Rejected(format!(
                "{operation}: the server responded with {} {}",
                status.code, status.message
            ))
        }
        error => {
            let cause = format_error_chain(&error);
            // The rustls error is boxed by several layers; only the hint depends on its text.
            let hint = if cause.contains("invalid peer certificate") {
                "; check that --ca-cert-hash or --ca-file names the server's CA, and that its \
                 certificate is valid for --server"
            } else {
                ""
            };
            Error::Unreachable(format!("{operation}: {cause}{hint}"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_server_urls() {
        for (url, port) in [
            ("https://10.0.0.1:6443", 6443),
            ("https://example.com/", 443),
            ("https://[fd00::1]:7", 7),
        ] {
            assert_eq!(Server::parse(url).unwrap().port(), port, "{url}");
        }
        for url in [
            "",
            "10.0.0.1:6443",
            "http://10.0.0.1:6443",
            "https://a/b",
            "https://u:p@a",
            "https://a?b",
        ] {
            assert!(Server::parse(url).is_err(), "{url}");
        }
    }
}
