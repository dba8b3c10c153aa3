//! The routes of streams, and what is refused before an upgrade.
//!
//! In: requests. Out: `101 Switching Protocols` and a task for the connection, or a refusal with a text. Never: blocks the server.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Path, Request, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use k8s_openapi::api::core::v1::Pod;
use piecework_runtime::ExecSpec;
use piecework_streaming::negotiation::ACCEPTED_STREAM_PROTOCOL_VERSIONS;
use piecework_streaming::port_forward::check_ports;
use piecework_streaming::{Agreed, Outcome, PortForward, Protocol, Purpose, Refusal, RemoteCommand, Streams, negotiate};
use serde::Deserialize;

use super::port_forward::{self, Target};
use super::query::Wanted;
use super::relay::{Leaving, relay};
use crate::pod::spec;
use crate::resolve::container::container_id;
use crate::server::state::{Logs, attempts, says_ended};

/// The kubelet's paths; the Pod's uid may be left out.
pub fn router(pods: Logs) -> Router {
    Router::new()
        .route("/exec/{namespace}/{pod}/{container}", get(exec).post(exec))
        .route("/exec/{namespace}/{pod}/{uid}/{container}", get(exec).post(exec))
        .route("/attach/{namespace}/{pod}/{container}", get(attach).post(attach))
        .route("/attach/{namespace}/{pod}/{uid}/{container}", get(attach).post(attach))
        .route("/portForward/{namespace}/{pod}", get(port_forward).post(port_forward))
        .route("/portForward/{namespace}/{pod}/{uid}", get(port_forward).post(port_forward))
        .with_state(pods)
}

#[derive(Debug, Deserialize)]
struct Which {
    namespace: String,
    pod: String,
    uid: Option<String>,
    #[serde(default)]
    container: String,
}

fn refused(code: u16, message: impl Into<String>) -> Refusal {
    Refusal { code, message: message.into(), accepted: Vec::new() }
}

fn answer(refusal: Refusal) -> Response {
    let code = StatusCode::from_u16(refusal.code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let mut headers = HeaderMap::new();
    for name in refusal.accepted {
        headers.append(ACCEPTED_STREAM_PROTOCOL_VERSIONS, HeaderValue::from_static(name));
    }
    (code, headers, refusal.message).into_response()
}

async fn find(pods: &Logs, which: &Which) -> Result<Arc<Pod>, Refusal> {
    let missing = || refused(404, format!("pod {:?} not found", format!("{}/{}", which.namespace, which.pod)));
    let pod = pods.pod(&which.namespace, &which.pod).await.ok_or_else(missing)?;
    match &which.uid {
        Some(uid) if pod.metadata.uid.as_ref() != Some(uid) => Err(missing()),
        _ => Ok(pod),
    }
}

/// The id of the container that runs under this name. `missing`: what is said when there is none.
async fn running(pods: &Logs, pod: &Pod, container: &str, missing: String) -> Result<String, Refusal> {
    let name = pod.metadata.name.as_deref().unwrap_or_default();
    if !spec::has_container(pod, container) {
        return Err(refused(400, format!("container {container} is not valid for pod {name}")));
    }
    let attempts = attempts(&pods.context.paths.container_logs(pod, container)).await;
    let newest = attempts.last().map(|newest| container_id(pod.metadata.uid.as_deref().unwrap_or_default(), container, *newest));
    newest.filter(|id| !says_ended(pod, id)).ok_or_else(|| refused(404, missing))
}

/// Takes the connection of a request whose protocol is agreed on.
fn agree(purpose: Purpose, request: &mut Request) -> Result<(Agreed, OnUpgrade), Refusal> {
    let agreed = negotiate(purpose, request.headers())?;
    let upgrade = request.extensions_mut().remove::<OnUpgrade>().ok_or_else(|| refused(400, "this connection cannot be upgraded"))?;
    Ok((agreed, upgrade))
}

fn switch(headers: HeaderMap) -> Response {
    (StatusCode::SWITCHING_PROTOCOLS, headers).into_response()
}

async fn exec(State(pods): State<Logs>, Path(which): Path<Which>, mut request: Request) -> Response {
    match prepare_exec(&pods, &which, &mut request).await {
        Ok((agreed, work)) => {
            tokio::spawn(work.run(agreed.protocol, pods));
            switch(agreed.headers)
        }
        Err(refusal) => answer(refusal),
    }
}

/// A program to run when the connection has been upgraded.
struct Exec {
    upgrade: OnUpgrade,
    container: String,
    wanted: Wanted,
}

async fn prepare_exec(pods: &Logs, which: &Which, request: &mut Request) -> Result<(Agreed, Exec), Refusal> {
    let pod = find(pods, which).await?;
    let wanted = Wanted::parse(request.uri().query()).map_err(|why| refused(400, why))?;
    if wanted.command.is_empty() {
        return Err(refused(400, "you must specify at least 1 command"));
    }
    wanted.streams().map_err(|why| refused(400, why))?;
    let container = running(pods, &pod, &which.container, format!("container not found ({:?})", which.container)).await?;
    let (agreed, upgrade) = agree(Purpose::Command, request)?;
    Ok((agreed, Exec { upgrade, container, wanted }))
}

impl Exec {
    async fn run(self, protocol: Protocol, pods: Logs) {
        let Ok(streams) = self.wanted.streams() else { return };
        let Some(client) = open(self.upgrade, protocol, streams).await else { return };
        let spec = ExecSpec { args: self.wanted.command.clone(), stdin: streams.stdin, tty: streams.tty, ..ExecSpec::default() };
        match pods.context.runtime.exec(&self.container, &spec).await {
            Ok(process) => relay(client, process, self.wanted.command, Leaving::GoesOn).await,
            Err(error) => {
                let RemoteCommand { last_word, .. } = client;
                last_word.say(&Outcome::Failed(format!("error executing command in container: {error}"))).await;
            }
        }
    }
}

async fn attach(State(pods): State<Logs>, Path(which): Path<Which>, mut request: Request) -> Response {
    match prepare_attach(&pods, &which, &mut request).await {
        Ok((agreed, work)) => {
            tokio::spawn(work.run(agreed.protocol, pods));
            switch(agreed.headers)
        }
        Err(refusal) => answer(refusal),
    }
}

/// A container to join when the connection has been upgraded.
struct Attach {
    upgrade: OnUpgrade,
    container: String,
    streams: Streams,
    leaving: Leaving,
}

async fn prepare_attach(pods: &Logs, which: &Which, request: &mut Request) -> Result<(Agreed, Attach), Refusal> {
    let pod = find(pods, which).await?;
    let wanted = Wanted::parse(request.uri().query()).map_err(|why| refused(400, why))?;
    let streams = wanted.streams().map_err(|why| refused(400, why))?;
    let missing = format!("container {} not found in pod {}_{}", which.container, which.pod, which.namespace);
    let container = running(pods, &pod, &which.container, missing).await?;
    let (agreed, upgrade) = agree(Purpose::Command, request)?;
    // Without a terminal containerd and CRI-O do the same. With one they differ: who listens then stays.
    let own = spec::find_container(&pod, &which.container);
    let may_stay = streams.tty || own.is_none_or(|container| container.stdin_once == Some(true) || container.tty == Some(true));
    // Where the runtime ends it, only the runtime knows when all input has arrived.
    let stays = may_stay && (streams.stdout || streams.stderr) || pods.context.runtime.detaches_after_input();
    Ok((agreed, Attach { upgrade, container, streams, leaving: if stays { Leaving::Detaches } else { Leaving::DetachesAfterInput } }))
}

impl Attach {
    async fn run(self, protocol: Protocol, pods: Logs) {
        let Some(client) = open(self.upgrade, protocol, self.streams).await else { return };
        match pods.context.runtime.attach(&self.container, self.streams.stdin).await {
            Ok(process) => relay(client, process, Vec::new(), self.leaving).await,
            Err(error) => {
                let RemoteCommand { last_word, .. } = client;
                last_word.say(&Outcome::Failed(format!("error attaching to container: {error}"))).await;
            }
        }
    }
}

async fn open(upgrade: OnUpgrade, protocol: Protocol, streams: Streams) -> Option<RemoteCommand> {
    let socket = match upgrade.await {
        Ok(socket) => TokioIo::new(socket),
        Err(error) => {
            tracing::debug!(%error, "upgrading a connection");
            return None;
        }
    };
    match RemoteCommand::open(socket, protocol, streams).await {
        Ok(client) => Some(client),
        Err(error) => {
            tracing::debug!(%error, "opening the streams of a command");
            None
        }
    }
}

async fn port_forward(State(pods): State<Logs>, Path(which): Path<Which>, mut request: Request) -> Response {
    match prepare_forward(&pods, &which, &mut request).await {
        Ok((agreed, work)) => {
            tokio::spawn(work.run(agreed.protocol));
            switch(agreed.headers)
        }
        Err(refusal) => answer(refusal),
    }
}

/// Connections to pass on when the client's has been upgraded.
struct Forward {
    upgrade: OnUpgrade,
    target: Target,
    ports: Vec<u16>,
}

async fn prepare_forward(pods: &Logs, which: &Which, request: &mut Request) -> Result<(Agreed, Forward), Refusal> {
    let pod = find(pods, which).await?;
    let wanted = Wanted::parse(request.uri().query()).map_err(|why| refused(400, why))?;
    let (agreed, upgrade) = agree(Purpose::PortForward, request)?;
    if matches!(agreed.protocol, Protocol::WebSocketPorts(_)) {
        check_ports(&wanted.ports).map_err(|error| refused(400, error.to_string()))?;
    }
    let target = Target {
        runtime: Arc::clone(&pods.context.runtime),
        sandbox: pod.metadata.uid.clone().unwrap_or_default(),
        pod: format!("{}_{}", which.pod, which.namespace),
        address: wanted.outside.then(|| pod.status.as_ref().and_then(|status| status.pod_ip.clone()).unwrap_or_default()),
    };
    Ok((agreed, Forward { upgrade, target, ports: wanted.ports }))
}

impl Forward {
    async fn run(self, protocol: Protocol) {
        match self.upgrade.await {
            Ok(socket) => match PortForward::open(TokioIo::new(socket), protocol, &self.ports).await {
                Ok(client) => port_forward::forward(self.target, client).await,
                Err(error) => tracing::debug!(%error, "opening a port-forward"),
            },
            Err(error) => tracing::debug!(%error, "upgrading a connection"),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn runs_that_the_status_calls_ended() {
        let ended = |id: &str| json!({"terminated": {"exitCode": 0, "containerID": format!("piecework://{id}")}});
        let status = |name: &str, state: Value, last: Value| json!({"name": name, "image": "", "imageID": "", "ready": false, "restartCount": 0, "state": state, "lastState": last});
        let pod: Pod = piecework_codec::from_value(json!({"status": {
            "initContainerStatuses": [status("i", ended("u_i_0"), json!({}))],
            "containerStatuses": [status("a", json!({"running": {}}), ended("u_a_0"))],
        }}))
        .unwrap();
        for (id, wanted) in [("u_i_0", true), ("u_a_0", true), ("u_a_1", false)] {
            assert_eq!(says_ended(&pod, id), wanted, "{id}");
        }
        assert!(!says_ended(&Pod::default(), "u_a_0"));
    }
}
