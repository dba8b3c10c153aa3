//! The HTTPS client for container logs and streams served by node agents (spec/api.md 9).
//!
//! All calls use mutual TLS with the cluster CA. Responses are not buffered.

use std::{sync::Arc, time::Duration};

use axum::body::Body;
use bytes::Bytes;
use http::{HeaderMap, Method, Request, Response, StatusCode, Uri};
use http_body_util::{BodyExt, Empty, Limited};
use hyper::body::Incoming;
use hyper_rustls::{FixedServerNameResolver, HttpsConnector, HttpsConnectorBuilder};
use hyper_util::{
    client::legacy::{Client, connect::HttpConnector},
    rt::{TokioExecutor, TokioIo},
};
use piecework_api::{kinds, meta, node_labels::TEMPORARY_LABEL, status::Status};
use piecework_json::Value;
use piecework_streaming::{connect_port, negotiation::build_port_forward_headers};
use piecework_telemetry::format_error_chain;
use rustls::{ClientConfig, pki_types::ServerName};
use tokio::io::DuplexStream;

use crate::{
    error::{ApiError, ApiResult},
    keepalive::{KEEPALIVE_IDLE, KEEPALIVE_INTERVAL, KEEPALIVE_RETRIES},
    storage::{Storage, cache::DecodedObject, lookup},
};

/// Timeout for connecting to a node agent.
pub const NODE_CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for a node agent's response headers.
pub const NODE_RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long to wait for the node agent to explain a failed tunnel.
const TUNNEL_ERROR_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum idle connections pooled per node agent.
pub const IDLE_NODE_CONNECTIONS: usize = 32;
/// Maximum size of an error message relayed from a node agent, in bytes.
const MAX_ERROR_BYTES: usize = 8 * 1024;
/// The agent port to use if the Node does not publish one (API reference, NodeDaemonEndpoints).
const DEFAULT_AGENT_PORT: i64 = 10250;
/// Node address types in order of preference (spec/api.md 9).
const ADDRESS_ORDER: &[&str] = &["InternalIP", "Hostname", "ExternalIP"];

type AgentClient = Client<HttpsConnector<HttpConnector>, Empty<Bytes>>;

/// A client for all node agents.
#[derive(Clone)]
pub(crate) struct NodeAgents {
    client: AgentClient,
    tls: Arc<ClientConfig>,
}

impl NodeAgents {
    pub(crate) fn new(mut tls: ClientConfig) -> Self {
        // The connector sets its own ALPN list and requires this one to be empty.
        tls.alpn_protocols.clear();
        NodeAgents { client: build_client(&tls, None), tls: Arc::new(tls) }
    }

    /// A temporary node may share its address, so it is verified by its name. It gets a client of
    /// its own, because connections are pooled by address.
    fn select_client(&self, node: &Value) -> ApiResult<AgentClient> {
        if node["metadata"]["labels"][TEMPORARY_LABEL].is_null() {
            return Ok(self.client.clone());
        }
        let name = meta::name(node);
        let server_name = ServerName::try_from(name.to_owned())
            .map_err(|error| Status::internal(format!("cannot verify node {name:?}: {error}")))?;
        Ok(build_client(&self.tls, Some(server_name)))
    }

    /// Streams `path`, which may include a query, from the node's agent.
    pub(crate) async fn fetch(&self, node: &Value, path: &str) -> ApiResult<Response<Body>> {
        let response = self.call(node, Method::GET, path, HeaderMap::new()).await?;
        if response.status().is_success() {
            return Ok(response.map(Body::new));
        }
        let (code, text) = read_error(response).await;
        Err(match code {
            StatusCode::BAD_REQUEST | StatusCode::NOT_FOUND => Status::bad_request(text).into(),
            _ => Status::internal(text).into(),
        })
    }

    /// Sends an upgrade request for `path` to the node's agent and returns its `101` response. The
    /// caller takes over the connection.
    pub(crate) async fn upgrade(
        &self,
        node: &Value,
        method: Method,
        path: &str,
        headers: HeaderMap,
    ) -> ApiResult<Response<Incoming>> {
        let response = self.call(node, method, path, headers).await?;
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            return Ok(response);
        }
        let (code, text) = read_error(response).await;
        Err(match code {
            StatusCode::BAD_REQUEST => Status::bad_request(text).into(),
            StatusCode::NOT_FOUND => Status::failure(404, "NotFound", text).into(),
            _ => Status::internal(text).into(),
        })
    }

    /// Connects to a port at the address of a stored Pod, through its node's agent. Returns the
    /// connection and the stream for [`read_tunnel_error`].
    pub(crate) async fn open_tunnel(
        &self,
        storage: &Storage,
        pod: &Value,
        port: u16,
    ) -> ApiResult<(DuplexStream, piecework_streaming::Incoming)> {
        let namespace = meta::namespace(pod);
        let name = meta::name(pod);
        let uid = meta::uid(pod);
        let node = find_pod_node(storage, pod).await?.ok_or_else(|| {
            Status::bad_request(format!("pod {name} does not have a host assigned"))
        })?;
        // Validation leaves nothing to escape in these names.
        let path = format!("/portForward/{namespace}/{name}/{uid}?outside=1");
        let response =
            self.upgrade(&node.object, Method::POST, &path, build_port_forward_headers()).await?;
        let socket = hyper::upgrade::on(response).await.map_err(|error| {
            Status::internal(format!(
                "failed to upgrade the node agent connection: {}",
                format_error_chain(&error)
            ))
        })?;
        Ok(connect_port(TokioIo::new(socket), port).await)
    }

    pub(crate) async fn call(
        &self,
        node: &Value,
        method: Method,
        path: &str,
        headers: HeaderMap,
    ) -> ApiResult<Response<Incoming>> {
        let Some(authority) = resolve_agent_address(node) else {
            return Err(Status::internal(format!(
                "node {:?} has no address",
                node["metadata"]["name"].as_str().unwrap_or("")
            ))
            .into());
        };
        let url = format!("https://{authority}{path}");
        let verb = if method == Method::GET { "Get" } else { "Post" };
        let uri: Uri =
            url.parse().map_err(|error| Status::internal(format!("{verb} {url:?}: {error}")))?;
        let mut request = Request::new(Empty::new());
        *request.method_mut() = method;
        *request.uri_mut() = uri;
        *request.headers_mut() = headers;
        let response = self.select_client(node)?.request(request);
        match tokio::time::timeout(NODE_RESPONSE_TIMEOUT, response).await {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(error)) => {
                Err(Status::internal(format!("{verb} {url:?}: {}", format_error_chain(&error)))
                    .into())
            }
            Err(_) => Err(Status::internal(format!(
                "{verb} {url:?}: no response after {} s",
                NODE_RESPONSE_TIMEOUT.as_secs()
            ))
            .into()),
        }
    }
}

/// Builds a client that expects `name` in an agent's certificate, or else the address in the URL.
fn build_client(tls: &ClientConfig, name: Option<ServerName<'static>>) -> AgentClient {
    let mut connector = HttpConnector::new();
    connector.enforce_http(false);
    connector.set_nodelay(true);
    connector.set_connect_timeout(Some(NODE_CONNECT_TIMEOUT));
    connector.set_keepalive(Some(KEEPALIVE_IDLE));
    connector.set_keepalive_interval(Some(KEEPALIVE_INTERVAL));
    connector.set_keepalive_retries(Some(KEEPALIVE_RETRIES));
    let mut https = HttpsConnectorBuilder::new().with_tls_config(tls.clone()).https_only();
    if let Some(name) = name {
        https = https.with_server_name_resolver(FixedServerNameResolver::new(name));
    }
    Client::builder(TokioExecutor::new())
        .pool_max_idle_per_host(IDLE_NODE_CONNECTIONS)
        .build(https.enable_http1().wrap_connector(connector))
}

/// Reads the node agent's explanation of a failed tunnel.
pub(crate) async fn read_tunnel_error(mut errors: piecework_streaming::Incoming) -> Option<String> {
    let bytes = tokio::time::timeout(TUNNEL_ERROR_TIMEOUT, errors.recv()).await.ok()??;
    Some(String::from_utf8_lossy(&bytes).trim().to_owned())
}

/// Returns the Node that `pod` is bound to, if any.
pub(crate) async fn find_pod_node(
    storage: &Storage,
    pod: &Value,
) -> ApiResult<Option<Arc<DecodedObject>>> {
    let name = pod["spec"]["nodeName"].as_str().unwrap_or_default();
    if name.is_empty() {
        return Ok(None);
    }
    let nodes = kinds::by_kind("v1", "Node").ok_or(ApiError::PageNotFound)?;
    lookup::get_object(storage, nodes, None, name).await.map(Some)
}

/// Returns the status code and message of an error response.
async fn read_error(response: Response<Incoming>) -> (StatusCode, String) {
    let code = response.status();
    let text = match Limited::new(response.into_body(), MAX_ERROR_BYTES).collect().await {
        Ok(collected) => String::from_utf8_lossy(&collected.to_bytes()).trim().to_owned(),
        Err(_) => String::new(),
    };
    (code, if text.is_empty() { format!("the node agent returned {code}") } else { text })
}

/// Returns the `address:port` of a node's agent.
fn resolve_agent_address(node: &Value) -> Option<String> {
    let addresses = node["status"]["addresses"].as_array()?;
    let address = ADDRESS_ORDER
        .iter()
        .find_map(|address_type| addresses.iter().find(|address| address["type"] == *address_type))
        .and_then(|address| address["address"].as_str())?;
    let port = node["status"]["daemonEndpoints"]["kubeletEndpoint"]["Port"]
        .as_i64()
        .filter(|port| *port > 0)
        .unwrap_or(DEFAULT_AGENT_PORT);
    // The node controls this value and it becomes part of a URL. Unvalidated, it could redirect the
    // request to any Pod on any node.
    match address.parse::<std::net::IpAddr>() {
        Ok(address) => {
            Some(std::net::SocketAddr::new(address, u16::try_from(port).ok()?).to_string())
        }
        Err(_) => piecework_api::names::validate_dns_subdomain(&address.to_ascii_lowercase())
            .is_empty()
            .then(|| format!("{address}:{port}")),
    }
}

#[cfg(test)]
mod tests {
    use piecework_json::json;

    use super::*;

    #[test]
    fn selects_and_validates_agent_address() {
        let node = |addresses: Value, port: Value| {
            json!({
                "status": {
                    "addresses": addresses,
                    "daemonEndpoints": {"kubeletEndpoint": {"Port": port}},
                },
            })
        };
        let cases = [
            (
                node(
                    json!([
                        {"type": "Hostname", "address": "h"},
                        {"type": "InternalIP", "address": "127.0.0.1"}
                    ]),
                    json!(4),
                ),
                Some("127.0.0.1:4"),
            ),
            (node(json!([{"type": "Hostname", "address": "h"}]), Value::Null), Some("h:10250")),
            (node(json!([{"type": "InternalIP", "address": "::1"}]), json!(4)), Some("[::1]:4")),
            (
                node(
                    json!([{
                        "type": "InternalIP",
                        "address": "x]@10.0.0.2:10250/exec/a/b/c?command=id#",
                    }]),
                    json!(4),
                ),
                None,
            ),
            (node(json!([{"type": "Hostname", "address": "other/exec#"}]), json!(4)), None),
            (node(json!([]), json!(4)), None),
            (json!({}), None),
        ];
        for (node, expected) in cases {
            assert_eq!(resolve_agent_address(&node).as_deref(), expected, "{node}");
        }
    }
}
