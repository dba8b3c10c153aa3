//! The agent's HTTPS server (spec/api.md 9): `GET /containerLogs/NAMESPACE/POD/CONTAINER`, `/healthz`, and the routes of `streams`.
//!
//! Clients present a certificate of the cluster's CA, and every request passes `authorization`.

use std::collections::{BTreeSet, VecDeque};
use std::convert::Infallible;
use std::net::SocketAddr;
use std::path::Path as FilePath;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::Router;
use axum::body::Body;
use axum::extract::{Path, Query as UrlQuery, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use hyper_util::service::TowerToHyperService;
use k8s_openapi::api::core::v1::Pod;
use nix::sys::socket::{setsockopt, sockopt};
use piecework_client::informer::{Cache, object_key};
use tokio::io;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio_rustls::{TlsAcceptor, server::TlsStream};
use tokio_stream::wrappers::ReceiverStream;

use super::backlog::Room;
use super::options::Query;
use super::stream::send_log;
use super::which::{self, NoLog};
use crate::accept;
use crate::authorization::{self, Authorizer};
use crate::limits::{LOG_CHUNKS_QUEUED, LOG_END_PATIENCE, TLS_HANDSHAKE, TLS_HANDSHAKES};
use crate::resolve::container::container_id;
use crate::shell::{context::Context, follow};
use crate::streams;

/// What the handlers need.
#[derive(Clone)]
pub struct Logs {
    pub context: Arc<Context>,
    pub pods: Cache<Pod>,
    /// Told after every change of `pods`.
    pub changes: watch::Receiver<()>,
    pub kept_files: Arc<Room>,
}

impl Logs {
    /// A Pod of this node. An agent that has just started knows its Pods a moment later than it can be asked.
    pub async fn pod(&self, namespace: &str, name: &str) -> Option<Arc<Pod>> {
        self.pods.synced().await;
        self.pods.get(&format!("{namespace}/{name}"))
    }

    /// Waits a little until the Pod's status says what the end of a run's log says: whoever has read that asks for the status next.
    async fn told(&self, pod: &Pod, id: &str) {
        let mut changes = self.changes.clone();
        let key = object_key(&pod.metadata);
        let told = async {
            loop {
                changes.mark_unchanged();
                if self.pods.get(&key).is_none_or(|now| now.metadata.uid != pod.metadata.uid || streams::says_ended(&now, id)) {
                    return;
                }
                if changes.changed().await.is_err() {
                    return;
                }
            }
        };
        let _ = tokio::time::timeout(LOG_END_PATIENCE, told).await;
    }
}

/// Port 0: a free one.
pub fn bind(place: SocketAddr) -> io::Result<(TcpListener, SocketAddr)> {
    let listener = piecework_runtime::listener::bind(place)?;
    let address = listener.local_addr()?;
    Ok((listener, address))
}

pub fn router(logs: Logs) -> Router {
    Router::new()
        .route("/healthz", get(async || "ok"))
        .route("/containerLogs/{namespace}/{pod}/{container}", get(container_logs))
        .with_state(logs.clone())
        .merge(streams::router(logs))
}

/// Serves until dropped. Connections end with it.
pub async fn serve(listener: TcpListener, tls: rustls::ServerConfig, router: Router, context: &Arc<Context>) -> Infallible {
    let acceptor = TlsAcceptor::from(Arc::new(tls));
    let mut connections = JoinSet::new();
    // Any Pod can connect, also under the API server's address. So the oldest gives way: to refuse the newest would lock that one out.
    let mut handshakes: VecDeque<oneshot::Sender<()>> = VecDeque::new();
    loop {
        tokio::select! {
            biased;
            Some(_) = connections.join_next() => {}
            (socket, peer) = accept::next(&listener, "a connection of the API server") => {
                handshakes.retain(|place| !place.is_closed());
                if handshakes.len() >= TLS_HANDSHAKES {
                    handshakes.pop_front();
                }
                let (place, mut taken) = oneshot::channel();
                handshakes.push_back(place);
                prepare(&socket);
                let (acceptor, router, context) = (acceptor.clone(), router.clone(), Arc::clone(context));
                connections.spawn(async move {
                    let accepted = tokio::select! {
                        biased;
                        accepted = tokio::time::timeout(TLS_HANDSHAKE, acceptor.accept(socket)) => accepted,
                        _ = &mut taken => return tracing::debug!(%peer, "TLS handshake gave way to newer ones"),
                    };
                    let socket = match accepted {
                        Ok(Ok(socket)) => socket,
                        Ok(Err(error)) => return tracing::debug!(%peer, %error, "TLS handshake refused"),
                        Err(_) => return tracing::debug!(%peer, "TLS handshake took too long"),
                    };
                    serve_connection(socket, peer, router, &context, taken).await;
                });
            }
        }
    }
}

/// Serves one connection. It keeps its handshake slot, and can be `evicted`, until a request is
/// allowed: otherwise any certificate holder could exhaust the agent's file descriptors.
async fn serve_connection(
    socket: TlsStream<TcpStream>,
    peer: SocketAddr,
    router: Router,
    context: &Context,
    evicted: oneshot::Receiver<()>,
) {
    let chain = socket.get_ref().1.peer_certificates().unwrap_or_default();
    let authorizer = Arc::new(Authorizer::new(context.client.clone(), context.facts.node_name.clone(), chain));
    let router = router.layer(axum::middleware::from_fn_with_state(Arc::clone(&authorizer), authorization::enforce));
    let builder = auto::Builder::new(TokioExecutor::new());
    let mut connection = std::pin::pin!(builder.serve_connection_with_upgrades(TokioIo::new(socket), TowerToHyperService::new(router)));
    let result = tokio::select! {
        biased;
        result = &mut connection => result,
        () = authorizer.wait_until_allowed() => connection.await,
        _ = evicted => return tracing::debug!(%peer, "closed an unauthorized connection to accept a newer one"),
    };
    if let Err(error) = result {
        tracing::debug!(%peer, error, "a connection ended");
    }
}

fn prepare(socket: &TcpStream) {
    // The last line of a log, or a key that somebody pressed, must not wait until the one before is acknowledged.
    let _ = socket.set_nodelay(true);
    // When the API server's machine is gone, so is everybody who was attached through it. Only asking tells; the kernel does it after two
    // hours of silence.
    let _ = setsockopt(socket, sockopt::KeepAlive, &true);
}

async fn container_logs(
    State(logs): State<Logs>,
    Path((namespace, pod, container)): Path<(String, String, String)>,
    UrlQuery(query): UrlQuery<Query>,
) -> Response {
    match open(&logs, &namespace, &pod, &container, &query).await {
        Ok(body) => ([(header::CONTENT_TYPE, "text/plain")], body).into_response(),
        Err(refused) => {
            let code = StatusCode::from_u16(refused.code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
            (code, refused.message).into_response()
        }
    }
}

async fn open(logs: &Logs, namespace: &str, name: &str, container: &str, query: &Query) -> Result<Body, NoLog> {
    let missing = || NoLog { code: 404, message: format!("pods {name:?} not found") };
    let pod = logs.pod(namespace, name).await.ok_or_else(missing)?;
    let options = query.options(logs.context.clock.now()).map_err(|message| NoLog { code: 422, message })?;
    let directory = logs.context.paths.container_logs(&pod, container);
    let files = attempts(&directory).await;
    let usual = which::attempt(&pod, container, query.wants_previous(), &files)?;
    let attempt = match query.attempt {
        Some(named) if files.contains(&named) => named,
        Some(named) if named < usual => return Err(NoLog { code: 404, message: format!("the log of run {named} is not kept") }),
        _ => usual,
    };
    let path = logs.context.paths.log(&pod, container, attempt);
    let id = container_id(pod.metadata.uid.as_deref().unwrap_or_default(), container, attempt);
    let logs = logs.clone();
    let (sender, receiver) = mpsc::channel(LOG_CHUNKS_QUEUED);
    tokio::spawn(async move {
        // Not of a log that ends for another reason.
        let over = AtomicBool::new(false);
        let ended = async {
            // Also of one that the runtime does not know: it writes nothing any more.
            follow::end_of(&logs.context, &id).await;
            over.store(true, Ordering::Relaxed);
        };
        match send_log(&path, &options, &logs.kept_files, ended, &sender).await {
            Ok(()) if over.load(Ordering::Relaxed) && !sender.is_closed() => logs.told(&pod, &id).await,
            Ok(()) => {}
            // The reader may have gone.
            Err(error) => drop(sender.send(Err(error)).await),
        }
    });
    Ok(Body::from_stream(ReceiverStream::new(receiver)))
}

/// Attempts with a log file, ascending.
pub(crate) async fn attempts(directory: &FilePath) -> Vec<u32> {
    let mut found = BTreeSet::new();
    if let Ok(mut entries) = tokio::fs::read_dir(directory).await {
        while let Ok(Some(entry)) = entries.next_entry().await {
            let name = entry.file_name();
            let number: Option<u32> = name.to_str().and_then(|name| name.strip_suffix(".log")).and_then(|number| number.parse().ok());
            found.extend(number);
        }
    }
    found.into_iter().collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use nix::sys::socket::getsockopt;

    use super::*;

    #[tokio::test]
    async fn a_silent_api_server_is_asked_whether_it_is_there() {
        let (listener, address) = bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let (_caller, taken) = tokio::join!(TcpStream::connect(address), accept::next(&listener, "a connection"));
        prepare(&taken.0);
        assert!(getsockopt(&taken.0, sockopt::KeepAlive).unwrap());
    }
}
