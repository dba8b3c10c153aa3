//! Connects to an API server, through a proxy if the kubeconfig or the environment selects one.
//!
//! kube's proxy features are off. They reject a `NO_PROXY` with a trailing comma, send no SOCKS
//! credentials, and put passwords in errors.

use std::time::Duration;

use anyhow::Context;
use hyper_rustls::{FixedServerNameResolver, HttpsConnectorBuilder};
use hyper_util::{
    client::legacy::{Client, connect::HttpConnector},
    rt::{TokioExecutor, TokioTimer},
};
use kube::client::{Body, ConfigExt};
use piecework_proxy::{Proxy, ProxyConnector};
use rustls::{ClientConfig, pki_types::ServerName};
use tower::{BoxError, ServiceBuilder};

use super::credentials::{authenticate, explain_handshake_error};

/// Detects a server or proxy that disappears during a watch.
const KEEPALIVE_PERIOD: Duration = Duration::from_secs(15);

/// Builds a client that repeats a request only with renewed credentials.
pub fn build_client(config: kube::Config) -> anyhow::Result<kube::Client> {
    authenticate(config, connect)
}

fn connect(config: &kube::Config, tls: ClientConfig) -> anyhow::Result<kube::Client> {
    let proxy = match &config.proxy_url {
        Some(url) => Some(Proxy::new(&url.to_string(), "the kubeconfig's proxy-url")),
        None => Proxy::find_for_api_server(&config.cluster_url.to_string()),
    };
    let mut tcp = HttpConnector::new();
    tcp.set_keepalive(Some(KEEPALIVE_PERIOD));
    tcp.set_keepalive_interval(Some(KEEPALIVE_PERIOD));
    let tunnel = ProxyConnector::new(tcp, proxy);
    let mut https = HttpsConnectorBuilder::new().with_tls_config(tls).https_or_http();
    if let Some(name) = config.tls_server_name.clone().filter(|name| !name.is_empty()) {
        let name = ServerName::try_from(name).context("invalid tls-server-name")?;
        https = https.with_server_name_resolver(FixedServerNameResolver::new(name));
    }
    let https = https.enable_http1().wrap_connector(tunnel);
    let mut connector = hyper_timeout::TimeoutConnector::new(https);
    connector.set_connect_timeout(config.connect_timeout);
    connector.set_read_timeout(config.read_timeout);
    connector.set_write_timeout(config.write_timeout);
    let service = ServiceBuilder::new()
        .layer(config.base_uri_layer())
        .option_layer(config.auth_layer()?)
        .layer(config.extra_headers_layer()?)
        .map_err(|error: hyper_util::client::legacy::Error| {
            explain_handshake_error(BoxError::from(error))
        })
        .service(
            Client::builder(TokioExecutor::new())
                .pool_timer(TokioTimer::new())
                .build::<_, Body>(connector),
        );
    Ok(kube::Client::new(service, config.default_namespace.clone()))
}
