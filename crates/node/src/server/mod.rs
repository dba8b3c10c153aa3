//! The agent's HTTPS server (spec/api.md 9): `GET /containerLogs/NAMESPACE/POD/CONTAINER`, `/healthz`, and the routes of `streams`.
//!
//! Clients present a certificate of the cluster's CA, and every request passes `authorization`.

mod authorization;
mod logs;
mod state;
mod streams;

use std::collections::VecDeque;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;

use axum::Router;
use axum::routing::get;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use hyper_util::service::TowerToHyperService;
use nix::sys::socket::{setsockopt, sockopt};
use tokio::io;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio_rustls::{TlsAcceptor, server::TlsStream};

use crate::accept;
use crate::context::Context;
use crate::limits::{TLS_HANDSHAKE, TLS_HANDSHAKES};
use authorization::Authorizer;
pub use state::Logs;

/// Port 0: a free one.
pub fn bind(place: SocketAddr) -> io::Result<(TcpListener, SocketAddr)> {
    let listener = piecework_runtime::listener::bind(place)?;
    let address = listener.local_addr()?;
    Ok((listener, address))
}

pub fn router(logs: Logs) -> Router {
    Router::new()
        .route("/healthz", get(async || "ok"))
        .route("/containerLogs/{namespace}/{pod}/{container}", get(logs::container_logs))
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
