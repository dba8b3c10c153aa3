//! Long answers as the messages of a WebSocket: watches and logs.
//!
//! In: the head that agrees to it, and who sends. Out: `101`; the socket goes to the sender. Never: a socket that outlives its connection.

use axum::body::Body;
use http::{HeaderMap, Response, StatusCode};
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;

use super::Exchange;

pub(crate) fn switch<F: Future<Output = ()> + Send>(
    exchange: &Exchange<'_>,
    head: HeaderMap,
    upgrade: OnUpgrade,
    send: impl FnOnce(TokioIo<Upgraded>) -> F + Send + 'static,
) -> Response<Body> {
    let connection = exchange.request.connection.clone().unwrap_or_default();
    tokio::spawn(async move {
        match upgrade.await {
            Ok(upgraded) => tokio::select! {
                biased;
                () = connection.hung_up() => {}
                () = send(TokioIo::new(upgraded)) => {}
            },
            Err(error) => tracing::debug!(%error, "switching to a WebSocket"),
        }
    });
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    *response.headers_mut() = head;
    response
}
