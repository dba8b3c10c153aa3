//! The agent's HTTPS server (spec/api.md 9): `GET /containerLogs/NAMESPACE/POD/CONTAINER`,
//! `/healthz`, and the routes of `usage` and `streams`.
//!
//! Clients present a certificate of the cluster's CA, and every request passes `authorization`.

mod authorization;
mod logs;
mod state;
mod streams;
mod usage;

use std::{collections::VecDeque, net::SocketAddr, sync::Arc};

use authorization::Authorizer;
use axum::{Router, routing::get};
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    server::conn::auto,
    service::TowerToHyperService,
};
use piecework_api::metrics::{COUNTERS_PATH, REPORT_PATH};
use rustix::net::sockopt;
pub use state::ServerState;
use tokio::{
    io,
    net::{TcpListener, TcpStream},
    sync::oneshot,
    task::JoinSet,
};
use tokio_rustls::{TlsAcceptor, server::TlsStream};

use crate::{
    accept,
    context::Context,
    limits::{MAX_TLS_HANDSHAKES, TLS_HANDSHAKE_TIMEOUT},
};

/// Binds the server's listener and returns its address. Port 0 picks a free port.
pub fn bind(requested: SocketAddr) -> io::Result<(TcpListener, SocketAddr)> {
    let listener = piecework_runtime::listener::bind(requested)?;
    let address = listener.local_addr()?;
    Ok((listener, address))
}

/// Builds the router for all endpoints.
pub fn build_router(state: ServerState) -> Router {
    Router::new()
        .route("/healthz", get(async || "ok"))
        .route("/containerLogs/{namespace}/{pod}/{container}", get(logs::serve_container_logs))
        .route(REPORT_PATH, get(usage::serve_report))
        .route(COUNTERS_PATH, get(usage::serve_counters))
        .with_state(state.clone())
        .merge(streams::build_router(state))
}

/// Serves connections. Dropping the future closes them.
pub async fn serve(
    listener: TcpListener,
    tls: rustls::ServerConfig,
    router: Router,
    context: &Arc<Context>,
) -> ! {
    let acceptor = TlsAcceptor::from(Arc::new(tls));
    let mut connections = JoinSet::new();
    // Any Pod can connect, even from the API server's address. Evict the oldest handshake, because
    // rejecting new ones would let a Pod lock the API server out.
    let mut handshakes: VecDeque<oneshot::Sender<()>> = VecDeque::new();
    loop {
        tokio::select! {
            biased;
            Some(_) = connections.join_next() => {}
            (socket, peer) = accept::next_connection(&listener, "an HTTPS connection") => {
                handshakes.retain(|slot| !slot.is_closed());
                if handshakes.len() >= MAX_TLS_HANDSHAKES {
                    handshakes.pop_front();
                }
                let (slot, mut evicted) = oneshot::channel();
                handshakes.push_back(slot);
                configure_socket(&socket);
                let acceptor = acceptor.clone();
                let router = router.clone();
                let context = Arc::clone(context);
                connections.spawn(async move {
                    let accepted = tokio::select! {
                        biased;
                        accepted = tokio::time::timeout(
                            TLS_HANDSHAKE_TIMEOUT,
                            acceptor.accept(socket)
                        ) => accepted,
                        _ = &mut evicted => return tracing::debug!(
                            %peer,
                            "aborted TLS handshake to accept a newer connection"
                        ),
                    };
                    let socket = match accepted {
                        Ok(Ok(socket)) => socket,
                        Ok(Err(error)) => {
                            return tracing::debug!(
                                %peer,
                                %error,
                                "TLS handshake failed"
                            );
                        }
                        Err(_) => return tracing::debug!(%peer, "TLS handshake timed out"),
                    };
                    serve_connection(socket, peer, router, &context, evicted).await;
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
    let authorizer =
        Arc::new(Authorizer::new(context.client.clone(), context.facts.node_name.clone(), chain));
    let router = router.layer(axum::middleware::from_fn_with_state(
        Arc::clone(&authorizer),
        authorization::enforce,
    ));
    let builder = auto::Builder::new(TokioExecutor::new());
    let mut connection = std::pin::pin!(
        builder
            .serve_connection_with_upgrades(TokioIo::new(socket), TowerToHyperService::new(router))
    );
    let result = tokio::select! {
        biased;
        result = &mut connection => result,
        () = authorizer.wait_until_allowed() => connection.await,
        _ = evicted => return tracing::debug!(
            %peer,
            "closed an unauthorized connection to accept a newer one"
        ),
    };
    if let Err(error) = result {
        tracing::debug!(%peer, error, "connection closed with an error");
    }
}

fn configure_socket(socket: &TcpStream) {
    // Log lines and keystrokes must not wait for the previous segment's ACK.
    let _ = socket.set_nodelay(true);
    // Keepalive detects a dead API server host, and thus its attached clients, after two idle
    // hours.
    let _ = sockopt::set_socket_keepalive(socket, true);
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[tokio::test]
    async fn enables_tcp_keepalive() {
        let (listener, address) = bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let (_caller, accepted) = tokio::join!(
            TcpStream::connect(address),
            accept::next_connection(&listener, "a connection")
        );
        configure_socket(&accepted.0);
        assert!(sockopt::socket_keepalive(&accepted.0).unwrap());
    }
}
