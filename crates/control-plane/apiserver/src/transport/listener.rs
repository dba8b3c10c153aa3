//! Accepts TLS connections and serves their requests (spec/api.md 1).
//!
//! Each connection runs in its own task and is identified by its client certificate. Shutdown ends
//! all watches.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use axum::body::Body;
use futures::{
    FutureExt, StreamExt,
    future::{Either, select},
    stream::FuturesUnordered,
};
use http::{Request, Response};
use hyper::{body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    server::conn::auto,
};
use piecework_api::status::Status;
use tokio::{
    net::{TcpListener, TcpStream},
    sync::watch,
    task::JoinSet,
    time::{Instant, timeout},
};
use tokio_rustls::TlsAcceptor;

use super::pipeline::{self, Pipeline};
use crate::{
    authn,
    codec::response,
    flow_control::{intake::Intake, rejection_pacing::RejectionPacer},
    identity::Identity,
    keepalive,
    request::{
        RequestOrigin,
        connection::{Connection, Connections},
        shutdown::ShutdownSignal,
    },
};

/// Timeout for the first bytes of a TLS handshake, and again for completing it once it is admitted.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for receiving request headers, counted from the end of the previous request, so it is
/// also the idle timeout. It exceeds the clients' idle timeout (90 s in Go) to avoid closing a
/// connection just as it is reused.
pub const HEADER_READ_TIMEOUT: Duration = Duration::from_secs(100);
/// Maximum size of the request headers in bytes.
pub const MAX_HEADER_BYTES: usize = 64 * 1024;
/// Maximum concurrent requests per HTTP/2 connection.
pub const MAX_CONCURRENT_STREAMS: u32 = 250;
/// Maximum active connections. Each additional one evicts a connection of the heaviest user.
pub const MAX_CONNECTIONS: usize = 10_000;
/// File descriptors budgeted per connection; a low descriptor limit reduces the connection limit.
/// The remainder is left for streams, containers and the store.
pub const OPEN_FILES_PER_CONNECTION: usize = 3;
/// Maximum evicted connections that are still draining, capped at half the connection limit. Beyond
/// that, new connections wait in the kernel's backlog.
pub const MAX_DRAINING_CONNECTIONS: usize = 1000;
/// Pause after a failed accept (out of file descriptors).
pub const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);
/// How long in-flight requests may take to finish after shutdown or the eviction of their
/// connection.
pub const SHUTDOWN_GRACE: Duration = Duration::from_secs(10);

/// Accepts connections until `shutdown` becomes true, then gives open ones `SHUTDOWN_GRACE` to
/// finish.
pub(crate) async fn serve(
    pipeline: Arc<Pipeline>,
    listener: TcpListener,
    mut tls: rustls::ServerConfig,
    mut shutdown: watch::Receiver<bool>,
    max_connections: usize,
) -> io::Result<()> {
    // Upgrade requests arrive as HTTP/1.1, so h2 is never offered alone.
    tls.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    // Disable resumption: a resumed session keeps its original certificate, which may have expired
    // and been renewed since.
    tls.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});
    tls.send_tls13_tickets = 0;
    let acceptor = TlsAcceptor::from(Arc::new(tls));
    let (stop, stopping) = watch::channel(false);
    let intake = Intake::new();
    let max_draining = MAX_DRAINING_CONNECTIONS.min(max_connections.div_ceil(2));
    let mut tasks = JoinSet::new();
    let mut connections = Connections::default();
    loop {
        tokio::select! {
            biased;
            () = wait_for_shutdown(&mut shutdown) => break,
            // A connection whose task panicked stays in the table until it is evicted.
            Some(finished) = tasks.join_next() => finished.into_iter().for_each(
                |id| connections.remove(id)
            ),
            accepted = listener.accept(), if tasks.len() < max_connections + max_draining => match accepted {
                Ok((stream, peer)) => {
                    let (id, handle) = connections.add(peer.ip(), max_connections);
                    let serving = serve_connection(
                        pipeline.clone(),
                        (acceptor.clone(), intake.clone()),
                        (stream, peer, handle),
                        stopping.clone()
                    );
                    tasks.spawn(serving.map(move |()| id));
                }
                Err(error) => {
                    tracing::warn!(%error, "failed to accept a connection");
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                }
            },
        }
    }
    drop(listener);
    let _ = stop.send(true);
    let finished = async { while tasks.join_next().await.is_some() {} };
    if timeout(SHUTDOWN_GRACE, finished).await.is_err() {
        tracing::warn!("connections were still open after {} s", SHUTDOWN_GRACE.as_secs());
    }
    Ok(())
}

async fn serve_connection(
    pipeline: Arc<Pipeline>,
    (acceptor, intake): (TlsAcceptor, Intake),
    (stream, peer, handle): (TcpStream, SocketAddr, Connection),
    mut stopping: watch::Receiver<bool>,
) {
    // Watch events are small and must not be delayed by Nagle's algorithm.
    let _ = stream.set_nodelay(true);
    let _ = keepalive::enable(&stream);
    let handshake = async {
        // Queue only once there is data to process. Time in the queue does not count against the
        // client.
        timeout(HANDSHAKE_TIMEOUT, stream.readable()).await??;
        intake.admit_handshake(peer).await;
        timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream)).await?
    };
    let handshake = tokio::select! {
        biased;
        () = wait_for_shutdown(&mut stopping) => return,
        () = handle.evicted() => return,
        handshake = handshake => handshake,
    };
    let stream = match handshake {
        Ok(stream) => stream,
        Err(error) => {
            tracing::debug!(%error, "TLS handshake failed");
            return;
        }
    };
    // The last handshake message gets no reply, so the kernel would delay its ACK by 40 ms. Clients
    // that use Nagle's algorithm, such as kube-rs, would delay their first request just as long.
    let _ = socket2::SockRef::from(stream.get_ref().0).set_tcp_quickack(true);
    let certificate = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
    let caller = certificate
        .and_then(|certificate| authn::parse_certificate_identity(certificate))
        .map(|identity| Arc::new(identity.into_authenticated()));
    let certificate_expiry =
        certificate.and_then(|certificate| authn::parse_certificate_expiry(certificate));
    let state = Arc::new(ConnectionService {
        pipeline,
        intake,
        caller,
        certificate_expiry,
        peer,
        connection: handle.clone(),
        stop: ShutdownSignal(stopping.clone()),
        pacer: RejectionPacer::default(),
    });
    // Boxed because hyper moves the future several times.
    let service = service_fn(move |request| Box::pin(Arc::clone(&state).handle(request)));
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_READ_TIMEOUT)
        .max_buf_size(MAX_HEADER_BYTES);
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_header_list_size(MAX_HEADER_BYTES as u32)
        .max_concurrent_streams(MAX_CONCURRENT_STREAMS)
        .keep_alive_interval(HTTP2_PING_INTERVAL);
    let serving = builder.serve_connection_with_upgrades(TokioIo::new(stream), service);
    tokio::pin!(serving);
    let close_signal = async {
        tokio::select! {
            biased;
            () = handle.aborted() => CloseMode::Immediate,
            () = handle.evicted() => CloseMode::Graceful,
            () = wait_for_shutdown(&mut stopping) => CloseMode::Graceful,
        }
    };
    // `FuturesUnordered` polls it only when it is woken itself, not on every request wakeup.
    let mut close_signal = FuturesUnordered::from_iter([close_signal]);
    let result = match select(serving.as_mut(), close_signal.select_next_some()).await {
        Either::Left((result, _)) => Ok(result),
        Either::Right((CloseMode::Immediate, _)) => return,
        Either::Right((CloseMode::Graceful, _)) => {
            serving.as_mut().graceful_shutdown();
            timeout(SHUTDOWN_GRACE, serving).await
        }
    };
    if let Ok(Err(error)) = result {
        tracing::debug!(%error, "connection closed with an error");
    }
}

enum CloseMode {
    Immediate,
    Graceful,
}

/// The state shared by the requests of one connection.
struct ConnectionService {
    pipeline: Arc<Pipeline>,
    intake: Intake,
    /// The identity in the client certificate.
    caller: Option<Arc<Identity>>,
    /// Unix timestamp in seconds. The handshake checks it, but a connection can outlive the
    /// certificate.
    certificate_expiry: Option<i64>,
    peer: SocketAddr,
    connection: Connection,
    stop: ShutdownSignal,
    pacer: RejectionPacer,
}

impl ConnectionService {
    async fn handle(self: Arc<Self>, request: Request<Incoming>) -> Result<Response<Body>, !> {
        let ConnectionService {
            pipeline,
            intake,
            caller,
            certificate_expiry,
            peer,
            connection,
            stop,
            pacer,
        } = &*self;
        let received_at = Instant::now();
        if certificate_expiry.is_some_and(|end| pipeline.now().as_second() > end) {
            // Force a reconnect, so that the client can present a renewed certificate.
            connection.evict();
            return Ok(response::from_error(&Status::unauthorized().into(), request.headers()));
        }
        let request = request.map(Body::new);
        intake.admit_request(caller.as_deref(), *peer, request.headers(), connection).await;
        let origin = RequestOrigin {
            caller: caller.clone(),
            peer: Some(*peer),
            connection: Some(connection.clone()),
            stop: Some(stop.clone()),
        };
        let response = pipeline::handle(Arc::clone(pipeline), origin, request).await;
        if let Some(send_at) = pacer.schedule(&response, received_at) {
            // Shutdown cuts the delay short.
            let _ = tokio::time::timeout_at(send_at, wait_for_shutdown(&mut stop.0.clone())).await;
        }
        Ok(response)
    }
}

/// How often an idle HTTP/2 connection is probed, so that a vanished client's watches end.
pub const HTTP2_PING_INTERVAL: Duration = Duration::from_secs(30);

/// Waits until the value is true or its sender is dropped.
async fn wait_for_shutdown(receiver: &mut watch::Receiver<bool>) {
    let _ = receiver.wait_for(|value| *value).await;
}
