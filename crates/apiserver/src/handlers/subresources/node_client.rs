//! Calls to node agents for container logs and streams (spec/api.md 9).
//!
//! In: a node object and a request. Out: the agent's byte stream, unbuffered, or its connection. Never: a call without the client
//! certificate or to an agent whose certificate the own CA did not sign.

use std::{sync::Arc, time::Duration};

use axum::body::Body;
use bytes::Bytes;
use http::{HeaderMap, Method, Request, Response, StatusCode, Uri};
use http_body_util::{BodyExt, Empty, Limited};
use hyper::body::Incoming;
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::{
    client::legacy::{Client, connect::HttpConnector},
    rt::TokioExecutor,
};
use piecework_api::{kinds, status::Status};
use piecework_json::Value;
use piecework_telemetry::format_error_chain;

use crate::{
    error::{Failure, Outcome},
    keepalive::{KEEPALIVE_IDLE, KEEPALIVE_INTERVAL, KEEPALIVE_RETRIES},
    storage::{Storage, cache::Decoded, lookup},
};

/// How long a connection to a node agent may take.
pub const NODE_CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a node agent may take to begin its answer.
pub const NODE_ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
/// Connections to one node agent that are kept for later calls.
pub const IDLE_NODE_CONNECTIONS: usize = 32;
/// Most bytes of a node agent's error text that are passed on.
const MAX_ERROR_BYTES: usize = 8 * 1024;
/// Port of a node agent that publishes none (API reference, NodeDaemonEndpoints).
const DEFAULT_AGENT_PORT: i64 = 10250;
/// Which of a node's addresses is called, best first (spec/api.md 9).
const ADDRESS_ORDER: &[&str] = &["InternalIP", "Hostname", "ExternalIP"];

/// Client of all node agents.
pub(crate) struct NodeAgents {
    client: Client<HttpsConnector<HttpConnector>, Empty<Bytes>>,
}

impl NodeAgents {
    pub(crate) fn new(tls: rustls::ClientConfig) -> Self {
        let mut connector = HttpConnector::new();
        connector.enforce_http(false);
        connector.set_nodelay(true);
        connector.set_connect_timeout(Some(NODE_CONNECT_TIMEOUT));
        connector.set_keepalive(Some(KEEPALIVE_IDLE));
        connector.set_keepalive_interval(Some(KEEPALIVE_INTERVAL));
        connector.set_keepalive_retries(Some(KEEPALIVE_RETRIES));
        // The connector adds its own protocol list and refuses one that is there.
        let mut tls = tls;
        tls.alpn_protocols.clear();
        let https = HttpsConnectorBuilder::new().with_tls_config(tls).https_only().enable_http1().wrap_connector(connector);
        NodeAgents { client: Client::builder(TokioExecutor::new()).pool_max_idle_per_host(IDLE_NODE_CONNECTIONS).build(https) }
    }

    /// Streams `path` (with query) of the node's agent.
    pub(crate) async fn fetch(&self, node: &Value, path: &str) -> Outcome<Response<Body>> {
        let response = self.call(node, Method::GET, path, HeaderMap::new()).await?;
        if response.status().is_success() {
            return Ok(response.map(Body::new));
        }
        let (code, text) = refusal(response).await;
        Err(match code {
            StatusCode::BAD_REQUEST | StatusCode::NOT_FOUND => Status::bad_request(text).into(),
            _ => Status::internal(text).into(),
        })
    }

    /// Asks the node's agent to switch protocols at `path` (with query): its answer `101`, whose connection is the caller's from then on.
    pub(crate) async fn upgrade(&self, node: &Value, method: Method, path: &str, headers: HeaderMap) -> Outcome<Response<Incoming>> {
        let response = self.call(node, method, path, headers).await?;
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            return Ok(response);
        }
        let (code, text) = refusal(response).await;
        Err(match code {
            StatusCode::BAD_REQUEST => Status::bad_request(text).into(),
            StatusCode::NOT_FOUND => Status::failure(404, "NotFound", text).into(),
            _ => Status::internal(text).into(),
        })
    }

    pub(crate) async fn call(&self, node: &Value, method: Method, path: &str, headers: HeaderMap) -> Outcome<Response<Incoming>> {
        let Some(authority) = authority(node) else {
            return Err(Status::internal(format!("node {:?} has no address", node["metadata"]["name"].as_str().unwrap_or(""))).into());
        };
        let url = format!("https://{authority}{path}");
        let verb = if method == Method::GET { "Get" } else { "Post" };
        let uri: Uri = url.parse().map_err(|error| Status::internal(format!("{verb} {url:?}: {error}")))?;
        let mut request = Request::new(Empty::new());
        *request.method_mut() = method;
        *request.uri_mut() = uri;
        *request.headers_mut() = headers;
        match tokio::time::timeout(NODE_ANSWER_TIMEOUT, self.client.request(request)).await {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(error)) => Err(Status::internal(format!("{verb} {url:?}: {}", format_error_chain(&error))).into()),
            Err(_) => Err(Status::internal(format!("{verb} {url:?}: no answer after {} s", NODE_ANSWER_TIMEOUT.as_secs())).into()),
        }
    }
}

/// The node that a Pod is bound to, if it is.
pub(crate) async fn node_of(storage: &Storage, pod: &Value) -> Outcome<Option<Arc<Decoded>>> {
    let name = pod["spec"]["nodeName"].as_str().unwrap_or_default();
    if name.is_empty() {
        return Ok(None);
    }
    let nodes = kinds::by_kind("v1", "Node").ok_or(Failure::PageNotFound)?;
    lookup::stored(storage, nodes, None, name).await.map(Some)
}

/// Code and text of an answer that is no success.
async fn refusal(response: Response<Incoming>) -> (StatusCode, String) {
    let code = response.status();
    let text = match Limited::new(response.into_body(), MAX_ERROR_BYTES).collect().await {
        Ok(collected) => String::from_utf8_lossy(&collected.to_bytes()).trim().to_owned(),
        Err(_) => String::new(),
    };
    (code, if text.is_empty() { format!("the node agent answered {code}") } else { text })
}

/// `address:port` of a node's agent.
fn authority(node: &Value) -> Option<String> {
    let addresses = node["status"]["addresses"].as_array()?;
    let address = ADDRESS_ORDER
        .iter()
        .find_map(|wanted| addresses.iter().find(|address| address["type"] == *wanted))
        .and_then(|address| address["address"].as_str())?;
    let port = node["status"]["daemonEndpoints"]["kubeletEndpoint"]["Port"].as_i64().filter(|port| *port > 0).unwrap_or(DEFAULT_AGENT_PORT);
    // The node writes this, and it becomes part of a URL: with a path in it, it could send the server to any Pod of any node.
    match address.parse::<std::net::IpAddr>() {
        Ok(address) => Some(std::net::SocketAddr::new(address, u16::try_from(port).ok()?).to_string()),
        Err(_) => piecework_api::names::dns_subdomain(&address.to_ascii_lowercase()).is_empty().then(|| format!("{address}:{port}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use piecework_json::json;

    #[test]
    fn addresses() {
        let node = |addresses: Value, port: Value| json!({"status": {"addresses": addresses, "daemonEndpoints": {"kubeletEndpoint": {"Port": port}}}});
        let cases = [
            (
                node(json!([{"type": "Hostname", "address": "h"}, {"type": "InternalIP", "address": "127.0.0.1"}]), json!(4)),
                Some("127.0.0.1:4"),
            ),
            (node(json!([{"type": "Hostname", "address": "h"}]), Value::Null), Some("h:10250")),
            (node(json!([{"type": "InternalIP", "address": "::1"}]), json!(4)), Some("[::1]:4")),
            (node(json!([{"type": "InternalIP", "address": "x]@10.0.0.2:10250/exec/a/b/c?command=id#"}]), json!(4)), None),
            (node(json!([{"type": "Hostname", "address": "other/exec#"}]), json!(4)), None),
            (node(json!([]), json!(4)), None),
            (json!({}), None),
        ];
        for (node, expected) in cases {
            assert_eq!(authority(&node).as_deref(), expected, "{node}");
        }
    }
}
