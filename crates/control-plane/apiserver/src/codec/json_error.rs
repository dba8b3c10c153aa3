//! Reports JSON syntax errors in the wording of upstream's parser. Messages quote only the first
//! few bytes of the body.

use piecework_api::{kinds::Kind, status::Status};
use serde::de::IgnoredAny;

/// Number of body bytes quoted in an error.
const MAX_QUOTED_BYTES: usize = 30;

/// Maps `serde_json` messages to upstream's description of where the invalid character occurred.
const ERROR_CONTEXTS: &[(&str, &str)] = &[
    ("expected value", "looking for beginning of value"),
    ("key must be a string", "looking for beginning of object key string"),
    ("expected `:`", "after object key"),
    ("expected `,` or `}`", "after object key:value pair"),
    ("expected `,` or `]`", "after array element"),
    ("trailing characters", "after top-level value"),
];

/// Builds the 400 status for a malformed object of `kind`. Returns `None` if the body is valid JSON
/// or the error has no upstream equivalent.
pub(crate) fn to_status(kind: &Kind, bytes: &[u8]) -> Option<Status> {
    let description = describe_syntax_error(bytes)?;
    let quoted = &bytes[..bytes.len().min(MAX_QUOTED_BYTES)];
    let ellipsis = if bytes.len() > MAX_QUOTED_BYTES { " ..." } else { "" };
    let start = match bytes.first() {
        None => "<empty>".to_owned(),
        Some(b'{') => String::from_utf8_lossy(quoted).into_owned(),
        Some(_) => hex::encode(quoted),
    };
    Some(Status::bad_request(format!(
        "the object provided is unrecognized (must be of type {}): couldn't get version/kind; \
         json parse error: {description} ({start}{ellipsis})",
        kind.kind
    )))
}

fn describe_syntax_error(bytes: &[u8]) -> Option<String> {
    let error = serde_json::from_slice::<IgnoredAny>(bytes).err()?;
    if error.is_eof() {
        return Some("unexpected end of JSON input".to_owned());
    }
    let text = error.to_string();
    let (_, context) = ERROR_CONTEXTS.iter().find(|(prefix, _)| text.starts_with(prefix))?;
    let line = bytes.split(|byte| *byte == b'\n').nth(error.line().checked_sub(1)?)?;
    let character = char::from(*line.get(error.column().checked_sub(1)?)?);
    Some(format!("invalid character {character:?} {context}"))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn matches_upstream_messages() {
        let kind = piecework_api::kinds::by_kind("batch/v1", "Job").unwrap();
        for (body, expected) in [
            ("", "unexpected end of JSON input (<empty>)"),
            ("{", "unexpected end of JSON input ({)"),
            ("abc", "invalid character 'a' looking for beginning of value (616263)"),
            (
                "{\"a\":1,}",
                "invalid character '}' looking for beginning of object key string ({\"a\":1,})",
            ),
            ("{\n \"a\" 1}", "invalid character '1' after object key ({\n \"a\" 1})"),
            (
                "{\"a\":1 \"b\"}",
                "invalid character '\"' after object key:value pair ({\"a\":1 \"b\"})",
            ),
            ("{\"a\":[1 2]}", "invalid character '2' after array element ({\"a\":[1 2]})"),
            ("{} {}", "invalid character '{' after top-level value ({} {})"),
            (
                "{\"a\":x, \"bbbbbbbbbbbbbbbbbbbbbbbbbb\":1}",
                "invalid character 'x' looking for beginning of value ({\"a\":x, \
                 \"bbbbbbbbbbbbbbbbbbbbb ...)",
            ),
        ] {
            let message = to_status(kind, body.as_bytes()).unwrap().message;
            let start = "the object provided is unrecognized (must be of type Job): couldn't get \
                 version/kind; json parse error: ";
            assert_eq!(message.strip_prefix(start), Some(expected), "{body}");
        }
        assert!(to_status(kind, b"{}").is_none());
    }
}
