//! Posts JSON to admission and conversion webhooks (ADR 0064).
//!
//! Each webhook has its own connections, so one that hangs cannot use up those of another. No
//! credentials are sent, and redirects are not followed.

use std::{collections::BTreeMap, error::Error, io, sync::Arc, time::Duration};

use axum::BoxError;
use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Request, Response, header};
use http_body_util::{BodyExt, Full};
use hyper::{body::Incoming, client::conn::http1};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use piecework_api::{
    status::{MAX_ECHOED_BYTES, Status},
    webhook::ClientConfig,
};
use piecework_fairness::Seats;
use piecework_telemetry::format_error_chain;
use rustls::pki_types::ServerName;
use tokio::{net::TcpStream, sync::OnceCell, time::Instant};
use tokio_rustls::TlsConnector;
use tokio_util::{either::Either, task::AbortOnDropHandle};

use super::{
    ca_bundle,
    endpoints::{self, Endpoint, get_core_object},
    node_client::{NodeAgents, read_tunnel_error},
};
use crate::{
    error::{ApiResult, OVERLOAD_RETRY_SECONDS},
    flow_control::{body_budget::BodyBudget, suspension},
    random::Identifiers,
    storage::{
        Storage,
        conversion::{CONVERSION_TIMEOUT, ConversionClient},
    },
};

/// Maximum concurrent calls of one webhook. Others queue fairly, within their timeout.
const MAX_WEBHOOK_CALLS: usize = 64;
/// How long an unused connection stays open.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// The reason why a call returned no body.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CallError {
    /// The call was not attempted, so the webhook's failure policy does not apply.
    #[error("too many of this user's requests are waiting for webhooks; try again later")]
    Overloaded,
    #[error("Post \"{url}\": {reason}")]
    Failed { url: String, reason: String },
}

/// A client for all webhooks.
pub(crate) struct WebhookClient {
    node_agents: NodeAgents,
    identifiers: Arc<Identifiers>,
    pools: Mutex<BTreeMap<ClientConfig, Arc<ConnectionPool>>>,
    /// Bounds the memory of the requests that wait for a call.
    budget: BodyBudget,
}

struct ConnectionPool {
    tls: OnceCell<TlsConnector>,
    calls: Seats,
    idle: Mutex<Vec<(Instant, Connection)>>,
}

struct Connection {
    endpoint: Endpoint,
    sender: http1::SendRequest<Full<Bytes>>,
    _task: AbortOnDropHandle<hyper::Result<()>>,
}

impl ConnectionPool {
    fn take_idle(&self, endpoint: &Endpoint) -> Option<Connection> {
        let mut idle = self.idle.lock();
        idle.retain(|(_, connection)| !connection.sender.is_closed());
        let index = idle.iter().rposition(|(_, connection)| connection.endpoint == *endpoint)?;
        Some(idle.remove(index).1)
    }
}

impl Connection {
    async fn send(&mut self, request: Request<Full<Bytes>>) -> hyper::Result<Response<Incoming>> {
        self.sender.ready().await?;
        self.sender.send_request(request).await
    }
}

impl WebhookClient {
    pub(crate) fn new(node_agents: NodeAgents, identifiers: Arc<Identifiers>) -> Self {
        WebhookClient {
            node_agents,
            identifiers,
            pools: Mutex::default(),
            budget: BodyBudget::default(),
        }
    }

    /// Posts `body` and returns that of a successful response. The current request gives up its
    /// seat meanwhile, and must hold no lock.
    pub(crate) async fn post(
        &self,
        storage: &Storage,
        config: &ClientConfig,
        body: Bytes,
        timeout: Duration,
        max_response_bytes: usize,
    ) -> Result<Bytes, CallError> {
        let query = format!("?timeout={}s", timeout.as_secs());
        let bytes = body.len();
        let fail = |reason: String| CallError::Failed { url: format!("{config}{query}"), reason };
        let request = Request::post(format!("{}{query}", config.path))
            .header(header::HOST, format!("{}:{}", config.host, config.port))
            .header(header::CONTENT_TYPE, "application/json")
            .header(header::ACCEPT, "application/json")
            .header(header::USER_AGENT, "piecework-apiserver")
            .body(Full::new(body))
            .map_err(|error| fail(error.to_string()))?;
        let call = Box::pin(self.exchange(storage, config, request, max_response_bytes));
        let call = async move {
            let result = tokio::time::timeout(timeout, call).await;
            result.unwrap_or_else(|_| Err("context deadline exceeded".to_owned()))
        };
        suspension::suspend(&self.budget, bytes, call)
            .await
            .ok_or(CallError::Overloaded)?
            .map_err(fail)
    }

    /// Closes idle connections, and forgets the webhooks that have no others.
    pub(crate) fn evict_unused(&self) {
        self.pools.lock().retain(|_, pool| {
            pool.idle.lock().retain(|(since, _)| since.elapsed() < IDLE_TIMEOUT);
            Arc::strong_count(pool) > 1 || !pool.idle.lock().is_empty()
        });
    }

    fn get_pool(&self, config: &ClientConfig) -> Arc<ConnectionPool> {
        let mut pools = self.pools.lock();
        Arc::clone(pools.entry(config.clone()).or_insert_with(|| {
            let calls = Seats::new(MAX_WEBHOOK_CALLS);
            Arc::new(ConnectionPool { tls: OnceCell::new(), calls, idle: Mutex::default() })
        }))
    }

    async fn exchange(
        &self,
        storage: &Storage,
        config: &ClientConfig,
        request: Request<Full<Bytes>>,
        max_response_bytes: usize,
    ) -> Result<Bytes, String> {
        let pool = self.get_pool(config);
        let _call = pool.calls.acquire(&suspension::current_flow()).await;
        let endpoint = self.resolve(storage, config).await.map_err(describe)?;
        // The webhook may be closing an idle connection, so a failure on one does not count.
        let (connection, response) = if let Some(mut connection) = pool.take_idle(&endpoint)
            && let Ok(response) = connection.send(request.clone()).await
        {
            (connection, response)
        } else {
            let mut connection = self.connect(storage, config, &pool, endpoint).await?;
            let response = connection.send(request).await.map_err(describe)?;
            (connection, response)
        };
        let status = response.status();
        let body = read_body(response.into_body(), max_response_bytes).await?;
        pool.idle.lock().push((Instant::now(), connection));
        if status.is_success() {
            return Ok(body);
        }
        let start = String::from_utf8_lossy(&body[..body.len().min(MAX_ECHOED_BYTES)]);
        Err(format!("the server responded with {status}: {:?}", start.trim()))
    }

    async fn resolve(&self, storage: &Storage, config: &ClientConfig) -> ApiResult<Endpoint> {
        let direct = |host: &str| Endpoint { pod: None, host: host.to_owned(), port: config.port };
        let Some(service) = &config.service else {
            return Ok(direct(strip_brackets(&config.host)));
        };
        let service =
            get_core_object(storage, "Service", &service.namespace, &service.name).await?;
        let spec = &service.object["spec"];
        if spec["type"] == "ExternalName" {
            return Ok(direct(spec["externalName"].as_str().unwrap_or_default()));
        }
        let port = config.port.to_string();
        endpoints::pick(storage, &self.identifiers, &service.object, Some(&port), |_| true).await
    }

    async fn connect(
        &self,
        storage: &Storage,
        config: &ClientConfig,
        pool: &ConnectionPool,
        endpoint: Endpoint,
    ) -> Result<Connection, String> {
        let build_connector = || async {
            let tls = ca_bundle::build_tls_config(&config.ca_bundle).await;
            tls.map(|tls| TlsConnector::from(Arc::new(tls))).map_err(describe)
        };
        let tls = pool.tls.get_or_try_init(build_connector).await?;
        let name =
            ServerName::try_from(strip_brackets(&config.host).to_owned()).map_err(describe)?;
        let (socket, errors) = if let (Some(service), Some(pod)) = (&config.service, &endpoint.pod)
        {
            let pod =
                get_core_object(storage, "Pod", &service.namespace, pod).await.map_err(describe)?;
            let tunnel = self.node_agents.open_tunnel(storage, &pod.object, endpoint.port).await;
            let (socket, errors) = tunnel.map_err(describe)?;
            (Either::Left(socket), Some(errors))
        } else {
            let socket = TcpStream::connect((endpoint.host.as_str(), endpoint.port)).await;
            let socket = socket.map_err(describe)?;
            socket.set_nodelay(true).map_err(describe)?;
            (Either::Right(socket), None)
        };
        let socket = match (tls.connect(name, socket).await, errors) {
            (Ok(socket), _) => socket,
            // If TLS itself failed, the agent has nothing to add.
            (Err(error), Some(errors)) if error.kind() != io::ErrorKind::InvalidData => {
                return Err(read_tunnel_error(errors).await.unwrap_or_else(|| describe(error)));
            }
            (Err(error), _) => return Err(format!("TLS handshake failed: {error}")),
        };
        let (sender, connection) =
            http1::handshake(TokioIo::new(socket)).await.map_err(describe)?;
        Ok(Connection { endpoint, sender, _task: AbortOnDropHandle::new(tokio::spawn(connection)) })
    }
}

impl ConversionClient for WebhookClient {
    fn generate_uid(&self) -> String {
        self.identifiers.generate_uid()
    }

    fn post_review<'a>(
        &'a self,
        storage: &'a Storage,
        config: &'a ClientConfig,
        body: Bytes,
        max_response_bytes: usize,
    ) -> BoxFuture<'a, ApiResult<Result<Bytes, String>>> {
        let call = self.post(storage, config, body, CONVERSION_TIMEOUT, max_response_bytes);
        Box::pin(async move {
            match call.await {
                Err(error @ CallError::Overloaded) => {
                    Err(Status::too_many_requests(error.to_string(), OVERLOAD_RETRY_SECONDS).into())
                }
                result => Ok(result.map_err(|error| error.to_string())),
            }
        })
    }
}

async fn read_body(mut body: Incoming, max_bytes: usize) -> Result<Bytes, String> {
    let mut bytes = Vec::new();
    while let Some(frame) = body.frame().await {
        match frame {
            Ok(frame) => bytes.extend_from_slice(&frame.into_data().unwrap_or_default()),
            // Python ends a response without TLS's close_notify. Truncated JSON fails to parse.
            Err(error) if is_unexpected_eof(&error) => break,
            Err(error) => return Err(describe(error)),
        }
        if bytes.len() > max_bytes {
            return Err(format!("the response exceeds {max_bytes} bytes"));
        }
    }
    Ok(bytes.into())
}

fn is_unexpected_eof(error: &hyper::Error) -> bool {
    let cause = error.source().and_then(|cause| cause.downcast_ref::<io::Error>());
    cause.is_some_and(|cause| cause.kind() == io::ErrorKind::UnexpectedEof)
}

fn strip_brackets(host: &str) -> &str {
    host.trim_matches(['[', ']'])
}

fn describe(error: impl Into<BoxError>) -> String {
    let error: BoxError = error.into();
    format_error_chain(&*error)
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio_util::io::StreamReader;

    use super::*;

    #[tokio::test]
    async fn reads_a_bounded_response_that_ends_without_close_notify() {
        for (max_bytes, expected) in [(2, Some(Bytes::from("{}"))), (1, None)] {
            let (socket, mut server) = tokio::io::duplex(1024);
            let (reader, writer) = tokio::io::split(socket);
            let eof: io::Result<Bytes> = Err(io::ErrorKind::UnexpectedEof.into());
            let reader = reader.chain(StreamReader::new(futures::stream::iter([eof])));
            let socket = TokioIo::new(tokio::io::join(reader, writer));
            let (mut sender, connection) =
                http1::handshake::<_, Full<Bytes>>(socket).await.unwrap();
            tokio::spawn(connection);
            let response = sender.send_request(Request::default());
            server.read_u8().await.unwrap();
            server.write_all(b"HTTP/1.0 200 OK\r\n\r\n{}").await.unwrap();
            server.shutdown().await.unwrap();
            let body = response.await.unwrap().into_body();
            assert_eq!(read_body(body, max_bytes).await.ok(), expected);
        }
    }
}
