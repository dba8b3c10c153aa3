//! Opens the connections of hyper clients, directly or through a tunnel.

use std::{
    io,
    task::{Context, Poll},
    time::Duration,
};

use base64::{Engine, prelude::BASE64_STANDARD};
use futures::future::BoxFuture;
use http::{HeaderValue, Uri};
use hyper_rustls::{HttpsConnector, MaybeHttpsStream};
use hyper_util::{
    client::legacy::connect::{
        HttpConnector,
        proxy::{SocksV5, Tunnel},
    },
    rt::TokioIo,
};
use percent_encoding::percent_decode_str;
use piecework_telemetry::format_error_chain;
use tokio::net::TcpStream;
use tower::{BoxError, Service};
use url::Url;

use crate::{Proxy, SOCKS_SCHEME, get_address};

/// Covers the connection to the proxy and its answer.
const TUNNEL_TIMEOUT: Duration = Duration::from_secs(15);

type Stream = MaybeHttpsStream<TokioIo<TcpStream>>;

/// Yields a byte stream to the target, to which the caller adds TLS. Errors name the proxy.
#[derive(Clone)]
pub struct ProxyConnector {
    tcp: HttpConnector,
    proxy: Option<Proxy>,
}

impl ProxyConnector {
    /// Uses `tcp` to reach `proxy` or, without one, the target.
    pub fn new(mut tcp: HttpConnector, proxy: Option<Proxy>) -> Self {
        tcp.enforce_http(false);
        Self { tcp, proxy }
    }
}

impl Service<Uri> for ProxyConnector {
    type Response = Stream;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Stream, BoxError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        // An `HttpConnector` with the default resolver is always ready.
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, target: Uri) -> Self::Future {
        Box::pin(connect(self.tcp.clone(), self.proxy.clone(), target))
    }
}

async fn connect(
    mut tcp: HttpConnector,
    proxy: Option<Proxy>,
    target: Uri,
) -> Result<Stream, BoxError> {
    let Some(proxy) = proxy else { return Ok(MaybeHttpsStream::Http(tcp.call(target).await?)) };
    let Some(url) = &proxy.url else { return Err(format!("cannot use {proxy}").into()) };
    let advice = match target.host().filter(|_| proxy.is_from_environment) {
        Some(host) => format!("; to connect directly, add {host} to NO_PROXY"),
        None => String::new(),
    };
    let cause = match tokio::time::timeout(TUNNEL_TIMEOUT, open_tunnel(tcp, url, target)).await {
        Ok(Ok(stream)) => return Ok(stream),
        Ok(Err(error)) => format_error_chain(&*error),
        Err(_) => io::ErrorKind::TimedOut.to_string(),
    };
    Err(format!("cannot connect through {proxy}: {cause}{advice}").into())
}

async fn open_tunnel(tcp: HttpConnector, proxy: &Url, mut target: Uri) -> Result<Stream, BoxError> {
    // Tunnels default to port 443 with any scheme.
    if target.scheme_str() == Some("http") && target.port().is_none() {
        target = format!("http://{}:80", target.host().unwrap_or_default()).parse()?;
    }
    let address: Uri = format!("{}://{}", proxy.scheme(), get_address(proxy)).parse()?;
    let [user, password] = [proxy.username(), proxy.password().unwrap_or_default()]
        .map(|text| Vec::from_iter(percent_decode_str(text)));
    if proxy.scheme() == SOCKS_SCHEME {
        let mut socks = SocksV5::new(address, tcp);
        if !user.is_empty() {
            socks = socks.with_auth(String::from_utf8(user)?, String::from_utf8(password)?);
        }
        return Ok(MaybeHttpsStream::Http(socks.call(target).await?));
    }
    let mut headers = http::HeaderMap::new();
    if !user.is_empty() {
        let encoded = BASE64_STANDARD.encode([user, password].join(&b':'));
        let value = HeaderValue::from_str(&format!("Basic {encoded}"))?;
        headers.insert(http::header::PROXY_AUTHORIZATION, value);
    }
    if proxy.scheme() == "http" {
        let mut tunnel = Tunnel::new(address, tcp).with_headers(headers);
        return Ok(MaybeHttpsStream::Http(tunnel.call(target).await?));
    }
    let tls = tokio::task::spawn_blocking(piecework_tls::load_host_config).await??;
    let mut tunnel = Tunnel::new(address, HttpsConnector::from((tcp, tls))).with_headers(headers);
    Ok(tunnel.call(target).await?)
}
