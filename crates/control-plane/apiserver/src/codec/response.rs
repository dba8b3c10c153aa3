//! Builds HTTP responses with the headers described in spec/api.md 1.

use std::{collections::HashSet, sync::Arc};

use axum::body::Body;
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, header};
use http_body::Body as _;
use piecework_api::status::Status;
use piecework_json::Value;
use piecework_serving::protobuf;
use serde::Serialize;

use super::negotiation::{self, Encoding, PROTOBUF, YAML};
use crate::{
    error::ApiError,
    storage::{cache::DecodedObject, object_json},
};

/// Maximum number of `Warning` headers per response. The rest are dropped, because clients limit
/// header size.
pub const MAX_WARNINGS: usize = 50;
/// Maximum length of a warning in bytes.
pub const MAX_WARNING_BYTES: usize = 1024;

pub(crate) const AUDIT_ID: HeaderName = HeaderName::from_static("audit-id");

/// A handler's response before it is encoded.
#[derive(Debug)]
pub(crate) struct ApiResponse {
    pub(crate) code: StatusCode,
    pub(crate) body: ResponseBody,
    pub(crate) warnings: Vec<String>,
}

/// The body of an `ApiResponse`.
#[derive(Debug)]
pub(crate) enum ResponseBody {
    Owned(Value),
    /// A cached object, whose encoded bytes are shared with watchers.
    Shared(Arc<DecodedObject>),
}

impl From<Value> for ResponseBody {
    fn from(value: Value) -> Self {
        ResponseBody::Owned(value)
    }
}

impl ApiResponse {
    pub(crate) fn ok(body: impl Into<ResponseBody>) -> Self {
        ApiResponse { code: StatusCode::OK, body: body.into(), warnings: Vec::new() }
    }

    pub(crate) fn created(body: impl Into<ResponseBody>) -> Self {
        ApiResponse { code: StatusCode::CREATED, body: body.into(), warnings: Vec::new() }
    }

    pub(crate) fn with_warnings(mut self, warnings: Vec<String>) -> Self {
        self.warnings.extend(warnings);
        self
    }

    /// Encodes the response as negotiated by the request's `headers`.
    pub(crate) fn into_response(self, headers: &HeaderMap) -> Response<Body> {
        let mut response = match &self.body {
            ResponseBody::Owned(value) => encode(self.code, value, headers),
            ResponseBody::Shared(stored) => {
                match negotiation::select_encoding(headers, &stored.object) {
                    Encoding::Protobuf => from_bytes(self.code, PROTOBUF, stored.to_protobuf()),
                    Encoding::Yaml => encode(self.code, &stored.object, headers),
                    Encoding::Json => from_bytes(self.code, "application/json", stored.to_json()),
                }
            }
        };
        add_warnings(response.headers_mut(), &self.warnings);
        response
    }
}

/// Encodes `value` as negotiated, falling back to JSON if it has no such form. Clients decode by
/// Content-Type.
fn encode(code: StatusCode, value: &Value, headers: &HeaderMap) -> Response<Body> {
    let non_json = match negotiation::select_encoding(headers, value) {
        Encoding::Protobuf => protobuf::encode(value).map(|bytes| (PROTOBUF, bytes)),
        Encoding::Yaml => serde_saphyr::to_string(value).ok().map(|text| (YAML, text.into_bytes())),
        Encoding::Json => None,
    };
    non_json.map_or_else(
        || from_bytes(code, "application/json", object_json::encode_line(value)),
        |(content_type, bytes)| from_bytes(code, content_type, bytes.into()),
    )
}

pub(crate) fn build_json(code: StatusCode, body: &impl Serialize) -> Response<Body> {
    match serde_json::to_vec(body) {
        Ok(mut bytes) => {
            bytes.push(b'\n');
            from_bytes(code, "application/json", Bytes::from(bytes))
        }
        Err(error) => build_text(StatusCode::INTERNAL_SERVER_ERROR, &error.to_string()),
    }
}

pub(crate) fn build_text(code: StatusCode, body: &str) -> Response<Body> {
    from_bytes(code, "text/plain; charset=utf-8", Bytes::copy_from_slice(body.as_bytes()))
}

pub(crate) fn from_bytes(
    code: StatusCode,
    content_type: &'static str,
    body: Bytes,
) -> Response<Body> {
    from_body(code, content_type, body.into())
}

pub(crate) fn from_body(
    code: StatusCode,
    content_type: &'static str,
    body: Body,
) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = code;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

/// Builds the error response for a request with `headers`. Sets `nosniff`, because a Status may
/// quote the request.
pub(crate) fn from_error(error: &ApiError, headers: &HeaderMap) -> Response<Body> {
    let mut response = match error {
        ApiError::PageNotFound => build_text(StatusCode::NOT_FOUND, "404 page not found\n"),
        ApiError::Status(status) => from_status(status, headers),
    };
    response
        .headers_mut()
        .insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

fn from_status(status: &Status, headers: &HeaderMap) -> Response<Body> {
    let code = StatusCode::from_u16(status.code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let mut response = encode(code, &piecework_json::to_value(status).unwrap_or_default(), headers);
    // Clients retry 429 and 5xx only when this header is there (spec/api.md 6.8).
    if let Some(seconds) = status.details.as_ref().and_then(|details| details.retry_after_seconds) {
        response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from(seconds));
    }
    response
}

/// Adds a `Warning: 299 - "text"` header for each distinct warning.
pub(crate) fn add_warnings(headers: &mut HeaderMap, warnings: &[String]) {
    let mut seen = HashSet::new();
    for warning in warnings
        .iter()
        .filter(|warning| !warning.is_empty() && seen.insert(*warning))
        .take(MAX_WARNINGS)
    {
        let mut quoted = String::from("299 - \"");
        for character in warning.chars() {
            if quoted.len() >= MAX_WARNING_BYTES {
                break;
            }
            match character {
                '"' | '\\' => quoted.extend(['\\', character]),
                character if character.is_control() => quoted.push(' '),
                character => quoted.push(character),
            }
        }
        quoted.push('"');
        if let Ok(value) = HeaderValue::from_bytes(quoted.as_bytes()) {
            headers.append(header::WARNING, value);
        }
    }
}

/// Drops the body of a HEAD response but keeps its length. The HTTP/2 layer does not do this
/// itself.
pub(crate) fn strip_body(response: &mut Response<Body>) {
    if let Some(length) = response.body().size_hint().exact() {
        response.headers_mut().insert(header::CONTENT_LENGTH, HeaderValue::from(length));
    }
    *response.body_mut() = Body::empty();
}

/// Adds the headers that every response carries.
pub(crate) fn add_common_headers(headers: &mut HeaderMap, audit_id: HeaderValue) {
    headers.insert(AUDIT_ID, audit_id);
    headers.entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("no-cache, private"));
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn warnings_are_quoted() {
        let mut headers = HeaderMap::new();
        let duplicate = "unknown field \"spec.zz\"".to_owned();
        add_warnings(
            &mut headers,
            &[duplicate.clone(), "a\\b\nc".into(), duplicate, String::new()],
        );
        let values: Vec<&str> =
            headers.get_all(header::WARNING).iter().map(|v| v.to_str().unwrap()).collect();
        assert_eq!(values, [r#"299 - "unknown field \"spec.zz\"""#, r#"299 - "a\\b c""#]);
        add_warnings(
            &mut headers,
            &(0..500).map(|number| format!("{number}{}", "x".repeat(5000))).collect::<Vec<_>>(),
        );
        assert!(headers.len() <= MAX_WARNINGS + 2);
    }
}
