//! Reads and parses request bodies (spec/api.md 1, 1.1).
//!
//! At most `MAX_BODY_BYTES` are buffered. Parsers return a JSON value and the paths of duplicate
//! keys.

use std::collections::BTreeSet;

use axum::body::Body;
use bytes::{Bytes, BytesMut};
use http::{
    HeaderMap, HeaderValue,
    header::{CONTENT_TYPE, EXPECT},
};
use http_body::Body as _;
use http_body_util::BodyExt;
use piecework_api::{decode, kinds::Kind, status::Status};
use piecework_json::Value;
use piecework_serving::protobuf;

use super::{
    json_error,
    negotiation::{PROTOBUF, YAML},
};
use crate::error::ApiResult;

/// Maximum size of a request body in bytes. Larger bodies get 413 (spec/api.md 1).
pub const MAX_BODY_BYTES: usize = 3 * 1024 * 1024;

/// The media types accepted for object bodies.
const OBJECT_TYPES: &[&str] =
    &["application/json", "application/yaml", "application/vnd.kubernetes.protobuf"];

/// Reads the whole body. `charge` is called with the size of each frame and can abort the read.
pub(crate) async fn read(
    mut body: Body,
    mut charge: impl FnMut(usize) -> ApiResult<()>,
) -> ApiResult<Bytes> {
    let mut buffer = BytesMut::new();
    loop {
        let announced = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
        if buffer.len().saturating_add(announced) > MAX_BODY_BYTES {
            return Err(Status::too_large(MAX_BODY_BYTES).into());
        }
        let Some(frame) = body.frame().await else { return Ok(buffer.freeze()) };
        let frame = frame.map_err(|error| {
            Status::bad_request(format!("failed to read the request body: {error}"))
        })?;
        let Ok(data) = frame.into_data() else { continue };
        if buffer.len() + data.len() > MAX_BODY_BYTES {
            return Err(Status::too_large(MAX_BODY_BYTES).into());
        }
        charge(data.len())?;
        // Most bodies arrive in a single frame, which needs no copy.
        if buffer.is_empty() && body.is_end_stream() {
            return Ok(data);
        }
        buffer.extend_from_slice(&data);
    }
}

/// Returns whether the client sent `Expect: 100-continue`.
pub(crate) fn expects_continue(headers: &HeaderMap) -> bool {
    headers.get(EXPECT).is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"100-continue"))
}

/// Fails with 413 if a client using `Expect: 100-continue` announces an oversized body, so that it
/// does not send it.
pub(crate) fn check_announced_size(headers: &HeaderMap, body: &Body) -> ApiResult<()> {
    if expects_continue(headers) && body.size_hint().lower() > MAX_BODY_BYTES as u64 {
        Err(Status::too_large(MAX_BODY_BYTES).into())
    } else {
        Ok(())
    }
}

/// Returns the lowercase media type without parameters, or an empty string if there is none.
pub(crate) fn parse_media_type(headers: &HeaderMap) -> String {
    let text = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or("");
    text.split(';').next().unwrap_or("").trim().to_ascii_lowercase()
}

/// Returns whether a small body could expand to megabytes through YAML aliases or JSON Patch `copy`
/// operations. The body is not parsed, so false positives are possible.
pub(crate) fn may_expand(headers: &HeaderMap, bytes: &[u8]) -> bool {
    let contains = |text: &[u8], needle: &[u8]| {
        text.windows(needle.len()).any(|window| window.eq_ignore_ascii_case(needle))
    };
    // The first character of each anchor or alias name.
    let names = |mark| {
        bytes
            .windows(2)
            .filter(move |pair| pair[0] == mark && !pair[1].is_ascii_whitespace())
            .map(|pair| pair[1])
    };
    match headers.get(CONTENT_TYPE).map(HeaderValue::as_bytes) {
        Some(media_type) if contains(media_type, b"yaml") => {
            let anchors: BTreeSet<u8> = names(b'&').collect();
            names(b'*').any(|alias| anchors.contains(&alias))
        }
        // The letters of "copy" may be written as Unicode escapes.
        Some(media_type) if contains(media_type, b"json-patch") => {
            [&b"copy"[..], br"\u006", br"\u007"].iter().any(|needle| contains(bytes, needle))
        }
        _ => false,
    }
}

/// Parses an object body. A missing Content-Type is JSON (spec/api.md 1); an unknown one is 415.
pub(crate) fn parse(headers: &HeaderMap, bytes: &[u8]) -> ApiResult<(Value, Vec<String>)> {
    match parse_media_type(headers).as_str() {
        "" | "application/json" => Ok(decode::parse_json(bytes)?),
        "application/yaml" => parse_yaml_body(bytes),
        "application/vnd.kubernetes.protobuf" => Ok((protobuf::decode(bytes)?, Vec::new())),
        _ => Err(Status::unsupported_media_type(OBJECT_TYPES).into()),
    }
}

/// Parses and decodes an object of `kind`. Reports JSON syntax errors in upstream's wording.
pub(crate) fn decode_object(
    kind: &Kind,
    headers: &HeaderMap,
    bytes: &[u8],
    mode: decode::FieldValidation,
) -> ApiResult<decode::DecodedObject> {
    if kind.custom().is_some() && parse_media_type(headers) == PROTOBUF {
        return Err(Status::unsupported_media_type(&["application/json", YAML]).into());
    }
    let json =
        matches!(parse_media_type(headers).as_str(), "" | "application/json").then_some(bytes);
    let (value, duplicates) = parse(headers, bytes).map_err(|failure| {
        json.and_then(|json| json_error::to_status(kind, json)).map_or(failure, Into::into)
    })?;
    Ok(decode::decode_body(kind, value, duplicates, mode, json)?)
}

pub(crate) fn parse_yaml_body(bytes: &[u8]) -> ApiResult<(Value, Vec<String>)> {
    Ok(parse_yaml(bytes)?)
}

/// Parses YAML into a value and the paths of its duplicate keys.
///
/// The value is round-tripped through JSON, so that both formats get the same depth and shape
/// checks.
///
/// # Errors
///
/// Returns a 400 status for invalid YAML, multiple documents or excessive alias expansion.
pub fn parse_yaml(bytes: &[u8]) -> Result<(Value, Vec<String>), Status> {
    // Clients send JSON for server-side apply, which parses faster and may be nested more deeply.
    if let Some(mut value) = piecework_json::from_slice_strict(bytes) {
        decode::normalize_integers(&mut value);
        return Ok((value, Vec::new()));
    }
    // Aliases must not expand a body beyond the normal size limit.
    let budget = serde_saphyr::budget! { max_total_scalar_bytes: MAX_BODY_BYTES };
    // As with JSON, field validation decides whether duplicate keys are allowed. Upstream uses YAML
    // 1.1, where `0644` is octal.
    let options = serde_saphyr::options! {
        duplicate_keys: serde_saphyr::DuplicateKeyPolicy::PassThrough,
        legacy_octal_numbers: true,
        budget: budget
    };
    let document = strip_empty_document(bytes);
    let (mut value, duplicates) = serde_saphyr::with_deserializer_from_slice_with_options(
        document,
        options,
        |deserializer| decode::parse_with(deserializer),
    )
    .map_err(|error| {
        Status::bad_request(format!(
            "the body is not valid YAML: {}",
            summarize_error(&error.to_string())
        ))
    })?;
    decode::normalize_integers(&mut value);
    let json =
        serde_json::to_vec(&value).map_err(|error| Status::bad_request(error.to_string()))?;
    Ok((decode::parse_json(&json)?.0, duplicates))
}

/// Strips an empty trailing document, since many files end with `---`.
fn strip_empty_document(bytes: &[u8]) -> &[u8] {
    let Some(end) = bytes.windows(4).rposition(|window| window == b"\n---") else { return bytes };
    let is_blank =
        |line: &[u8]| line.trim_ascii().is_empty() || line.trim_ascii().starts_with(b"#");
    let document = &bytes[..=end];
    let rest = &bytes[end + 4..];
    if rest.split(|byte| *byte == b'\n').all(is_blank)
        && !document.split(|byte| *byte == b'\n').all(is_blank)
    {
        document
    } else {
        bytes
    }
}

/// Returns the first line of a parser error, without the hint about the parser's API.
fn summarize_error(text: &str) -> &str {
    text.lines().next().unwrap_or("").split("; use from_str").next().unwrap_or("")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_expandable_bodies() {
        let rows = [
            ("application/yaml", "a: &x [1]\nb: [*x, *x]", true),
            ("application/apply-patch+YAML", "{a: &x 1, b: *x}", true),
            ("application/yaml", "command: rm * && ls *.txt 2>&1", false),
            ("application/json", r#"{"a": "&x *x copy"}"#, false),
            ("application/json-patch+json", r#"[{"op": "copy"}]"#, true),
            ("application/json-patch+json", r#"[{"op": "c\u006fpy"}]"#, true),
            ("application/json-patch+json", r#"[{"op": "remove"}]"#, false),
        ];
        for (media_type, body, expected) in rows {
            let headers =
                HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static(media_type))]);
            assert_eq!(may_expand(&headers, body.as_bytes()), expected, "{body}");
        }
    }
}
