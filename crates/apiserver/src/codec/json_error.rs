//! What clients hear about a body that is no JSON.
//!
//! In: the bytes. Out: the refusal, in the words that upstream's parser has for the same fault. Never: more than the first bytes of a body
//! in a message.

use piecework_api::{kinds::Kind, status::Status};
use serde::de::IgnoredAny;

/// Bytes of the body that a refusal shows.
const SHOWN_BYTES: usize = 30;

/// How faults are called here, and what upstream says where the wrong character stood.
const PLACES: &[(&str, &str)] = &[
    ("expected value", "looking for beginning of value"),
    ("key must be a string", "looking for beginning of object key string"),
    ("expected `:`", "after object key"),
    ("expected `,` or `}`", "after object key:value pair"),
    ("expected `,` or `]`", "after array element"),
    ("trailing characters", "after top-level value"),
];

/// 400 for an object of this kind; None when the body is JSON, or wrong in a way that has no such words.
pub(crate) fn refusal(kind: &Kind, bytes: &[u8]) -> Option<Status> {
    let fault = fault(bytes)?;
    let shown = &bytes[..bytes.len().min(SHOWN_BYTES)];
    let more = if bytes.len() > SHOWN_BYTES { " ..." } else { "" };
    let start = match bytes.first() {
        None => "<empty>".to_owned(),
        Some(b'{') => String::from_utf8_lossy(shown).into_owned(),
        Some(_) => hex::encode(shown),
    };
    Some(Status::bad_request(format!(
        "the object provided is unrecognized (must be of type {}): couldn't get version/kind; json parse error: {fault} ({start}{more})",
        kind.kind
    )))
}

fn fault(bytes: &[u8]) -> Option<String> {
    let error = serde_json::from_slice::<IgnoredAny>(bytes).err()?;
    if error.is_eof() {
        return Some("unexpected end of JSON input".to_owned());
    }
    let text = error.to_string();
    let (_, place) = PLACES.iter().find(|(ours, _)| text.starts_with(ours))?;
    let line = bytes.split(|byte| *byte == b'\n').nth(error.line().checked_sub(1)?)?;
    let character = char::from(*line.get(error.column().checked_sub(1)?)?);
    Some(format!("invalid character {character:?} {place}"))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn table_of_faults() {
        let kind = piecework_api::kinds::by_kind("batch/v1", "Job").unwrap();
        for (body, expected) in [
            ("", "unexpected end of JSON input (<empty>)"),
            ("{", "unexpected end of JSON input ({)"),
            ("abc", "invalid character 'a' looking for beginning of value (616263)"),
            ("{\"a\":1,}", "invalid character '}' looking for beginning of object key string ({\"a\":1,})"),
            ("{\n \"a\" 1}", "invalid character '1' after object key ({\n \"a\" 1})"),
            ("{\"a\":1 \"b\"}", "invalid character '\"' after object key:value pair ({\"a\":1 \"b\"})"),
            ("{\"a\":[1 2]}", "invalid character '2' after array element ({\"a\":[1 2]})"),
            ("{} {}", "invalid character '{' after top-level value ({} {})"),
            (
                "{\"a\":x, \"bbbbbbbbbbbbbbbbbbbbbbbbbb\":1}",
                "invalid character 'x' looking for beginning of value ({\"a\":x, \"bbbbbbbbbbbbbbbbbbbbb ...)",
            ),
        ] {
            let message = refusal(kind, body.as_bytes()).unwrap().message;
            let start = "the object provided is unrecognized (must be of type Job): couldn't get version/kind; json parse error: ";
            assert_eq!(message.strip_prefix(start), Some(expected), "{body}");
        }
        assert!(refusal(kind, b"{}").is_none());
    }
}
