//! HTTPS clients for the API server. Tokens are only sent after its certificate is verified.

use std::{net::SocketAddr, sync::Arc};

use http::{HeaderValue, Request, Uri, header::AUTHORIZATION};
use kube::{Client, client::Body};
use piecework_api::bootstrap_token::Token;
use piecework_proxy::Proxy;
use piecework_telemetry::format_error_chain;
use rustls::{
    ClientConfig, RootCertStore,
    client::ResolvesClientCert,
    pki_types::{CertificateDer, pem::PemObject},
};

use crate::{Error, transport::Transport};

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

/// Starts a TLS configuration that trusts only `ca_pem`.
pub(crate) fn create_tls_builder(
    ca_pem: &str,
) -> Result<rustls::ConfigBuilder<ClientConfig, rustls::client::WantsClientCert>, Error> {
    let invalid = |error: String| Error::Config(format!("invalid CA certificate: {error}"));
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_slice_iter(ca_pem.as_bytes()) {
        roots
            .add(certificate.map_err(|error| invalid(error.to_string()))?)
            .map_err(|error| invalid(error.to_string()))?;
    }
    let builder = ClientConfig::builder_with_provider(piecework_tls::create_provider())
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

/// Creates a client that presents the certificate in `current`, and reconnects when it changes.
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
    let transport = Arc::new(Transport::new(tls, Proxy::find_for_api_server(&server.url())));
    let authority = server.authority.clone();
    let service = tower::service_fn(move |mut request: Request<Body>| {
        let path = request.uri().path_and_query().cloned();
        let mut parts = http::uri::Parts::default();
        parts.scheme = Some(http::uri::Scheme::HTTPS);
        parts.authority = Some(authority.clone());
        parts.path_and_query = path;
        let transport = Arc::clone(&transport);
        let authorization = authorization.clone();
        async move {
            *request.uri_mut() = Uri::from_parts(parts)?;
            if let Some(authorization) = authorization {
                request.headers_mut().insert(AUTHORIZATION, authorization);
            }
            transport.send(request).await
        }
    });
    Client::new(service, "default")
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
