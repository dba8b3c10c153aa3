//! Upgrades a connection to a WebSocket for watches and logs.

use axum::body::Body;
use http::{HeaderMap, Response, StatusCode};
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;

use super::Exchange;

/// Returns the `101` response and runs `send` on the upgraded socket until it finishes or the
/// connection is closed.
pub(crate) fn accept<F: Future<Output = ()> + Send>(
    exchange: &Exchange<'_>,
    headers: HeaderMap,
    upgrade: OnUpgrade,
    send: impl FnOnce(TokioIo<Upgraded>) -> F + Send + 'static,
) -> Response<Body> {
    let connection = exchange.request.connection.clone().unwrap_or_default();
    tokio::spawn(async move {
        match upgrade.await {
            Ok(upgraded) => tokio::select! {
                biased;
                () = connection.aborted() => {}
                () = send(TokioIo::new(upgraded)) => {}
            },
            Err(error) => tracing::debug!(%error, "failed to upgrade to a WebSocket"),
        }
    });
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    *response.headers_mut() = headers;
    response
}
