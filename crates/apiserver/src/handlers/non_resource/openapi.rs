//! Serves the OpenAPI documents with ETags (spec/api.md 3.4).
//!
//! The v2 document is sent as JSON only if the client accepts JSON, because old kubectl versions
//! fail on it.

use std::sync::OnceLock;

use axum::body::Body;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use piecework_api::{openapi, status::Status};

use super::discovery::Document;
use crate::{
    codec::{negotiation, response},
    error::{ApiError, ApiResult},
    request::query::Query,
};

/// Clients request this type or `V2_TYPE_AT`. Responses always use this one, because kubectl 1.27
/// and 1.28 cannot parse an `@` in a Content-Type ("mime: unexpected content after media subtype").
const V2_TYPE: &str = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf";
const V2_TYPE_AT: &str = "application/com.github.proto-openapi.spec.v2@v1.0+protobuf";

/// Serves `/openapi/v2` as JSON, or as protobuf if requested explicitly, as kubectl does.
pub(crate) fn serve_v2(headers: &HeaderMap) -> ApiResult<Response<Body>> {
    static PROTOBUF: OnceLock<Document> = OnceLock::new();
    static JSON: OnceLock<Document> = OnceLock::new();
    let protobuf =
        || PROTOBUF.get_or_init(|| Document::new(V2_TYPE, openapi::v2_protobuf().to_vec()));
    let json = || {
        JSON.get_or_init(|| {
            Document::new("application/json", openapi::v2_text().as_bytes().to_vec())
        })
    };
    for clause in negotiation::parse_clauses(headers) {
        let document = match &*clause.media {
            V2_TYPE | V2_TYPE_AT => protobuf(),
            _ if clause.is_json() => json(),
            _ => continue,
        };
        return Ok(document.respond(headers));
    }
    Err(Status::not_acceptable(&["application/json", V2_TYPE, V2_TYPE_AT]).into())
}

/// Serves `/openapi/v3`.
pub(crate) fn serve_v3_index(headers: &HeaderMap) -> Response<Body> {
    Document::new("application/json", openapi::build_v3_index().to_string().into_bytes())
        .respond(headers)
}

/// Serves `/openapi/v3/PATH`. The response is marked immutable if the request has the current hash.
pub(crate) fn serve_v3(
    path: &str,
    headers: &HeaderMap,
    query: &Query,
) -> ApiResult<Response<Body>> {
    let Some((document, hash)) = openapi::v3_text(path) else { return Err(ApiError::PageNotFound) };
    let etag =
        HeaderValue::from_str(&format!("\"{hash}\"")).unwrap_or(HeaderValue::from_static("\"0\""));
    let etag_matches = headers.get(header::IF_NONE_MATCH).is_some_and(|sent| *sent == etag);
    let mut response = if etag_matches {
        let mut response = Response::new(Body::empty());
        *response.status_mut() = StatusCode::NOT_MODIFIED;
        response
    } else {
        response::from_bytes(
            StatusCode::OK,
            "application/json",
            Bytes::from_static(document.as_bytes()),
        )
    };
    let current = query.get("hash") == Some(hash);
    let caching = if current { "public, immutable, max-age=31536000" } else { "no-cache, private" };
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static(caching));
    response.headers_mut().insert(header::ETAG, etag);
    response.headers_mut().insert(header::VARY, HeaderValue::from_static("Accept"));
    Ok(response)
}
