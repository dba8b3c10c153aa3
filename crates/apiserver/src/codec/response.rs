//! Responses.
//!
//! In: values, Statuses, texts, warnings. Out: HTTP responses with the headers of spec/api.md 1. Never: a decision about the request.

use std::{collections::HashSet, sync::Arc};

use axum::body::Body;
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, header};
use http_body::Body as _;
use piecework_api::{protobuf, status::Status};
use piecework_json::Value;
use serde::Serialize;

use super::negotiation::{self, Encoding, PROTOBUF, YAML};
use crate::{
    error::Failure,
    storage::{cache::Decoded, object_json},
};

/// Most `Warning` headers of one response; the rest is dropped (clients bound the size of headers).
pub const MAX_WARNINGS: usize = 50;
/// Most bytes of one warning's text.
pub const MAX_WARNING_BYTES: usize = 1024;

pub(crate) const AUDIT_ID: HeaderName = HeaderName::from_static("audit-id");

/// An answer that a handler made: a JSON value with a code, and warnings.
#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) code: StatusCode,
    pub(crate) body: Content,
    pub(crate) warnings: Vec<String>,
}

/// The JSON of an answer.
#[derive(Debug)]
pub(crate) enum Content {
    Own(Value),
    /// As it is stored, with the bytes that watchers get too.
    Shared(Arc<Decoded>),
    /// With the end of the line, for a client that reads JSON.
    Written(Bytes),
}

impl From<Value> for Content {
    fn from(value: Value) -> Self {
        Content::Own(value)
    }
}

impl Answer {
    pub(crate) fn ok(body: impl Into<Content>) -> Self {
        Answer { code: StatusCode::OK, body: body.into(), warnings: Vec::new() }
    }

    pub(crate) fn created(body: impl Into<Content>) -> Self {
        Answer { code: StatusCode::CREATED, body: body.into(), warnings: Vec::new() }
    }

    pub(crate) fn warned(mut self, warnings: Vec<String>) -> Self {
        self.warnings.extend(warnings);
        self
    }

    /// `headers`: those of the request, which say how the answer is to be written.
    pub(crate) fn into_response(self, headers: &HeaderMap) -> Response<Body> {
        let mut response = match &self.body {
            Content::Own(value) => encoded(self.code, value, headers),
            Content::Written(json) => with_type(self.code, "application/json", json.clone()),
            Content::Shared(stored) => match negotiation::encoding(headers, &stored.object) {
                Encoding::Protobuf => with_type(self.code, PROTOBUF, stored.protobuf()),
                Encoding::Yaml => encoded(self.code, &stored.object, headers),
                Encoding::Json => with_type(self.code, "application/json", stored.json()),
            },
        };
        warn(response.headers_mut(), &self.warnings);
        response
    }
}

/// As it is wanted, if the answer has such a form, else in JSON: clients decide by the Content-Type.
fn encoded(code: StatusCode, value: &Value, headers: &HeaderMap) -> Response<Body> {
    let other = match negotiation::encoding(headers, value) {
        Encoding::Protobuf => protobuf::encode(value).map(|bytes| (PROTOBUF, bytes)),
        Encoding::Yaml => serde_saphyr::to_string(value).ok().map(|text| (YAML, text.into_bytes())),
        Encoding::Json => None,
    };
    other.map_or_else(
        || with_type(code, "application/json", object_json::line(value)),
        |(content_type, bytes)| with_type(code, content_type, bytes.into()),
    )
}

pub(crate) fn json(code: StatusCode, body: &impl Serialize) -> Response<Body> {
    match serde_json::to_vec(body) {
        Ok(mut bytes) => {
            bytes.push(b'\n');
            with_type(code, "application/json", Bytes::from(bytes))
        }
        Err(error) => text(StatusCode::INTERNAL_SERVER_ERROR, &error.to_string()),
    }
}

pub(crate) fn text(code: StatusCode, body: &str) -> Response<Body> {
    with_type(code, "text/plain; charset=utf-8", Bytes::copy_from_slice(body.as_bytes()))
}

pub(crate) fn with_type(code: StatusCode, content_type: &'static str, body: Bytes) -> Response<Body> {
    with_body(code, content_type, body.into())
}

pub(crate) fn with_body(code: StatusCode, content_type: &'static str, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = code;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

/// The response of a refusal of a request with these headers. `nosniff` because a Status may quote the request.
pub(crate) fn failure(failure: &Failure, headers: &HeaderMap) -> Response<Body> {
    let mut response = match failure {
        Failure::PageNotFound => text(StatusCode::NOT_FOUND, "404 page not found\n"),
        Failure::Status(status) => status_response(status, headers),
    };
    response.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

fn status_response(status: &Status, headers: &HeaderMap) -> Response<Body> {
    let code = StatusCode::from_u16(status.code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let mut response = encoded(code, &piecework_json::to_value(status).unwrap_or_default(), headers);
    // Clients retry 429 and 5xx only when this header is there (spec/api.md 6.8).
    if let Some(seconds) = status.details.as_ref().and_then(|details| details.retry_after_seconds) {
        response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from(seconds));
    }
    response
}

/// Adds `Warning: 299 - "text"` headers, one for each text.
pub(crate) fn warn(headers: &mut HeaderMap, warnings: &[String]) {
    let mut told = HashSet::new();
    for warning in warnings.iter().filter(|warning| !warning.is_empty() && told.insert(*warning)).take(MAX_WARNINGS) {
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

/// Drops the body of an answer to HEAD, keeping its length: over HTTP/2 nobody else does.
pub(crate) fn head_only(response: &mut Response<Body>) {
    if let Some(length) = response.body().size_hint().exact() {
        response.headers_mut().insert(header::CONTENT_LENGTH, HeaderValue::from(length));
    }
    *response.body_mut() = Body::empty();
}

/// Headers that every response carries.
pub(crate) fn decorate(headers: &mut HeaderMap, audit_id: HeaderValue) {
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
        let twice = "unknown field \"spec.zz\"".to_owned();
        warn(&mut headers, &[twice.clone(), "a\\b\nc".into(), twice, String::new()]);
        let all: Vec<&str> = headers.get_all(header::WARNING).iter().map(|v| v.to_str().unwrap()).collect();
        assert_eq!(all, [r#"299 - "unknown field \"spec.zz\"""#, r#"299 - "a\\b c""#]);
        warn(&mut headers, &(0..500).map(|number| format!("{number}{}", "x".repeat(5000))).collect::<Vec<_>>());
        assert!(headers.len() <= MAX_WARNINGS + 2);
    }
}
