//! Serves the OpenAPI documents with ETags (spec/api.md 3.4).
//!
//! The v2 document is sent as JSON only if the client accepts JSON, because old kubectl versions
//! fail on it.

use std::{collections::BTreeMap, sync::OnceLock};

use axum::body::Body;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use parking_lot::Mutex;
use piecework_api::{kinds::KindSet, status::Status};
use piecework_serving::openapi;

use super::discovery::{Catalog, Document};
use crate::{
    codec::{negotiation, response},
    error::{ApiError, ApiResult},
    offload,
    request::query::Query,
};

/// Clients request this type or `V2_TYPE_AT`. Responses always use this one, because kubectl 1.27
/// and 1.28 cannot parse an `@` in a Content-Type ("mime: unexpected content after media subtype").
const V2_TYPE: &str = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf";
const V2_TYPE_AT: &str = "application/com.github.proto-openapi.spec.v2@v1.0+protobuf";

/// The OpenAPI documents that were built for one set of kinds.
#[derive(Default)]
pub(super) struct OpenApiCache {
    v2_json: OnceLock<Document>,
    v2_protobuf: OnceLock<Document>,
    /// The text and hash of group versions with custom kinds, by path.
    v3: Mutex<BTreeMap<String, (Bytes, String)>>,
}

fn find_custom_v3(catalog: &Catalog, path: &str) -> Option<(Bytes, String)> {
    offload::compute(offload::LARGE_BYTES, || {
        // Held while building, so that concurrent requests build a document once.
        let mut documents = catalog.openapi.v3.lock();
        if !documents.contains_key(path) {
            let (text, hash) = openapi::build_custom_v3(&catalog.kinds, path)?;
            documents.insert(path.to_owned(), (text.into(), hash));
        }
        documents.get(path).cloned()
    })
}

fn get_or_build(cell: &OnceLock<Document>, build: impl FnOnce() -> Document) -> &Document {
    cell.get().unwrap_or_else(|| offload::compute(offload::LARGE_BYTES, || cell.get_or_init(build)))
}

/// Serves `/openapi/v2` as JSON, or as protobuf if requested explicitly, as kubectl does.
pub(crate) fn serve_v2(catalog: &Catalog, headers: &HeaderMap) -> ApiResult<Response<Body>> {
    let protobuf = || Document::new(V2_TYPE, openapi::build_v2_protobuf(&catalog.kinds));
    let json =
        || Document::new("application/json", openapi::build_v2(&catalog.kinds).to_string().into());
    for clause in negotiation::parse_clauses(headers) {
        let document = match &*clause.media {
            V2_TYPE | V2_TYPE_AT => get_or_build(&catalog.openapi.v2_protobuf, protobuf),
            _ if clause.is_json() => get_or_build(&catalog.openapi.v2_json, json),
            _ => continue,
        };
        return Ok(document.respond(headers));
    }
    Err(Status::not_acceptable(&["application/json", V2_TYPE, V2_TYPE_AT]).into())
}

/// Serves `/openapi/v3`.
pub(crate) fn serve_v3_index(kinds: &KindSet, headers: &HeaderMap) -> Response<Body> {
    Document::new("application/json", openapi::build_v3_index(kinds).to_string().into_bytes())
        .respond(headers)
}

/// Serves `/openapi/v3/PATH`. The response is marked immutable if the request has the current hash.
pub(crate) fn serve_v3(
    catalog: &Catalog,
    path: &str,
    headers: &HeaderMap,
    query: &Query,
) -> ApiResult<Response<Body>> {
    let built_in = openapi::v3_text(path).map(|(text, hash)| (Bytes::from(text), hash.to_owned()));
    let (document, hash) =
        built_in.or_else(|| find_custom_v3(catalog, path)).ok_or(ApiError::PageNotFound)?;
    let etag =
        HeaderValue::from_str(&format!("\"{hash}\"")).unwrap_or(HeaderValue::from_static("\"0\""));
    let etag_matches = headers.get(header::IF_NONE_MATCH).is_some_and(|sent| *sent == etag);
    let mut response = if etag_matches {
        let mut response = Response::new(Body::empty());
        *response.status_mut() = StatusCode::NOT_MODIFIED;
        response
    } else {
        response::from_bytes(StatusCode::OK, "application/json", document)
    };
    let current = query.get("hash") == Some(hash.as_str());
    let caching = if current { "public, immutable, max-age=31536000" } else { "no-cache, private" };
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static(caching));
    response.headers_mut().insert(header::ETAG, etag);
    response.headers_mut().insert(header::VARY, HeaderValue::from_static("Accept"));
    Ok(response)
}
