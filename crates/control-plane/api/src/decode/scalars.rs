//! Checks and normalizes non-null scalars: numbers, times, quantities and base64. The zero time
//! normalizes to `None`.

use base64::{DecodeError, Engine, engine::general_purpose::STANDARD};
use jiff::Timestamp;
use piecework_json::{Text, Value};

use crate::schema::Type;

pub(super) enum ScalarError {
    /// The value has the wrong JSON type, which the string names.
    Mismatch(String),
    /// The value has the right JSON type but invalid content.
    Malformed(String),
}

/// Go's zero time (the start of year 1) in Unix seconds.
const ZERO_TIME_SECONDS: i64 = -62_135_596_800;
/// The start of year 0. An offset can produce an earlier time, which has no four-digit year and
/// which clients could not parse.
const EARLIEST_SECONDS: i64 = -62_167_219_200;
/// Maximum depth of free-form JSON such as managed fields. Parsers stop at 128 levels, including
/// the enclosing object and list or watch event.
pub const MAX_FREE_FORM_DEPTH: usize = 72;

/// Returns the name of a value's JSON type for error messages.
pub fn json_kind(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "bool",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

/// Returns true if `check` would leave the value unchanged.
pub(super) fn is_normalized(expected: &Type, value: &Value) -> bool {
    match (expected, value) {
        (Type::String, Value::String(_)) | (Type::Bool, Value::Bool(_)) => true,
        _ => matches!(check(expected, value.clone()), Ok(Some(checked)) if checked == *value),
    }
}

pub(super) fn check(expected: &Type, value: Value) -> Result<Option<Value>, ScalarError> {
    match (expected, value) {
        (Type::Any | Type::Json, value) if exceeds_depth(&value, MAX_FREE_FORM_DEPTH) => {
            Err(ScalarError::Malformed(format!("nested more than {MAX_FREE_FORM_DEPTH} deep")))
        }
        (Type::String, value @ Value::String(_))
        | (Type::Bool, value @ Value::Bool(_))
        | (Type::Any, value) => Ok(Some(value)),
        (Type::Int32 | Type::IntOrString, value @ Value::Number(_)) => {
            if value.as_i64().is_some_and(|number| i32::try_from(number).is_ok()) {
                Ok(Some(value))
            } else {
                Err(ScalarError::Mismatch(format!("number {value}")))
            }
        }
        (Type::IntOrString, value @ Value::String(_)) => Ok(Some(value)),
        (Type::Int64, value @ Value::Number(_)) => {
            if value.as_i64().is_some() {
                Ok(Some(value))
            } else {
                Err(ScalarError::Mismatch(format!("number {value}")))
            }
        }
        (Type::Json, mut value) => {
            super::normalize_integers(&mut value);
            Ok(Some(value))
        }
        // A number must decode to the same value from JSON as from a protobuf double.
        (Type::Double, Value::Number(number)) => check(&Type::Json, number.as_f64().into()),
        (Type::Quantity, Value::String(text)) => check_quantity(text),
        (Type::Quantity, Value::Number(number)) => check_quantity(number.to_string().into()),
        (Type::Bytes, Value::String(text)) => check_bytes(text),
        (Type::Time, Value::String(text)) => {
            check_time(text, "%Y-%m-%dT%H:%M:%SZ", b"0000-00-00T00:00:00Z")
        }
        (Type::MicroTime, Value::String(text)) => {
            check_time(text, "%Y-%m-%dT%H:%M:%S.%6fZ", b"0000-00-00T00:00:00.000000Z")
        }
        (_, value) => Err(ScalarError::Mismatch(json_kind(&value).to_owned())),
    }
}

/// Returns true if more than `max_depth` lists and objects are nested.
pub(crate) fn exceeds_depth(value: &Value, max_depth: usize) -> bool {
    match value {
        Value::Array(list) => {
            max_depth == 0 || list.iter().any(|item| exceeds_depth(item, max_depth - 1))
        }
        Value::Object(map) => {
            max_depth == 0 || map.iter().any(|(_, item)| exceeds_depth(item, max_depth - 1))
        }
        _ => false,
    }
}

/// Canonicalizes a quantity as upstream does, so `0.5` becomes `500m`.
fn check_quantity(text: Text) -> Result<Option<Value>, ScalarError> {
    if crate::quantity::is_trivially_canonical(&text) {
        return Ok(Some(Value::String(text)));
    }
    match crate::quantity::canonicalize(text.trim()) {
        Ok(canonical) => Ok(Some(Value::from(canonical))),
        Err(error) => {
            Err(ScalarError::Malformed(format!("unable to parse quantity \"{text}\": {error}")))
        }
    }
}

/// Checks padded base64 and removes line breaks.
fn check_bytes(text: Text) -> Result<Option<Value>, ScalarError> {
    let compact =
        if text.contains(['\n', '\r']) { text.replace(['\n', '\r'], "").into() } else { text };
    match STANDARD.decode(&compact) {
        Ok(_) => Ok(Some(Value::String(compact))),
        Err(error) => Err(ScalarError::Malformed(format_base64_error(&compact, &error))),
    }
}

/// Formats a base64 error like Go, with the offset of the invalid byte or the incomplete group.
pub fn format_base64_error(text: &str, error: &DecodeError) -> String {
    let offset = match error {
        DecodeError::InvalidByte(offset, _) | DecodeError::InvalidLastSymbol { offset, .. } => {
            *offset
        }
        _ => text.len() / 4 * 4,
    };
    format!("illegal base64 data at input byte {offset}")
}

/// Converts an RFC 3339 time to UTC in `format`, or to `None` for the zero time. `canonical` is the
/// digit pattern of that format.
fn check_time(text: Text, format: &str, canonical: &[u8]) -> Result<Option<Value>, ScalarError> {
    if matches_pattern(text.as_bytes(), canonical) && is_trivially_valid_time(text.as_bytes()) {
        return Ok(Some(Value::String(text)));
    }
    let malformed =
        || ScalarError::Malformed(format!("parsing time \"{text}\" as RFC 3339 failed"));
    if !looks_like_rfc_3339(text.as_bytes()) {
        return Err(malformed());
    }
    let timestamp: Timestamp = text
        .parse()
        .ok()
        .filter(|time: &Timestamp| {
            time.as_nanosecond() >= i128::from(EARLIEST_SECONDS) * 1_000_000_000
        })
        .ok_or_else(malformed)?;
    if timestamp.as_second() == ZERO_TIME_SECONDS {
        return Ok(None);
    }
    Ok(Some(Value::from(timestamp.strftime(format).to_string())))
}

/// Returns true if a canonically formatted time is valid without full parsing. Leap days, leap
/// seconds and distant years are left to the parser.
fn is_trivially_valid_time(text: &[u8]) -> bool {
    let [month, day, hour, minute, second] =
        [5, 8, 11, 14, 17].map(|offset| (text[offset] - b'0') * 10 + (text[offset + 1] - b'0'));
    let days = match month {
        2 => 28,
        4 | 6 | 9 | 11 => 30,
        1..=12 => 31,
        _ => 0,
    };
    matches!(text[0], b'1' | b'2')
        && (1..=days).contains(&day)
        && hour < 24
        && minute < 60
        && second < 60
}

/// Returns true if `text` matches `pattern`, in which `0` stands for any digit.
fn matches_pattern(text: &[u8], pattern: &[u8]) -> bool {
    text.len() == pattern.len()
        && text
            .iter()
            .zip(pattern)
            .all(|(byte, p)| if *p == b'0' { byte.is_ascii_digit() } else { byte == p })
}

/// Checks strict RFC 3339 syntax. `jiff` also accepts spaces, zone names and short offsets, which
/// the API does not.
fn looks_like_rfc_3339(text: &[u8]) -> bool {
    let Some((date_time, rest)) = text.split_at_checked(19) else { return false };
    if !matches_pattern(date_time, b"0000-00-00T00:00:00") {
        return false;
    }
    let zone = match rest.strip_prefix(b".") {
        Some(fraction) => {
            let digits = fraction.iter().take_while(|b| b.is_ascii_digit()).count();
            if !(1..=9).contains(&digits) {
                return false;
            }
            &fraction[digits..]
        }
        None => rest,
    };
    zone == b"Z" || matches_pattern(zone, b"+00:00") || matches_pattern(zone, b"-00:00")
}
