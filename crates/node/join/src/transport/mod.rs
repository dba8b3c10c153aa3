//! Sends an agent's requests over one HTTP/2 connection (ADR 0022).
//!
//! A request never waits for another one's stream or flow-control window. Those that could exhaust
//! either use HTTP/1 connections, as do all requests to a server without HTTP/2.

#[cfg(test)]
mod tests;

use std::sync::Arc;

use http::{Request, Response, Uri};
use http_body_util::{BodyExt, Either, Full};
use hyper::{
    body::{Body as _, Bytes, Incoming},
    client::conn::http2::{self, SendRequest},
};
use hyper_rustls::HttpsConnector;
use hyper_util::{
    client::legacy::{
        Client,
        connect::{Connection, HttpConnector},
    },
    rt::{TokioExecutor, TokioTimer},
};
use kube::client::Body;
use parking_lot::Mutex;
use piecework_client::throttle::is_watch;
use piecework_proxy::{Proxy, ProxyConnector};
use rustls::{ClientConfig, sign::CertifiedKey};
use tokio::sync::{OnceCell, Semaphore};
use tower::{BoxError, Service};

use crate::limits;

/// The stream of a watch, or any other response in full.
type ResponseBody = Either<Incoming, Full<Bytes>>;

#[derive(Debug, thiserror::Error)]
#[error("no response after {} s", limits::RESPONSE_TIMEOUT.as_secs())]
struct ResponseTimeout;

/// The connections to one server.
pub(crate) struct Transport {
    tcp: ProxyConnector,
    tls: ClientConfig,
    pool: Mutex<Option<Arc<Pool>>>,
}

/// Connections that are replaced together. They close when their last request has ended.
struct Pool {
    certificate: Option<Arc<CertifiedKey>>,
    /// Holds `None` if the server has declined HTTP/2. hyper's own pool would open a connection for
    /// each request that starts before the protocol is known.
    http2: OnceCell<Option<SendRequest<Body>>>,
    streams: Semaphore,
    http1: Client<HttpsConnector<ProxyConnector>, Body>,
}

impl Transport {
    /// Creates a transport that connects on its first request.
    pub(crate) fn new(tls: ClientConfig, proxy: Option<Proxy>) -> Self {
        let mut tcp = HttpConnector::new();
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(limits::CONNECT_TIMEOUT));
        tcp.set_keepalive(Some(limits::KEEPALIVE_IDLE));
        tcp.set_keepalive_interval(Some(limits::KEEPALIVE_INTERVAL));
        tcp.set_keepalive_retries(Some(limits::KEEPALIVE_RETRIES));
        tcp.set_tcp_user_timeout(Some(limits::TCP_USER_TIMEOUT));
        Transport { tcp: ProxyConnector::new(tcp, proxy), tls, pool: Mutex::default() }
    }

    /// Sends a request with an absolute `https` URI. If its body is a stream, the caller must limit
    /// the time that the upload takes.
    pub(crate) async fn send(
        &self,
        request: Request<Body>,
    ) -> Result<Response<ResponseBody>, BoxError> {
        let pool = self.select_pool();
        let result = self.exchange(&pool, request).await;
        // A load balancer may keep connections to a dead server open.
        if result.as_ref().is_err_and(|error| error.is::<ResponseTimeout>()) {
            self.pool.lock().take_if(|current| Arc::ptr_eq(current, &pool));
        }
        result
    }

    /// Returns the current pool, or a new one if its HTTP/2 connection has closed or its
    /// certificate was renewed. Servers check the certificate's expiry on every request.
    fn select_pool(&self) -> Arc<Pool> {
        let mut current = self.pool.lock();
        let certificate = self.tls.client_auth_cert_resolver.resolve(&[], &[]);
        if let Some(pool) = &*current
            && pool.certificate.as_ref().map(Arc::as_ptr) == certificate.as_ref().map(Arc::as_ptr)
            && !matches!(pool.http2.get(), Some(Some(sender)) if sender.is_closed())
        {
            return Arc::clone(pool);
        }
        let pool = Pool {
            certificate,
            http2: OnceCell::new(),
            streams: Semaphore::new(limits::MAX_MULTIPLEXED_REQUESTS),
            http1: Client::builder(TokioExecutor::new())
                .pool_timer(TokioTimer::new())
                .pool_idle_timeout(limits::POOL_IDLE_TIMEOUT)
                .build(self.build_connector(&[])),
        };
        Arc::clone(current.insert(Arc::new(pool)))
    }

    fn build_connector(&self, protocols: &[&str]) -> HttpsConnector<ProxyConnector> {
        let mut tls = self.tls.clone();
        tls.alpn_protocols = protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
        HttpsConnector::from((self.tcp.clone(), tls))
    }

    async fn exchange(
        &self,
        pool: &Pool,
        request: Request<Body>,
    ) -> Result<Response<ResponseBody>, BoxError> {
        let is_streaming = is_watch(&request);
        let size = request.body().size_hint().exact();
        let stream = size
            .filter(|size| *size <= limits::MAX_MULTIPLEXED_BODY_BYTES)
            .and_then(|_| pool.streams.try_acquire().ok());
        let response = if stream.is_some() {
            with_timeout(self.send_multiplexed(pool, request)).await??
        } else if size.is_some() {
            with_timeout(pool.http1.request(request)).await??
        } else {
            pool.http1.request(request).await?
        };
        let (head, mut body) = response.into_parts();
        if is_streaming {
            return Ok(Response::from_parts(head, Either::Left(body)));
        }
        let mut bytes = Vec::new();
        while let Some(frame) = with_timeout(body.frame()).await? {
            bytes.extend_from_slice(frame?.data_ref().map_or(&[], |data| data));
        }
        Ok(Response::from_parts(head, Either::Right(Full::from(bytes))))
    }

    async fn send_multiplexed(
        &self,
        pool: &Pool,
        mut request: Request<Body>,
    ) -> Result<Response<Incoming>, BoxError> {
        let uri = request.uri().clone();
        let sender = pool.http2.get_or_try_init(|| Box::pin(self.connect(uri))).await?.clone();
        if let Some(mut sender) = sender {
            request = match sender.try_send_request(request).await {
                Ok(response) => return Ok(response),
                // The request comes back if the connection closed before it was sent.
                Err(mut error) => error.take_message().ok_or_else(|| error.into_error())?,
            };
        }
        Ok(pool.http1.request(request).await?)
    }

    /// Opens an HTTP/2 connection. Returns `None` if the server declines the protocol.
    async fn connect(&self, uri: Uri) -> Result<Option<SendRequest<Body>>, BoxError> {
        let connecting = self.build_connector(&["h2", "http/1.1"]).call(uri);
        let stream = connecting.await?;
        if !stream.connected().is_negotiated_h2() {
            return Ok(None);
        }
        let (sender, connection) = http2::Builder::new(TokioExecutor::new())
            .timer(TokioTimer::new())
            .keep_alive_interval(limits::PING_IDLE)
            .keep_alive_timeout(limits::RESPONSE_TIMEOUT)
            .keep_alive_while_idle(true)
            .initial_stream_window_size(limits::STREAM_WINDOW_BYTES)
            .initial_connection_window_size(limits::CONNECTION_WINDOW_BYTES)
            .handshake::<_, Body>(stream)
            .await?;
        // The requests report its errors.
        tokio::spawn(connection);
        Ok(Some(sender))
    }
}

/// Applies the response timeout to the headers or to one body frame.
async fn with_timeout<T>(future: impl Future<Output = T>) -> Result<T, ResponseTimeout> {
    tokio::time::timeout(limits::RESPONSE_TIMEOUT, future).await.map_err(|_| ResponseTimeout)
}
