//! HTTP routes for exec, attach and port-forward. Each handler validates the request, responds with
//! `101 Switching Protocols` and spawns a task for the connection.

use std::{future::ready, sync::Arc};

use axum::{
    Router,
    extract::{Path, Request, State},
    http::{HeaderMap, HeaderValue, StatusCode},
    response::{IntoResponse, Response},
    routing::get,
};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use k8s_openapi::api::core::v1::Pod;
use piecework_api::InvalidValue;
use piecework_batch_api::team::ACCOUNT_ANNOTATION;
use piecework_runtime::ExecSpec;
use piecework_streaming::{
    CommandOutcome, NegotiatedUpgrade, NegotiationError, PortForward, Protocol, RemoteCommand,
    SessionKind, StreamOptions, negotiate, negotiation::ACCEPTED_STREAM_PROTOCOL_VERSIONS,
    port_forward::check_ports,
};
use serde::Deserialize;

use super::{
    port_forward::{self, ForwardTarget},
    query::StreamQuery,
    relay::{OnDisconnect, relay},
};
use crate::{
    pod::spec,
    resolve::container::build_container_id,
    server::state::{ServerState, is_reported_terminated, list_attempts},
};

/// Builds the routes at the kubelet's paths. The Pod UID segment is optional.
pub fn build_router(state: ServerState) -> Router {
    Router::new()
        .route("/exec/{namespace}/{pod}/{container}", get(exec).post(exec))
        .route("/exec/{namespace}/{pod}/{uid}/{container}", get(exec).post(exec))
        .route("/attach/{namespace}/{pod}/{container}", get(attach).post(attach))
        .route("/attach/{namespace}/{pod}/{uid}/{container}", get(attach).post(attach))
        .route("/portForward/{namespace}/{pod}", get(port_forward).post(port_forward))
        .route("/portForward/{namespace}/{pod}/{uid}", get(port_forward).post(port_forward))
        .with_state(state)
}

#[derive(Debug, Deserialize)]
struct PathParams {
    namespace: String,
    pod: String,
    uid: Option<String>,
    #[serde(default)]
    container: String,
}

fn reject(code: u16, message: impl Into<String>) -> NegotiationError {
    NegotiationError { code, message: message.into(), accepted: Vec::new() }
}

fn reject_query(error: InvalidValue) -> NegotiationError {
    reject(400, error.to_string())
}

fn build_rejection_response(rejection: NegotiationError) -> Response {
    let code = StatusCode::from_u16(rejection.code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let mut headers = HeaderMap::new();
    for name in rejection.accepted {
        headers.append(ACCEPTED_STREAM_PROTOCOL_VERSIONS, HeaderValue::from_static(name));
    }
    (code, headers, rejection.message).into_response()
}

async fn find_pod(state: &ServerState, params: &PathParams) -> Result<Arc<Pod>, NegotiationError> {
    let missing = || {
        reject(404, format!("pod {:?} not found", format!("{}/{}", params.namespace, params.pod)))
    };
    let pod = state.get_pod(&params.namespace, &params.pod).await.ok_or_else(missing)?;
    match &params.uid {
        Some(uid) if pod.metadata.uid.as_ref() != Some(uid) => Err(missing()),
        _ => Ok(pod),
    }
}

/// Returns the ID of the container's running attempt, or a 404 with the message `missing`.
async fn find_running_container(
    state: &ServerState,
    pod: &Pod,
    container: &str,
    missing: String,
) -> Result<String, NegotiationError> {
    let name = pod.metadata.name.as_deref().unwrap_or_default();
    if !spec::has_container(pod, container) {
        return Err(reject(400, format!("container {container} is not valid for pod {name}")));
    }
    let attempts = list_attempts(&state.context.paths.container_logs(pod, container)).await;
    let newest = attempts.last().map(|newest| {
        build_container_id(pod.metadata.uid.as_deref().unwrap_or_default(), container, *newest)
    });
    newest.filter(|id| !is_reported_terminated(pod, id)).ok_or_else(|| reject(404, missing))
}

/// Negotiates the stream protocol and takes the request's upgrade handle.
fn negotiate_upgrade(
    purpose: SessionKind,
    request: &mut Request,
) -> Result<(NegotiatedUpgrade, OnUpgrade), NegotiationError> {
    let negotiated = negotiate(purpose, request.headers())?;
    let upgrade = request
        .extensions_mut()
        .remove::<OnUpgrade>()
        .ok_or_else(|| reject(400, "this connection cannot be upgraded"))?;
    Ok((negotiated, upgrade))
}

fn switch_protocols(headers: HeaderMap) -> Response {
    (StatusCode::SWITCHING_PROTOCOLS, headers).into_response()
}

async fn exec(
    State(state): State<ServerState>,
    Path(params): Path<PathParams>,
    mut request: Request,
) -> Response {
    match prepare_exec(&state, &params, &mut request).await {
        Ok((negotiated, session)) => {
            tokio::spawn(session.run(negotiated.protocol, state));
            switch_protocols(negotiated.headers)
        }
        Err(rejection) => build_rejection_response(rejection),
    }
}

/// An exec session that starts once the connection is upgraded.
struct ExecSession {
    upgrade: OnUpgrade,
    container: String,
    query: StreamQuery,
}

async fn prepare_exec(
    state: &ServerState,
    params: &PathParams,
    request: &mut Request,
) -> Result<(NegotiatedUpgrade, ExecSession), NegotiationError> {
    let pod = find_pod(state, params).await?;
    let query = StreamQuery::parse(request.uri().query()).map_err(reject_query)?;
    if query.command.is_empty() {
        return Err(reject(400, "you must specify at least 1 command"));
    }
    query.to_stream_options().map_err(reject_query)?;
    let container = find_running_container(
        state,
        &pod,
        &params.container,
        format!("container not found ({:?})", params.container),
    )
    .await?;
    let (negotiated, upgrade) = negotiate_upgrade(SessionKind::Command, request)?;
    Ok((negotiated, ExecSession { upgrade, container, query }))
}

impl ExecSession {
    async fn run(self, protocol: Protocol, state: ServerState) {
        let Ok(streams) = self.query.to_stream_options() else { return };
        let Some(client) = open(self.upgrade, protocol, streams).await else { return };
        let spec = ExecSpec {
            args: self.query.command.clone(),
            stdin: streams.stdin,
            tty: streams.tty,
            ..ExecSpec::default()
        };
        match state.context.runtime.exec(&self.container, &spec).await {
            Ok(process) => {
                relay(client, process, self.query.command, OnDisconnect::KeepRunning, ready(false))
                    .await
            }
            Err(error) => {
                let RemoteCommand { status, .. } = client;
                status
                    .finish(&CommandOutcome::Failed(format!(
                        "error executing command in container: {error}"
                    )))
                    .await;
            }
        }
    }
}

async fn attach(
    State(state): State<ServerState>,
    Path(params): Path<PathParams>,
    mut request: Request,
) -> Response {
    match prepare_attach(&state, &params, &mut request).await {
        Ok((negotiated, session)) => {
            tokio::spawn(session.run(negotiated.protocol, state));
            switch_protocols(negotiated.headers)
        }
        Err(rejection) => build_rejection_response(rejection),
    }
}

/// An attach session that starts once the connection is upgraded.
struct AttachSession {
    upgrade: OnUpgrade,
    container: String,
    streams: StreamOptions,
    on_disconnect: OnDisconnect,
    /// Set for a command, which must not succeed on a part of its input.
    needs_all_input: bool,
}

async fn prepare_attach(
    state: &ServerState,
    params: &PathParams,
    request: &mut Request,
) -> Result<(NegotiatedUpgrade, AttachSession), NegotiationError> {
    let pod = find_pod(state, params).await?;
    let query = StreamQuery::parse(request.uri().query()).map_err(reject_query)?;
    let streams = query.to_stream_options().map_err(reject_query)?;
    let needs_all_input = spec::find_container(&pod, &params.container).is_some_and(|container| {
        container.stdin_once == Some(true)
            && container.tty != Some(true)
            && spec::is_command(&pod, container)
    });
    let missing = format!(
        "container {} not found in pod {}_{}",
        params.container, params.pod, params.namespace
    );
    let container = find_running_container(state, &pod, &params.container, missing).await?;
    let (negotiated, upgrade) = negotiate_upgrade(SessionKind::Command, request)?;
    // Without a TTY this matches both containerd and CRI-O. With one they differ, and a client that
    // reads output stays attached.
    let container_spec = spec::find_container(&pod, &params.container);
    let may_stay = streams.tty
        || container_spec.is_none_or(|container| {
            container.stdin_once == Some(true) || container.tty == Some(true)
        });
    // If the runtime detaches on its own, only it knows when all input has been delivered.
    let stays = may_stay && (streams.stdout || streams.stderr)
        || state.context.runtime.detaches_after_input();
    Ok((
        negotiated,
        AttachSession {
            upgrade,
            needs_all_input,
            container,
            streams,
            on_disconnect: if stays {
                OnDisconnect::Detach
            } else {
                OnDisconnect::DetachAfterInput
            },
        },
    ))
}

impl AttachSession {
    async fn run(self, protocol: Protocol, state: ServerState) {
        let Some(client) = open(self.upgrade, protocol, self.streams).await else { return };
        match state.context.runtime.attach(&self.container, self.streams.stdin).await {
            Ok(process) => {
                let kill = async {
                    if self.needs_all_input {
                        let _ = state
                            .context
                            .runtime
                            .signal_container(&self.container, libc::SIGKILL)
                            .await;
                    }
                    self.needs_all_input
                };
                relay(client, process, Vec::new(), self.on_disconnect, kill).await
            }
            Err(error) => {
                let RemoteCommand { status, .. } = client;
                status
                    .finish(&CommandOutcome::Failed(format!(
                        "error attaching to container: {error}"
                    )))
                    .await;
            }
        }
    }
}

async fn open(
    upgrade: OnUpgrade,
    protocol: Protocol,
    streams: StreamOptions,
) -> Option<RemoteCommand> {
    let socket = match upgrade.await {
        Ok(socket) => TokioIo::new(socket),
        Err(error) => {
            tracing::debug!(%error, "failed to upgrade connection");
            return None;
        }
    };
    match RemoteCommand::open(socket, protocol, streams).await {
        Ok(client) => Some(client),
        Err(error) => {
            tracing::debug!(%error, "failed to open remote command streams");
            None
        }
    }
}

async fn port_forward(
    State(state): State<ServerState>,
    Path(params): Path<PathParams>,
    mut request: Request,
) -> Response {
    match prepare_forward(&state, &params, &mut request).await {
        Ok((negotiated, session)) => {
            tokio::spawn(session.run(negotiated.protocol));
            switch_protocols(negotiated.headers)
        }
        Err(rejection) => build_rejection_response(rejection),
    }
}

/// A port-forward session that starts once the connection is upgraded.
struct ForwardSession {
    upgrade: OnUpgrade,
    target: ForwardTarget,
    ports: Vec<u16>,
}

async fn prepare_forward(
    state: &ServerState,
    params: &PathParams,
    request: &mut Request,
) -> Result<(NegotiatedUpgrade, ForwardSession), NegotiationError> {
    let pod = find_pod(state, params).await?;
    let query = StreamQuery::parse(request.uri().query()).map_err(reject_query)?;
    let (negotiated, upgrade) = negotiate_upgrade(SessionKind::PortForward, request)?;
    if matches!(negotiated.protocol, Protocol::WebSocketPorts(_)) {
        check_ports(&query.ports).map_err(|error| reject(400, error.to_string()))?;
    }
    // The address of a member's host process is the node's, and only the runtime dials as them.
    let is_account_on_host = spec::find_annotation(&pod, ACCOUNT_ANNOTATION).is_some()
        && pod.spec.as_ref().is_some_and(|spec| spec.host_network == Some(true));
    let target = ForwardTarget {
        runtime: Arc::clone(&state.context.runtime),
        sandbox: pod.metadata.uid.clone().unwrap_or_default(),
        pod: format!("{}_{}", params.pod, params.namespace),
        address: (query.outside && !is_account_on_host).then(|| {
            pod.status.as_ref().and_then(|status| status.pod_ip.clone()).unwrap_or_default()
        }),
    };
    Ok((negotiated, ForwardSession { upgrade, target, ports: query.ports }))
}

impl ForwardSession {
    async fn run(self, protocol: Protocol) {
        match self.upgrade.await {
            Ok(socket) => {
                match PortForward::open(TokioIo::new(socket), protocol, &self.ports).await {
                    Ok(client) => port_forward::forward(self.target, client).await,
                    Err(error) => tracing::debug!(%error, "failed to open port-forward streams"),
                }
            }
            Err(error) => tracing::debug!(%error, "failed to upgrade connection"),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn detects_terminated_attempts_in_status() {
        let terminated = |id: &str| {
            json!({
                "terminated": {"exitCode": 0, "containerID": format!("piecework://{id}")},
            })
        };
        let status = |name: &str, state: Value, last: Value| {
            json!({
                "name": name,
                "image": "",
                "imageID": "",
                "ready": false,
                "restartCount": 0,
                "state": state,
                "lastState": last,
            })
        };
        let pod: Pod = piecework_codec::from_value(json!({"status": {
            "initContainerStatuses": [status("i", terminated("u_i_0"), json!({}))],
            "containerStatuses": [status("a", json!({"running": {}}), terminated("u_a_0"))],
        }}))
        .unwrap();
        for (id, expected) in [("u_i_0", true), ("u_a_0", true), ("u_a_1", false)] {
            assert_eq!(is_reported_terminated(&pod, id), expected, "{id}");
        }
        assert!(!is_reported_terminated(&Pod::default(), "u_a_0"));
    }
}
