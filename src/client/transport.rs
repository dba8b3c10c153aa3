//! Connects to an API server, through a proxy if the kubeconfig or the environment selects one.
//!
//! kube's proxy features are off. They reject a `NO_PROXY` with a trailing comma, send no SOCKS
//! credentials, and put passwords in errors.

use std::time::Duration;

use hyper_util::{
    client::legacy::{Client, connect::HttpConnector},
    rt::TokioExecutor,
};
use kube::client::{Body, ConfigExt};
use piecework_proxy::{Proxy, ProxyConnector};
use tower::{BoxError, ServiceBuilder};

/// Detects a proxy that disappears during a watch.
const KEEPALIVE_PERIOD: Duration = Duration::from_secs(15);

/// Builds a client that does not retry.
pub fn build_client(mut config: kube::Config) -> kube::Result<kube::Client> {
    let proxy = match &config.proxy_url {
        Some(url) => Some(Proxy::new(&url.to_string(), "the kubeconfig's proxy-url")),
        None => Proxy::find_for_api_server(&config.cluster_url.to_string()),
    };
    if proxy.is_none() {
        config.default_retry = false;
        return kube::Client::try_from(config);
    }
    let mut tcp = HttpConnector::new();
    tcp.set_keepalive(Some(KEEPALIVE_PERIOD));
    tcp.set_keepalive_interval(Some(KEEPALIVE_PERIOD));
    let tunnel = ProxyConnector::new(tcp, proxy);
    let https = config.rustls_https_connector_with_connector(tunnel)?;
    let mut connector = hyper_timeout::TimeoutConnector::new(https);
    connector.set_connect_timeout(config.connect_timeout);
    connector.set_read_timeout(config.read_timeout);
    connector.set_write_timeout(config.write_timeout);
    let service = ServiceBuilder::new()
        .layer(config.base_uri_layer())
        .option_layer(config.auth_layer()?)
        .layer(config.extra_headers_layer()?)
        .map_err(BoxError::from)
        .service(Client::builder(TokioExecutor::new()).build::<_, Body>(connector));
    Ok(kube::Client::new(service, config.default_namespace))
}
