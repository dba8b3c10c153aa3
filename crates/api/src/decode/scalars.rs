//! Scalars of the API as JSON values: numbers in range, times, quantities, base64. In: a type and a value. Out: the normalised value, None
//! for the zero time, or why it does not fit. Never: a null (the caller drops those).

use base64::engine::general_purpose::STANDARD;
use base64::{DecodeError, Engine};
use jiff::Timestamp;
use piecework_json::{Text, Value};

use crate::schema::Type;

pub(super) enum Fault {
    /// A value of another JSON type; the text says which.
    Mismatch(String),
    /// The right JSON type, but not the right text.
    Malformed(String),
}

/// The first instant of year 1 in seconds: how Go programs write "no time".
const ZERO_TIME_SECONDS: i64 = -62_135_596_800;
/// The first instant of year 0. An offset can lead before it, where a year has no four digits and no client could read it.
const EARLIEST_SECONDS: i64 = -62_167_219_200;
/// Depth of free-form JSON (managed fields). Parsers end at 128, and must read it within its object, within a list or an event.
pub const MAXIMUM_FREE_DEPTH: usize = 48;

/// The name of a value's JSON type as error messages spell it.
pub(crate) fn json_kind(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "bool",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

/// Whether `check` would surely give it back as it is.
pub(super) fn is_normal(expected: &Type, value: &Value) -> bool {
    match (expected, value) {
        (Type::String, Value::String(_)) | (Type::Bool, Value::Bool(_)) => true,
        _ => matches!(check(expected, value.clone()), Ok(Some(checked)) if checked == *value),
    }
}

pub(super) fn check(expected: &Type, value: Value) -> Result<Option<Value>, Fault> {
    match (expected, value) {
        (Type::Any, value) if is_deeper(&value, MAXIMUM_FREE_DEPTH) => {
            Err(Fault::Malformed(format!("nested more than {MAXIMUM_FREE_DEPTH} deep")))
        }
        (Type::String, value @ Value::String(_)) | (Type::Bool, value @ Value::Bool(_)) | (Type::Any, value) => Ok(Some(value)),
        (Type::Int32 | Type::IntOrString, value @ Value::Number(_)) => {
            if value.as_i64().is_some_and(|number| i32::try_from(number).is_ok()) {
                Ok(Some(value))
            } else {
                Err(Fault::Mismatch(format!("number {value}")))
            }
        }
        (Type::IntOrString, value @ Value::String(_)) => Ok(Some(value)),
        (Type::Int64, value @ Value::Number(_)) => {
            if value.as_i64().is_some() {
                Ok(Some(value))
            } else {
                Err(Fault::Mismatch(format!("number {value}")))
            }
        }
        (Type::Double, value @ Value::Number(_)) => Ok(Some(value)),
        (Type::Quantity, Value::String(text)) => quantity(text),
        (Type::Quantity, Value::Number(number)) => quantity(number.to_string().into()),
        (Type::Bytes, Value::String(text)) => bytes(text),
        (Type::Time, Value::String(text)) => time(text, "%Y-%m-%dT%H:%M:%SZ", b"0000-00-00T00:00:00Z"),
        (Type::MicroTime, Value::String(text)) => time(text, "%Y-%m-%dT%H:%M:%S.%6fZ", b"0000-00-00T00:00:00.000000Z"),
        (_, value) => Err(Fault::Mismatch(json_kind(&value).to_owned())),
    }
}

fn is_deeper(value: &Value, most: usize) -> bool {
    match value {
        Value::Array(list) => most == 0 || list.iter().any(|item| is_deeper(item, most - 1)),
        Value::Object(map) => most == 0 || map.iter().any(|(_, item)| is_deeper(item, most - 1)),
        _ => false,
    }
}

/// Stored in canonical form, as upstream does (`0.5` becomes `500m`).
fn quantity(text: Text) -> Result<Option<Value>, Fault> {
    if crate::quantity::plainly_canonical(&text) {
        return Ok(Some(Value::String(text)));
    }
    match crate::quantity::canonical(text.trim()) {
        Ok(canonical) => Ok(Some(Value::from(canonical))),
        Err(why) => Err(Fault::Malformed(format!("unable to parse quantity \"{text}\": {why}"))),
    }
}

/// Base64 with padding; line breaks inside are allowed and removed.
fn bytes(text: Text) -> Result<Option<Value>, Fault> {
    let compact = if text.contains(['\n', '\r']) { text.replace(['\n', '\r'], "").into() } else { text };
    match STANDARD.decode(&compact) {
        Ok(_) => Ok(Some(Value::String(compact))),
        Err(error) => Err(Fault::Malformed(not_base64(&compact, &error))),
    }
}

/// In the words of Go's decoder, which tells where: at the byte, or at the group of four that is not whole.
pub fn not_base64(text: &str, error: &DecodeError) -> String {
    let at = match error {
        DecodeError::InvalidByte(at, _) | DecodeError::InvalidLastSymbol(at, _) => *at,
        _ => text.len() / 4 * 4,
    };
    format!("illegal base64 data at input byte {at}")
}

/// RFC 3339 in any offset to UTC in the given format; the zero time is no time. `canonical` is what texts in that format look like.
fn time(text: Text, format: &str, canonical: &[u8]) -> Result<Option<Value>, Fault> {
    if shaped(text.as_bytes(), canonical) && is_plain_moment(text.as_bytes()) {
        return Ok(Some(Value::String(text)));
    }
    let malformed = || Fault::Malformed(format!("parsing time \"{text}\" as RFC 3339 failed"));
    if !looks_like_rfc_3339(text.as_bytes()) {
        return Err(malformed());
    }
    let timestamp: Timestamp = text
        .parse()
        .ok()
        .filter(|time: &Timestamp| time.as_nanosecond() >= i128::from(EARLIEST_SECONDS) * 1_000_000_000)
        .ok_or_else(malformed)?;
    if timestamp.as_second() == ZERO_TIME_SECONDS {
        return Ok(None);
    }
    Ok(Some(Value::from(timestamp.strftime(format).to_string())))
}

/// Whether a time of the canonical shape surely exists, so that to parse it and to write it again would change nothing. Calendars are the
/// parser's business: leap days are left to it, and so are far years and leap seconds.
fn is_plain_moment(text: &[u8]) -> bool {
    let [month, day, hour, minute, second] = [5, 8, 11, 14, 17].map(|at| (text[at] - b'0') * 10 + (text[at + 1] - b'0'));
    let days = match month {
        2 => 28,
        4 | 6 | 9 | 11 => 30,
        1..=12 => 31,
        _ => 0,
    };
    matches!(text[0], b'1' | b'2') && (1..=days).contains(&day) && hour < 24 && minute < 60 && second < 60
}

/// Whether a text has the pattern's length and characters, where 0 stands for any digit.
fn shaped(text: &[u8], pattern: &[u8]) -> bool {
    text.len() == pattern.len() && text.iter().zip(pattern).all(|(byte, p)| if *p == b'0' { byte.is_ascii_digit() } else { byte == p })
}

/// The parser of the time library takes more forms (spaces, zone names, short offsets); the API takes only this one.
fn looks_like_rfc_3339(text: &[u8]) -> bool {
    let Some((date_time, rest)) = text.split_at_checked(19) else { return false };
    if !shaped(date_time, b"0000-00-00T00:00:00") {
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
    zone == b"Z" || shaped(zone, b"+00:00") || shaped(zone, b"-00:00")
}
