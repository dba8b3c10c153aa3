//! Serves `pods/exec`, `pods/attach` and `pods/portforward` (spec/api.md 4.7).
//!
//! Once the node agent accepts the upgrade, the client's connection is bridged to the agent's
//! without interpreting the payload.

use std::{io, sync::Arc, time::Duration};

use axum::body::Body;
use futures::future::try_join;
use http::{HeaderMap, HeaderName, Method, Response, StatusCode, header};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use piecework_api::{kinds::Kind, status::Status};
use piecework_json::Value;
use piecework_streaming::{
    SessionKind, copy_frames, negotiate, negotiation::STREAM_PROTOCOL_VERSION,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt, copy, copy_bidirectional_with_sizes, sink, split},
    time::timeout,
};

use super::{
    admission,
    log::{percent_encode, resolve_container},
};
use crate::{
    error::ApiResult,
    flow_control::long_running::LongRunningPermit,
    handlers::{Exchange, websocket::build_rejection_response},
    outbound::node_client::find_pod_node,
    request::{
        query::Query,
        shutdown::{ShutdownSignal, wait_for_shutdown},
    },
    storage::lookup,
};

/// Buffer size in bytes for each direction between a client and a node agent.
const STREAM_BUFFER_BYTES: usize = 32 * 1024;
/// How long to keep delivering input after the client has stopped receiving.
const INPUT_DRAIN_TIMEOUT: Duration = Duration::from_secs(60);
/// The upgrade headers forwarded between client and agent.
static UPGRADE_HEADERS: [HeaderName; 7] = [
    header::CONNECTION,
    header::UPGRADE,
    header::SEC_WEBSOCKET_KEY,
    header::SEC_WEBSOCKET_VERSION,
    header::SEC_WEBSOCKET_PROTOCOL,
    header::SEC_WEBSOCKET_ACCEPT,
    STREAM_PROTOCOL_VERSION,
];

pub(crate) async fn connect(
    exchange: &Exchange<'_>,
    kind: &Kind,
    namespace: &str,
    name: &str,
    subresource: &str,
) -> ApiResult<Response<Body>> {
    if exchange.request.query.get("dryRun").is_some() {
        return Err(Status::bad_request("dryRun is not supported").into());
    }
    let query = admission::admit_stream(exchange, (kind, subresource, namespace, name)).await?;
    let stored = lookup::get_object(&exchange.state.storage, kind, Some(namespace), name).await?;
    let pod = &stored.object;
    let path = build_agent_path(pod, namespace, name, subresource, &query)?;
    let purpose =
        if subresource == "portforward" { SessionKind::PortForward } else { SessionKind::Command };
    if let Err(rejection) = negotiate(purpose, &exchange.request.headers) {
        return Ok(build_rejection_response(rejection));
    }
    let Some(client) = exchange.request.upgrade.clone() else {
        return Err(Status::bad_request("this connection cannot be upgraded: use HTTP/1.1").into());
    };
    let stream = exchange.throttle.open_stream()?;
    let node = find_pod_node(&exchange.state.storage, pod).await?;
    let node = node
        .ok_or_else(|| Status::bad_request(format!("pod {name} does not have a host assigned")))?;
    let node = &node.object;
    // WebSocket upgrades use GET and SPDY upgrades use POST.
    let method = if exchange.request.headers.contains_key(header::SEC_WEBSOCKET_KEY) {
        Method::GET
    } else {
        Method::POST
    };
    let mut agent_response = exchange
        .state
        .node_agents
        .upgrade(node, method, &path, copy_upgrade_headers(&exchange.request.headers))
        .await?;
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    *response.headers_mut() = copy_upgrade_headers(agent_response.headers());
    let agent = hyper::upgrade::on(&mut agent_response);
    let is_websocket = exchange.request.headers.contains_key(header::SEC_WEBSOCKET_KEY);
    tokio::spawn(bridge(client, agent, is_websocket, exchange.request.stop.clone(), stream));
    Ok(response)
}

/// Copies bytes both ways until both sides close, one fails or the server stops.
pub(crate) async fn bridge(
    client: OnUpgrade,
    agent: OnUpgrade,
    is_websocket: bool,
    mut stop: Option<ShutdownSignal>,
    _stream: Option<Arc<LongRunningPermit>>,
) {
    let (client, agent) = match try_join(client, agent).await {
        Ok(both) => both,
        Err(error) => return tracing::debug!(%error, "failed to upgrade the connection"),
    };
    let mut client = TokioIo::new(client);
    let mut agent = TokioIo::new(agent);
    let copied = async {
        if is_websocket {
            return bridge_websocket(client, agent).await;
        }
        copy_bidirectional_with_sizes(
            &mut client,
            &mut agent,
            STREAM_BUFFER_BYTES,
            STREAM_BUFFER_BYTES,
        )
        .await
        .map(drop)
    };
    tokio::select! {
        biased;
        () = wait_for_shutdown(&mut stop) => {}
        result = copied => if let Err(error) = result {
            tracing::debug!(%error, "stream closed with an error");
        },
    }
}

/// Bridges a WebSocket. Input sent before the client disconnects is still delivered, because most
/// clients have no other way to signal EOF.
async fn bridge_websocket(
    client: impl AsyncRead + AsyncWrite,
    agent: impl AsyncRead + AsyncWrite,
) -> io::Result<()> {
    let ((mut from_client, to_client), (mut from_agent, mut to_agent)) =
        (split(client), split(agent));
    let forward_input = async {
        // Treat a broken client connection as EOF.
        let _ = copy(&mut from_client, &mut to_agent).await;
        to_agent.shutdown().await
    };
    let forward_output = async {
        let copied = copy_frames(&mut from_agent, to_client).await;
        if copied.is_err() {
            // The client is gone, but the process may still be reading its input.
            let _ = timeout(INPUT_DRAIN_TIMEOUT, copy(&mut from_agent, &mut sink())).await;
        }
        copied
    };
    try_join(forward_input, forward_output).await.map(drop)
}

fn copy_upgrade_headers(headers: &HeaderMap) -> HeaderMap {
    let mut forwarded = HeaderMap::new();
    for name in &UPGRADE_HEADERS {
        for value in headers.get_all(name) {
            forwarded.append(name.clone(), value.clone());
        }
    }
    forwarded
}

/// Builds the kubelet-style path and query for the agent. Fails with 400 for invalid options.
fn build_agent_path(
    pod: &Value,
    namespace: &str,
    name: &str,
    subresource: &str,
    query: &Query,
) -> ApiResult<String> {
    let uid = pod["metadata"]["uid"].as_str().unwrap_or_default();
    let pod_path =
        format!("{}/{}/{}", percent_encode(namespace), percent_encode(name), percent_encode(uid));
    let mut pairs: Vec<String> = Vec::new();
    if subresource == "portforward" {
        for port in query.get_all("ports").flat_map(|ports| ports.split(',')) {
            let number: u16 = port.parse().map_err(|_| {
                Status::bad_request(format!("query parameter ports: {port:?} is not a port"))
            })?;
            pairs.push(format!("port={number}"));
        }
        return Ok(append_query(format!("/portForward/{pod_path}"), &pairs));
    }
    let container = resolve_container(pod, name, query.get_non_empty("container"))?;
    if subresource == "exec" {
        pairs.extend(
            query
                .get_all("command")
                .map(|argument| format!("command={}", percent_encode(argument))),
        );
        if pairs.is_empty() {
            return Err(Status::bad_request(
                "you must specify at least one command for the container",
            )
            .into());
        }
    }
    // Contrary to the API reference, output is off by default: Go clients omit flags that are
    // false.
    for (api_flag, agent_flag) in
        [("stdin", "input"), ("stdout", "output"), ("stderr", "error"), ("tty", "tty")]
    {
        if query.is_enabled(api_flag) {
            pairs.push(format!("{agent_flag}=1"));
        }
    }
    Ok(append_query(format!("/{subresource}/{pod_path}/{}", percent_encode(&container)), &pairs))
}

fn append_query(path: String, pairs: &[String]) -> String {
    if pairs.is_empty() { path } else { format!("{path}?{}", pairs.join("&")) }
}

#[cfg(test)]
mod tests {
    use piecework_json::json;

    use super::*;
    use crate::error::ApiError;

    #[tokio::test]
    async fn delivers_input_after_client_disconnects() {
        let (mut client, near) = tokio::io::duplex(1 << 20);
        let (far, agent) = tokio::io::duplex(100);
        client.write_all(&[7; 100_000]).await.expect("write input");
        drop(client);
        let process = async {
            let (mut input, mut output) = split(agent);
            // A pong that cannot be delivered.
            output.write_all(&[0x8a, 0]).await.expect("write pong");
            let received = copy(&mut input, &mut sink()).await.expect("read input to EOF");
            output.shutdown().await.expect("shut down output");
            received
        };
        let (_, received) = tokio::join!(bridge_websocket(near, far), process);
        assert_eq!(received, 100_000);
    }

    #[test]
    fn builds_agent_paths() {
        let pod = json!({"metadata": {"uid": "u-1"}, "spec": {"containers": [{"name": "a"}]}});
        let two = json!({
            "metadata": {"uid": "u-1"},
            "spec": {"containers": [{"name": "a"}, {"name": "b"}]},
        });
        let cases: [(&Value, &str, &str, Result<&str, u16>); 10] = [
            (
                &pod,
                "exec",
                "command=sh&command=-c&command=echo+%26&stdin=true&stdout=true&stderr=false&tty=1",
                Ok(
                    "/exec/n/p/u-1/a?command=sh&command=-c&command=echo%20%26&input=1&output=1&tty=1",
                ),
            ),
            (
                &pod,
                "exec",
                "command=ls&stdout=true&stderr=true",
                Ok("/exec/n/p/u-1/a?command=ls&output=1&error=1"),
            ),
            (&pod, "exec", "stdout=true", Err(400)),
            (&two, "exec", "command=ls", Err(400)),
            (&two, "exec", "command=ls&container=b", Ok("/exec/n/p/u-1/b?command=ls")),
            (
                &pod,
                "attach",
                "stdin=true&tty=true&stderr=false",
                Ok("/attach/n/p/u-1/a?input=1&tty=1"),
            ),
            (&two, "attach", "container=b&command=x&stderr=1", Ok("/attach/n/p/u-1/b?error=1")),
            (&pod, "portforward", "", Ok("/portForward/n/p/u-1")),
            (
                &pod,
                "portforward",
                "ports=80&ports=443",
                Ok("/portForward/n/p/u-1?port=80&port=443"),
            ),
            (&pod, "portforward", "ports=x", Err(400)),
        ];
        for (pod, subresource, query, expected) in cases {
            let actual = build_agent_path(pod, "n", "p", subresource, &Query::parse(Some(query)));
            let actual = actual.map_err(|failure| match failure {
                ApiError::Status(status) => status.code,
                ApiError::PageNotFound => 404,
            });
            assert_eq!(actual.as_deref().map_err(|code| *code), expected, "{subresource} {query}");
        }
    }
}
