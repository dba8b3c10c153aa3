//! OpenAPI documents (spec/api.md 3.4).
//!
//! In: documents of the api crate. Out: responses with ETags. Never: JSON of v2 for a client that did not ask for JSON: old kubectl stops
//! on it.

use std::sync::OnceLock;

use axum::body::Body;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use piecework_api::{openapi, status::Status};

use super::discovery::Document;
use crate::{
    codec::{negotiation, response},
    error::{Failure, Outcome},
    request::query::Query,
};

/// Clients ask for this, or for a spelling with `@` in place of the dot before `v1.0`; but kubectl 1.27 and 1.28 cannot parse a
/// Content-Type with an `@` (seen: "mime: unexpected content after media subtype"), so the answer always has the dot.
const V2_TYPE: &str = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf";
const V2_TYPE_AT: &str = "application/com.github.proto-openapi.spec.v2@v1.0+protobuf";

/// `/openapi/v2`: JSON, or protobuf where that is asked for by name (kubectl does).
pub(crate) fn v2(headers: &HeaderMap) -> Outcome<Response<Body>> {
    static PROTOBUF: OnceLock<Document> = OnceLock::new();
    static JSON: OnceLock<Document> = OnceLock::new();
    let protobuf = || PROTOBUF.get_or_init(|| Document::new(V2_TYPE, openapi::v2_protobuf().to_vec()));
    let json = || JSON.get_or_init(|| Document::new("application/json", openapi::v2_text().as_bytes().to_vec()));
    for clause in negotiation::clauses(headers) {
        let document = match &*clause.media {
            V2_TYPE | V2_TYPE_AT => protobuf(),
            _ if clause.is_json() => json(),
            _ => continue,
        };
        return Ok(document.response(headers));
    }
    Err(Status::not_acceptable(&["application/json", V2_TYPE, V2_TYPE_AT]).into())
}

/// `/openapi/v3`
pub(crate) fn v3_index(headers: &HeaderMap) -> Response<Body> {
    Document::new("application/json", openapi::v3_index().to_string().into_bytes()).response(headers)
}

/// `/openapi/v3/PATH`: cached for ever when the client names the hash it wants and that is the current one.
pub(crate) fn v3(path: &str, headers: &HeaderMap, query: &Query) -> Outcome<Response<Body>> {
    let Some((document, hash)) = openapi::v3_text(path) else { return Err(Failure::PageNotFound) };
    let etag = HeaderValue::from_str(&format!("\"{hash}\"")).unwrap_or(HeaderValue::from_static("\"0\""));
    let known = headers.get(header::IF_NONE_MATCH).is_some_and(|sent| *sent == etag);
    let mut response = if known {
        let mut response = Response::new(Body::empty());
        *response.status_mut() = StatusCode::NOT_MODIFIED;
        response
    } else {
        response::with_type(StatusCode::OK, "application/json", Bytes::from_static(document.as_bytes()))
    };
    let current = query.get("hash") == Some(hash);
    let caching = if current { "public, immutable, max-age=31536000" } else { "no-cache, private" };
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static(caching));
    response.headers_mut().insert(header::ETAG, etag);
    response.headers_mut().insert(header::VARY, HeaderValue::from_static("Accept"));
    Ok(response)
}
