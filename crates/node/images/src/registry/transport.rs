//! The HTTP clients of one registry endpoint, and the detection of its scheme.

use std::sync::OnceLock;

use piecework_proxy::Proxy;
use piecework_telemetry::format_error_chain;
use reqwest::{Client, Request, Response, StatusCode, Url, redirect::Policy};

use super::{config::Endpoint, error::is_plain_http, tls::TlsSettings};
use crate::{
    Error,
    limits::{CONNECT_TIMEOUT, READ_TIMEOUT},
    oci::reference::is_loopback,
};

/// Sends single requests; redirects and authentication are the caller's job.
pub struct Transport {
    client: Client,
    /// For an endpoint on loopback, whose certificate may go unverified.
    loopback_client: Option<Client>,
    root: Url,
    fallback_root: Option<Url>,
    /// The root that has responded. It does not change afterwards.
    detected_root: OnceLock<Url>,
}

impl Transport {
    /// Creates the HTTP clients for `endpoint`.
    pub fn new(endpoint: &Endpoint) -> Result<Self, Error> {
        let build = |tls: &TlsSettings| -> Result<Client, Error> {
            piecework_proxy::create_client_builder()
                .tls_backend_preconfigured(tls.load()?)
                .connect_timeout(endpoint.settings.dial_timeout.unwrap_or(CONNECT_TIMEOUT))
                .read_timeout(READ_TIMEOUT)
                .redirect(Policy::none())
                .user_agent(concat!("piecework/", env!("CARGO_PKG_VERSION")))
                .build()
                .map_err(|error| {
                    Error::Invalid(format!(
                        "cannot create an HTTP client: {}",
                        format_error_chain(&error)
                    ))
                })
        };
        let tls = &endpoint.settings.tls;
        // Where plain HTTP is the first choice, verification would protect nothing.
        let loopback_tls = TlsSettings {
            skip_verify: tls.skip_verify || endpoint.root.scheme() == "http",
            ..tls.clone()
        };
        Ok(Self {
            client: build(tls)?,
            loopback_client: is_loopback(&endpoint.host)
                .then(|| build(&loopback_tls))
                .transpose()?,
            root: endpoint.root.clone(),
            fallback_root: endpoint.fallback_root.clone(),
            detected_root: OnceLock::new(),
        })
    }

    /// Returns the client that reaches `url`.
    pub fn select_client(&self, url: &Url) -> &Client {
        self.loopback_client
            .as_ref()
            .filter(|_| url.host_str().is_some_and(is_loopback))
            .unwrap_or(&self.client)
    }

    /// Returns the proxy on the way to the API root.
    pub fn find_proxy(&self) -> Option<Proxy> {
        Proxy::find(self.detected_root.get().unwrap_or(&self.root))
    }

    /// Returns the API root. A host that may use either scheme is probed, without credentials.
    ///
    /// # Errors
    ///
    /// Fails if the host is unreachable with both schemes.
    pub async fn detect_root(&self) -> reqwest::Result<&Url> {
        let Some(fallback) = &self.fallback_root else { return Ok(&self.root) };
        if let Some(root) = self.detected_root.get() {
            return Ok(root);
        }
        let is_http = self.root.scheme() == "http";
        let root = match self.probe(&self.root).await {
            // TLS servers respond to plain HTTP with 400.
            Ok(response) if is_http && response.status() == StatusCode::BAD_REQUEST => {
                match self.probe(fallback).await {
                    Err(error) if is_plain_http(&error) => &self.root,
                    _ => fallback,
                }
            }
            Ok(_) => &self.root,
            Err(error) if error.is_timeout() && is_http => return Err(error),
            Err(error) if is_plain_http(&error) => fallback,
            Err(error) => match self.probe(fallback).await {
                Ok(response) if response.status() != StatusCode::BAD_REQUEST => fallback,
                _ => return Err(error),
            },
        };
        Ok(self.detected_root.get_or_init(|| root.clone()))
    }

    async fn probe(&self, root: &Url) -> reqwest::Result<Response> {
        self.select_client(root).execute(Request::new(reqwest::Method::GET, root.clone())).await
    }
}
