//! Upgrades a connection to a WebSocket for watches and logs.

use axum::body::Body;
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use piecework_api::status::Status;
use piecework_streaming::{NegotiationError, negotiation::ACCEPTED_STREAM_PROTOCOL_VERSIONS};

use super::Exchange;
use crate::codec::response;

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

/// Builds the response to an upgrade request whose protocols are not acceptable.
pub(crate) fn build_rejection_response(rejection: NegotiationError) -> Response<Body> {
    let reason = if rejection.code == 403 { "Forbidden" } else { "BadRequest" };
    let code = StatusCode::from_u16(rejection.code).unwrap_or(StatusCode::BAD_REQUEST);
    let mut response =
        response::build_json(code, &Status::failure(rejection.code, reason, rejection.message));
    response
        .headers_mut()
        .insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    for name in rejection.accepted {
        response
            .headers_mut()
            .append(ACCEPTED_STREAM_PROTOCOL_VERSIONS, HeaderValue::from_static(name));
    }
    response
}
