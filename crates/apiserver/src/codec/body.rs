//! Request bodies (spec/api.md 1, 1.1).
//!
//! In: a body stream and its Content-Type. Out: a JSON value and the paths of its duplicate keys. Never: more than `MAX_BODY_BYTES` in
//! memory.

use std::collections::BTreeSet;

use axum::body::Body;
use bytes::{Bytes, BytesMut};
use http::{
    HeaderMap, HeaderValue,
    header::{CONTENT_TYPE, EXPECT},
};
use http_body::Body as _;
use http_body_util::BodyExt;
use piecework_api::{decode, kinds::Kind, protobuf, status::Status};
use piecework_json::Value;

use super::json_error;
use crate::error::Outcome;

/// Largest accepted request body, in bytes; more is 413 (spec/api.md 1).
pub const MAX_BODY_BYTES: usize = 3 * 1024 * 1024;

/// How object bodies may be written.
const OBJECT_TYPES: &[&str] = &["application/json", "application/yaml", "application/vnd.kubernetes.protobuf"];

/// Reads the whole body. `charge` hears of the bytes as they come, and may refuse them.
pub(crate) async fn read(mut body: Body, mut charge: impl FnMut(usize) -> Outcome<()>) -> Outcome<Bytes> {
    let mut kept = BytesMut::new();
    loop {
        let announced = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
        if kept.len().saturating_add(announced) > MAX_BODY_BYTES {
            return Err(Status::too_large(MAX_BODY_BYTES).into());
        }
        let Some(frame) = body.frame().await else { return Ok(kept.freeze()) };
        let frame = frame.map_err(|error| Status::bad_request(format!("the request body could not be read: {error}")))?;
        let Ok(data) = frame.into_data() else { continue };
        if kept.len() + data.len() > MAX_BODY_BYTES {
            return Err(Status::too_large(MAX_BODY_BYTES).into());
        }
        charge(data.len())?;
        // Mostly it comes in one piece.
        if kept.is_empty() && body.is_end_stream() {
            return Ok(data);
        }
        kept.extend_from_slice(&data);
    }
}

/// Whether the client waits to be told to send its body.
pub(crate) fn asks(headers: &HeaderMap) -> bool {
    headers.get(EXPECT).is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"100-continue"))
}

/// 413 for a client that asks before it sends more than is taken (`Expect: 100-continue`): it hears so at once, and sends nothing.
pub(crate) fn expected(headers: &HeaderMap, body: &Body) -> Outcome<()> {
    if asks(headers) && body.size_hint().lower() > MAX_BODY_BYTES as u64 { Err(Status::too_large(MAX_BODY_BYTES).into()) } else { Ok(()) }
}

/// The media type without parameters, in lower case; "" when none was sent.
pub(crate) fn media_type(headers: &HeaderMap) -> String {
    let text = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or("");
    text.split(';').next().unwrap_or("").trim().to_ascii_lowercase()
}

/// Whether a short body may stand for megabytes: YAML with aliases, or a JSON patch that copies. Told without parsing, so some are taken
/// for such that are not.
pub(crate) fn may_expand(headers: &HeaderMap, bytes: &[u8]) -> bool {
    let has = |text: &[u8], part: &[u8]| text.windows(part.len()).any(|other| other.eq_ignore_ascii_case(part));
    // First letters of the names of anchors, or of aliases.
    let names = |mark| bytes.windows(2).filter(move |pair| pair[0] == mark && !pair[1].is_ascii_whitespace()).map(|pair| pair[1]);
    match headers.get(CONTENT_TYPE).map(HeaderValue::as_bytes) {
        Some(media_type) if has(media_type, b"yaml") => {
            let anchors: BTreeSet<u8> = names(b'&').collect();
            names(b'*').any(|alias| anchors.contains(&alias))
        }
        // A letter may be written as its number.
        Some(media_type) if has(media_type, b"json-patch") => [&b"copy"[..], br"\u006", br"\u007"].iter().any(|part| has(bytes, part)),
        _ => false,
    }
}

/// Parses an object body. A missing Content-Type is JSON (spec/api.md 1); an unknown one is 415.
pub(crate) fn parse(headers: &HeaderMap, bytes: &[u8]) -> Outcome<(Value, Vec<String>)> {
    match media_type(headers).as_str() {
        "" | "application/json" => Ok(decode::parse_json(bytes)?),
        "application/yaml" => yaml(bytes),
        "application/vnd.kubernetes.protobuf" => Ok((protobuf::decode(bytes)?, Vec::new())),
        _ => Err(Status::unsupported_media_type(OBJECT_TYPES).into()),
    }
}

/// The same of an object of this kind.
pub(crate) fn object(kind: &Kind, headers: &HeaderMap, bytes: &[u8]) -> Outcome<(Value, Vec<String>)> {
    let is_json = matches!(media_type(headers).as_str(), "" | "application/json");
    parse(headers, bytes).map_err(|failure| match json_error::refusal(kind, bytes).filter(|_| is_json) {
        Some(refusal) => refusal.into(),
        None => failure,
    })
}

pub(crate) fn yaml(bytes: &[u8]) -> Outcome<(Value, Vec<String>)> {
    Ok(parse_yaml(bytes)?)
}

/// YAML by way of JSON text, so that both pass the same checks of depth and shape. Out: the value, and the paths of keys that occur twice.
///
/// # Errors
/// 400 for what is no YAML, more than one document, or too much behind little (aliases).
pub fn parse_yaml(bytes: &[u8]) -> Result<(Value, Vec<String>), Status> {
    // Aliases make no more of a body than it could have been without them.
    let budget = serde_saphyr::budget! { max_total_scalar_bytes: MAX_BODY_BYTES };
    // Whether a key may occur twice is for the field validation to say, as in JSON.
    // `0644` is octal for upstream, whose YAML is older.
    let options = serde_saphyr::options! { duplicate_keys: serde_saphyr::DuplicateKeyPolicy::PassThrough, legacy_octal_numbers: true, budget: budget };
    let document = first_document(bytes);
    let (mut value, duplicates) =
        serde_saphyr::with_deserializer_from_slice_with_options(document, options, |deserializer| decode::parse_other(deserializer))
            .map_err(|error| Status::bad_request(format!("the body is not valid YAML: {}", told(&error.to_string()))))?;
    decode::whole_numbers(&mut value);
    let json = serde_json::to_vec(&value).map_err(|error| Status::bad_request(error.to_string()))?;
    Ok((decode::parse_json(&json)?.0, duplicates))
}

/// Without an end that holds nothing: many files end with a line of `---`.
fn first_document(bytes: &[u8]) -> &[u8] {
    let Some(end) = bytes.windows(4).rposition(|window| window == b"\n---") else { return bytes };
    let says_nothing = |line: &[u8]| line.trim_ascii().is_empty() || line.trim_ascii().starts_with(b"#");
    let (document, rest) = (&bytes[..=end], &bytes[end + 4..]);
    if rest.split(|byte| *byte == b'\n').all(says_nothing) && !document.split(|byte| *byte == b'\n').all(says_nothing) {
        document
    } else {
        bytes
    }
}

/// The first line of the parser's message, without its advice for programmers.
fn told(text: &str) -> &str {
    text.lines().next().unwrap_or("").split("; use from_str").next().unwrap_or("")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn which_bodies_may_expand() {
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
            let headers = HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static(media_type))]);
            assert_eq!(may_expand(&headers, body.as_bytes()), expected, "{body}");
        }
    }
}
