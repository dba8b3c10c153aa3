//! TLS listeners (spec/api.md 1).
//!
//! In: a bound listener. Out: requests with the identity of the connection's certificate. Never: one connection that holds up another; an
//! open watch after shutdown.

use std::{convert::Infallible, io, net::SocketAddr, sync::Arc, time::Duration};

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
    flow_control::{intake::Intake, rejection_pacing::Refusals},
    identity::Identity,
    keepalive,
    request::{
        Origin,
        connection::{Connection, Connections},
        shutdown::Stop,
    },
};

/// How long a TLS handshake may take to begin, and then from its turn on.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the head of a request may take to arrive, counted from the end of the request before it: so also how long a connection may
/// rest. Longer than clients keep one (90 s in Go), or a request would now and then meet a connection that is just being closed.
pub const HEADER_READ_TIMEOUT: Duration = Duration::from_secs(100);
/// Largest head of a request, in bytes.
pub const MAX_HEADER_BYTES: usize = 64 * 1024;
/// Most requests at once on one HTTP/2 connection.
pub const MAX_CONCURRENT_STREAMS: u32 = 250;
/// Most connections that may stay. For each further one, one of whoever has most is asked to leave.
pub const MAX_CONNECTIONS: usize = 10_000;
/// Fewer where the process may not open so many files for each: the others are for streams, containers and the store.
pub const OPEN_FILES_PER_CONNECTION: usize = 3;
/// Connections that are finishing their requests after they were asked to leave, and at most half as many as may stay; beyond them new ones
/// wait in the kernel's queue.
pub const LEAVING_CONNECTIONS: usize = 1000;
/// Pause after a failed accept (out of file descriptors).
pub const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);
/// How long running requests may take to end after shutdown began, or after their connection was asked to leave.
pub const SHUTDOWN_GRACE: Duration = Duration::from_secs(10);

pub(crate) async fn serve(
    pipeline: Arc<Pipeline>,
    listener: TcpListener,
    mut tls: rustls::ServerConfig,
    mut shutdown: watch::Receiver<bool>,
    most_connections: usize,
) -> io::Result<()> {
    // Upgrade requests arrive as HTTP/1.1, so h2 is never offered alone.
    tls.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    // A resumed session has the certificate of its first connection, which may have ended and been renewed since.
    (tls.session_storage, tls.send_tls13_tickets) = (Arc::new(rustls::server::NoServerSessionStorage {}), 0);
    let acceptor = TlsAcceptor::from(Arc::new(tls));
    let (stop, stopping) = watch::channel(false);
    let (intake, leaving) = (Intake::new(), LEAVING_CONNECTIONS.min(most_connections.div_ceil(2)));
    let (mut tasks, mut connections) = (JoinSet::new(), Connections::default());
    loop {
        tokio::select! {
            biased;
            () = turned_true(&mut shutdown) => break,
            // One that has panicked stays in the table until it is displaced.
            Some(ended) = tasks.join_next() => ended.into_iter().for_each(|number| connections.remove(number)),
            accepted = listener.accept(), if tasks.len() < most_connections + leaving => match accepted {
                Ok((stream, peer)) => {
                    let (number, own) = connections.add(peer.ip(), most_connections);
                    let served = connection(pipeline.clone(), (acceptor.clone(), intake.clone()), (stream, peer, own), stopping.clone());
                    tasks.spawn(served.map(move |()| number));
                }
                Err(error) => {
                    tracing::warn!(%error, "accepting a connection");
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                }
            },
        }
    }
    drop(listener);
    let _ = stop.send(true);
    let ended = async { while tasks.join_next().await.is_some() {} };
    if timeout(SHUTDOWN_GRACE, ended).await.is_err() {
        tracing::warn!("connections were still open after {} s", SHUTDOWN_GRACE.as_secs());
    }
    Ok(())
}

async fn connection(
    pipeline: Arc<Pipeline>,
    (acceptor, intake): (TlsAcceptor, Intake),
    (stream, peer, own): (TcpStream, SocketAddr, Connection),
    mut stopping: watch::Receiver<bool>,
) {
    // Events of a watch are small and must not wait for each other.
    let _ = stream.set_nodelay(true);
    let _ = keepalive::of_client(&stream);
    let handshake = async {
        // Its turn is for when there is something to work on, and how long that takes to come is not the client's fault.
        timeout(HANDSHAKE_TIMEOUT, stream.readable()).await??;
        intake.handshake(peer).await;
        timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream)).await?
    };
    let handshake = tokio::select! {
        biased;
        () = turned_true(&mut stopping) => return,
        () = own.displaced() => return,
        handshake = handshake => handshake,
    };
    let stream = match handshake {
        Ok(stream) => stream,
        Err(error) => {
            tracing::debug!(%error, "TLS handshake");
            return;
        }
    };
    // Nothing answers the last message of the handshake, so the kernel would acknowledge it 40 ms later. Clients that hold a small packet
    // back until then, as kube-rs does, would send their first request as late.
    let _ = socket2::SockRef::from(stream.get_ref().0).set_tcp_quickack(true);
    let certificate = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
    let caller = certificate.and_then(|certificate| authn::from_certificate(certificate)).map(|identity| Arc::new(identity.known()));
    let certificate_end = certificate.and_then(|certificate| authn::end_of_certificate(certificate));
    let requests = Arc::new(Requests {
        pipeline,
        intake,
        caller,
        certificate_end,
        peer,
        connection: own.clone(),
        stop: Stop(stopping.clone()),
        refusals: Refusals::default(),
    });
    // In a box: hyper moves it several times.
    let service = service_fn(move |request| Box::pin(Arc::clone(&requests).answer(request)));
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder.http1().timer(TokioTimer::new()).header_read_timeout(HEADER_READ_TIMEOUT).max_buf_size(MAX_HEADER_BYTES);
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_header_list_size(MAX_HEADER_BYTES as u32)
        .max_concurrent_streams(MAX_CONCURRENT_STREAMS)
        .keep_alive_interval(HTTP2_PING_INTERVAL);
    let served = builder.serve_connection_with_upgrades(TokioIo::new(stream), service);
    tokio::pin!(served);
    let ending = async {
        tokio::select! {
            biased;
            () = own.hung_up() => Ending::AtOnce,
            () = own.displaced() => Ending::AfterRequests,
            () = turned_true(&mut stopping) => Ending::AfterRequests,
        }
    };
    // So it is polled only when it was woken itself, and not whenever a request was.
    let mut ending = FuturesUnordered::from_iter([ending]);
    let ended = match select(served.as_mut(), ending.select_next_some()).await {
        Either::Left((result, _)) => Ok(result),
        Either::Right((Ending::AtOnce, _)) => return,
        Either::Right((Ending::AfterRequests, _)) => {
            served.as_mut().graceful_shutdown();
            timeout(SHUTDOWN_GRACE, served).await
        }
    };
    if let Ok(Err(error)) = ended {
        tracing::debug!(%error, "connection");
    }
}

enum Ending {
    AtOnce,
    AfterRequests,
}

/// What the requests of one connection share.
struct Requests {
    pipeline: Arc<Pipeline>,
    intake: Intake,
    /// Whom the certificate names.
    caller: Option<Arc<Identity>>,
    /// In seconds since 1970. The handshake has looked at it, but a connection may last longer.
    certificate_end: Option<i64>,
    peer: SocketAddr,
    connection: Connection,
    stop: Stop,
    refusals: Refusals,
}

impl Requests {
    async fn answer(self: Arc<Self>, request: Request<Incoming>) -> Result<Response<Body>, Infallible> {
        let Requests { pipeline, intake, caller, certificate_end, peer, connection, stop, refusals } = &*self;
        let came = Instant::now();
        if certificate_end.is_some_and(|end| pipeline.now().as_second() > end) {
            // Who has a new one shows it with the next connection.
            connection.displace();
            return Ok(response::failure(&Status::unauthorized().into(), request.headers()));
        }
        let request = request.map(Body::new);
        intake.request(caller.as_deref(), *peer, request.headers(), connection).await;
        let origin = Origin { caller: caller.clone(), peer: Some(*peer), connection: Some(connection.clone()), stop: Some(stop.clone()) };
        let response = pipeline::handle(Arc::clone(pipeline), origin, request).await;
        if let Some(turn) = refusals.turn(&response, came) {
            // Or sooner, when the server ends.
            let _ = tokio::time::timeout_at(turn, turned_true(&mut stop.0.clone())).await;
        }
        Ok(response)
    }
}

/// How often an idle HTTP/2 connection is probed, so that a vanished client's watches end.
pub const HTTP2_PING_INTERVAL: Duration = Duration::from_secs(30);

/// Returns when the value is true, or can never become so because its sender is gone.
async fn turned_true(receiver: &mut watch::Receiver<bool>) {
    let _ = receiver.wait_for(|value| *value).await;
}
