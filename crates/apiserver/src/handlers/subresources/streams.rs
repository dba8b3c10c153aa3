//! `pods/exec`, `pods/attach` and `pods/portforward` (spec/api.md 4.7).
//!
//! In: an upgrade request that was authorized. Out: `101` and the client's connection joined to the node agent's, or a Status before that.
//! Never: looks at the bytes; an upgrade that the agent has not agreed to.

use std::{io, sync::Arc, time::Duration};

use axum::body::Body;
use futures::future::try_join;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode, header};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use piecework_api::{kinds::Kind, status::Status};
use piecework_json::Value;
use piecework_streaming::{
    Purpose, Refusal, copy_frames, negotiate,
    negotiation::{ACCEPTED_STREAM_PROTOCOL_VERSIONS, STREAM_PROTOCOL_VERSION},
};
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt, copy, copy_bidirectional_with_sizes, sink, split},
    time::timeout,
};

use super::{
    log::{container, quote},
    node_client::node_of,
};
use crate::{
    codec::response,
    error::Outcome,
    flow_control::long_running::Open,
    handlers::Exchange,
    request::{
        query::Query,
        shutdown::{Stop, stopped},
    },
    storage::lookup,
};

/// Bytes in each direction between a client and a node agent.
const STREAM_BUFFER_BYTES: usize = 32 * 1024;
/// How long the input of a client that hears nothing any more may take to arrive.
const LAST_INPUT_PATIENCE: Duration = Duration::from_secs(60);
/// What the agent has to know of the client's head, and the client of the agent's.
static PASSED: [HeaderName; 7] = [
    header::CONNECTION,
    header::UPGRADE,
    header::SEC_WEBSOCKET_KEY,
    header::SEC_WEBSOCKET_VERSION,
    header::SEC_WEBSOCKET_PROTOCOL,
    header::SEC_WEBSOCKET_ACCEPT,
    STREAM_PROTOCOL_VERSION,
];

pub(crate) async fn connect(exchange: &Exchange<'_>, kind: &Kind, namespace: &str, name: &str, what: &str) -> Outcome<Response<Body>> {
    if exchange.request.query.get("dryRun").is_some() {
        return Err(Status::bad_request("dryRun is not supported").into());
    }
    let stored = lookup::stored(&exchange.state.storage, kind, Some(namespace), name).await?;
    let pod = &stored.object;
    let path = path(pod, namespace, name, what, &exchange.request.query)?;
    let purpose = if what == "portforward" { Purpose::PortForward } else { Purpose::Command };
    if let Err(refusal) = negotiate(purpose, &exchange.request.headers) {
        return Ok(refused(refusal));
    }
    let Some(client) = exchange.request.upgrade.clone() else {
        return Err(Status::bad_request("this connection cannot be upgraded: use HTTP/1.1").into());
    };
    let stream = exchange.throttle.open_stream()?;
    let node = node_of(&exchange.state.storage, pod).await?;
    let node = node.ok_or_else(|| Status::bad_request(format!("pod {name} does not have a host assigned")))?;
    let node = &node.object;
    // What a WebSocket asks with is GET, what SPDY asks with is POST.
    let method = if exchange.request.headers.contains_key(header::SEC_WEBSOCKET_KEY) { Method::GET } else { Method::POST };
    let mut agreed = exchange.state.node_agents.upgrade(node, method, &path, passed(&exchange.request.headers)).await?;
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    *response.headers_mut() = passed(agreed.headers());
    let agent = hyper::upgrade::on(&mut agreed);
    let framed = exchange.request.headers.contains_key(header::SEC_WEBSOCKET_KEY);
    tokio::spawn(join(client, agent, framed, exchange.request.stop.clone(), stream));
    Ok(response)
}

/// Passes bytes until both sides have ended, one of them breaks, or the server stops. `framed`: they are a WebSocket's.
pub(crate) async fn join(client: OnUpgrade, agent: OnUpgrade, framed: bool, mut stop: Option<Stop>, _stream: Option<Arc<Open>>) {
    let (client, agent) = match try_join(client, agent).await {
        Ok(both) => both,
        Err(error) => return tracing::debug!(%error, "upgrading a connection"),
    };
    let (mut client, mut agent) = (TokioIo::new(client), TokioIo::new(agent));
    let copied = async {
        if framed {
            return join_websocket(client, agent).await;
        }
        copy_bidirectional_with_sizes(&mut client, &mut agent, STREAM_BUFFER_BYTES, STREAM_BUFFER_BYTES).await.map(drop)
    };
    tokio::select! {
        biased;
        () = stopped(&mut stop) => {}
        result = copied => if let Err(error) = result {
            tracing::debug!(%error, "a stream ended");
        },
    }
}

/// What a client sent before it left still arrives: most have no other way to say that their input has ended.
async fn join_websocket(client: impl AsyncRead + AsyncWrite, agent: impl AsyncRead + AsyncWrite) -> io::Result<()> {
    let ((mut from_client, to_client), (mut from_agent, mut to_agent)) = (split(client), split(agent));
    let up = async {
        // A client that has broken off has ended, too.
        let _ = copy(&mut from_client, &mut to_agent).await;
        to_agent.shutdown().await
    };
    let down = async {
        let copied = copy_frames(&mut from_agent, to_client).await;
        if copied.is_err() {
            // Nobody listens any more, but the program may still be taking its input.
            let _ = timeout(LAST_INPUT_PATIENCE, copy(&mut from_agent, &mut sink())).await;
        }
        copied
    };
    try_join(up, down).await.map(drop)
}

fn passed(headers: &HeaderMap) -> HeaderMap {
    let mut all = HeaderMap::new();
    for name in &PASSED {
        for value in headers.get_all(name) {
            all.append(name.clone(), value.clone());
        }
    }
    all
}

pub(crate) fn refused(refusal: Refusal) -> Response<Body> {
    let reason = if refusal.code == 403 { "Forbidden" } else { "BadRequest" };
    let code = StatusCode::from_u16(refusal.code).unwrap_or(StatusCode::BAD_REQUEST);
    let mut response = response::json(code, &Status::failure(refusal.code, reason, refusal.message));
    response.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    for name in refusal.accepted {
        response.headers_mut().append(ACCEPTED_STREAM_PROTOCOL_VERSIONS, HeaderValue::from_static(name));
    }
    response
}

/// The agent's path with its query, in the kubelet's words; 400 for a request that no agent could serve.
fn path(pod: &Value, namespace: &str, name: &str, what: &str, query: &Query) -> Outcome<String> {
    let uid = pod["metadata"]["uid"].as_str().unwrap_or_default();
    let place = format!("{}/{}/{}", quote(namespace), quote(name), quote(uid));
    let mut pairs: Vec<String> = Vec::new();
    if what == "portforward" {
        for port in query.all("ports").flat_map(|ports| ports.split(',')) {
            let number: u16 = port.parse().map_err(|_| Status::bad_request(format!("query parameter ports: {port:?} is not a port")))?;
            pairs.push(format!("port={number}"));
        }
        return Ok(joined(format!("/portForward/{place}"), &pairs));
    }
    let container = container(pod, name, query.text("container"))?;
    if what == "exec" {
        pairs.extend(query.all("command").map(|word| format!("command={}", quote(word))));
        if pairs.is_empty() {
            return Err(Status::bad_request("you must specify at least one command for the container").into());
        }
    }
    // The API reference says that output is on by default. It is not: clients in Go never send a flag that is false.
    for (ours, agents) in [("stdin", "input"), ("stdout", "output"), ("stderr", "error"), ("tty", "tty")] {
        if query.flag(ours) {
            pairs.push(format!("{agents}=1"));
        }
    }
    Ok(joined(format!("/{what}/{place}/{}", quote(&container)), &pairs))
}

fn joined(path: String, pairs: &[String]) -> String {
    if pairs.is_empty() { path } else { format!("{path}?{}", pairs.join("&")) }
}

#[cfg(test)]
mod tests {
    use piecework_json::json;

    use super::*;
    use crate::error::Failure;

    #[tokio::test]
    async fn what_a_client_sent_before_it_left_arrives() {
        let (mut client, near) = tokio::io::duplex(1 << 20);
        let (far, agent) = tokio::io::duplex(100);
        client.write_all(&[7; 100_000]).await.expect("there is room");
        drop(client);
        let program = async {
            let (mut input, mut output) = split(agent);
            // A pong, which nobody hears.
            output.write_all(&[0x8a, 0]).await.expect("it is taken");
            let taken = copy(&mut input, &mut sink()).await.expect("it has an end");
            output.shutdown().await.expect("this is the end");
            taken
        };
        let (_, taken) = tokio::join!(join_websocket(near, far), program);
        assert_eq!(taken, 100_000);
    }

    #[test]
    fn paths_of_the_agent() {
        let pod = json!({"metadata": {"uid": "u-1"}, "spec": {"containers": [{"name": "a"}]}});
        let two = json!({"metadata": {"uid": "u-1"}, "spec": {"containers": [{"name": "a"}, {"name": "b"}]}});
        let cases: [(&Value, &str, &str, Result<&str, u16>); 10] = [
            (
                &pod,
                "exec",
                "command=sh&command=-c&command=echo+%26&stdin=true&stdout=true&stderr=false&tty=1",
                Ok("/exec/n/p/u-1/a?command=sh&command=-c&command=echo%20%26&input=1&output=1&tty=1"),
            ),
            (&pod, "exec", "command=ls&stdout=true&stderr=true", Ok("/exec/n/p/u-1/a?command=ls&output=1&error=1")),
            (&pod, "exec", "stdout=true", Err(400)),
            (&two, "exec", "command=ls", Err(400)),
            (&two, "exec", "command=ls&container=b", Ok("/exec/n/p/u-1/b?command=ls")),
            (&pod, "attach", "stdin=true&tty=true&stderr=false", Ok("/attach/n/p/u-1/a?input=1&tty=1")),
            (&two, "attach", "container=b&command=x&stderr=1", Ok("/attach/n/p/u-1/b?error=1")),
            (&pod, "portforward", "", Ok("/portForward/n/p/u-1")),
            (&pod, "portforward", "ports=80&ports=443", Ok("/portForward/n/p/u-1?port=80&port=443")),
            (&pod, "portforward", "ports=x", Err(400)),
        ];
        for (pod, what, query, expected) in cases {
            let got = path(pod, "n", "p", what, &Query::parse(Some(query)));
            let got = got.map_err(|failure| match failure {
                Failure::Status(status) => status.code,
                Failure::PageNotFound => 404,
            });
            assert_eq!(got.as_deref().map_err(|code| *code), expected, "{what} {query}");
        }
    }
}
