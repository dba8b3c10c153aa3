//! Continues a download that was interrupted (RFC 9110, section 14).
//!
//! Only `Range: bytes=OFFSET-` is supported. The status 206 tells a client that it was.

use axum::body::Body;
use http::{HeaderValue, Response, StatusCode, header};

use crate::handlers::Exchange;

/// Returns where the response should start. Any other kind of range gets the whole of it.
pub(super) fn parse_offset(exchange: &Exchange<'_>) -> u64 {
    let range = exchange.request.headers.get(header::RANGE).and_then(|range| range.to_str().ok());
    let offset = range.and_then(|text| text.strip_prefix("bytes=")?.strip_suffix('-'));
    offset.and_then(|offset| offset.parse().ok()).unwrap_or(0)
}

/// Marks a response that leaves out the first `offset` of `size` bytes.
pub(super) fn mark_partial(response: &mut Response<Body>, offset: u64, size: u64) {
    let (status, range) = match offset {
        0 => return,
        _ if offset < size => (StatusCode::PARTIAL_CONTENT, format!("{offset}-{}", size - 1)),
        _ => (StatusCode::RANGE_NOT_SATISFIABLE, "*".to_owned()),
    };
    *response.status_mut() = status;
    let range = HeaderValue::try_from(format!("bytes {range}/{size}"));
    response.headers_mut().extend(range.ok().map(|range| (header::CONTENT_RANGE, range)));
}
