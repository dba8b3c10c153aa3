//! Gives YAML scalars the types that kubectl gives them, which are nearly those of YAML 1.1.

use base64::prelude::{BASE64_STANDARD, Engine};
use piecework_json::{Number, Value};

/// Returns the value of a scalar. Errors do not quote it, since it may be secret.
pub fn resolve(text: &str, tag: Option<&str>, is_plain: bool) -> Result<Value, &'static str> {
    let has_type: fn(&Value) -> bool = match tag.map(|tag| tag.strip_prefix("tag:yaml.org,2002:")) {
        None if is_plain => |_| true,
        Some(Some("null")) => Value::is_null,
        Some(Some("bool")) => |value| value.as_bool().is_some(),
        Some(Some("int")) => |value| value.as_i64().is_some(),
        Some(Some("float")) => |value| value.as_f64().is_some(),
        Some(Some("binary")) => {
            let bytes = BASE64_STANDARD.decode(text.replace(['\r', '\n'], ""));
            let bytes = bytes.map_err(|_| "a !!binary value is not base64; remove the tag")?;
            return Ok(Value::from(&*String::from_utf8_lossy(&bytes)));
        }
        _ => return Ok(text.into()),
    };
    let value = match text {
        "" | "~" | "null" | "Null" | "NULL" => Value::Null,
        "y" | "Y" | "yes" | "Yes" | "YES" | "on" | "On" | "ON" => Value::Bool(true),
        "n" | "N" | "no" | "No" | "NO" | "off" | "Off" | "OFF" => Value::Bool(false),
        "true" | "True" | "TRUE" => Value::Bool(true),
        "false" | "False" | "FALSE" => Value::Bool(false),
        _ if matches!(text, ".nan" | ".NaN" | ".NAN")
            || matches!(split_sign(text).1, ".inf" | ".Inf" | ".INF") =>
        {
            return Err("a number is not finite; quote it");
        }
        _ => parse_number(text).map_or_else(|| text.into(), Value::Number),
    };
    if has_type(&value) { Ok(value) } else { Err("a value does not fit its tag; remove the tag") }
}

fn split_sign(text: &str) -> (&str, &str) {
    text.split_at(usize::from(text.starts_with(['+', '-'])))
}

/// Returns `None` also for a number that is out of range, such as the commit ID `12e4567`.
fn parse_number(text: &str) -> Option<Number> {
    let is_fraction = text.starts_with('.')
        && text.split('_').all(|part| part.ends_with(|c: char| c.is_ascii_digit()));
    if !is_fraction && !text.starts_with(|c| matches!(c, '0'..='9' | '+' | '-')) {
        return None;
    }
    let text = text.replace('_', "").to_ascii_lowercase();
    let (sign, unsigned) = split_sign(&text);
    let (radix, digits) = match unsigned.split_at_checked(2) {
        Some(("0x", digits)) => (16, digits),
        Some(("0o", digits)) => (8, digits),
        Some(("0b", digits)) => (2, digits),
        _ => (if unsigned.starts_with('0') { 8 } else { 10 }, unsigned),
    };
    let signed = format!("{sign}{digits}");
    match (i64::from_str_radix(&signed, radix), u64::from_str_radix(digits, radix)) {
        _ if digits.starts_with(['+', '-']) => None,
        (Ok(integer), _) => Some(integer.into()),
        (_, Ok(large)) if sign.is_empty() => Number::from_f64(large as f64),
        _ => Number::from_f64(text.parse().ok()?),
    }
}

/// Returns the JSON key for a YAML key, so `on` becomes `true`.
pub fn format_key(key: &Value) -> Result<String, &'static str> {
    match (key, key.as_f64()) {
        (Value::String(text), _) => Ok(text.to_string()),
        (Value::Bool(flag), _) => Ok(flag.to_string()),
        (Value::Number(number), _) if number.is_i64() => Ok(number.to_string()),
        // Outside this range, kubectl makes up a key with an exponent.
        (_, Some(float)) if float == 0.0 || (1e-4..1e6).contains(&float.abs()) => {
            Ok((float as f32).to_string())
        }
        _ => Err("a key is not a string; quote it"),
    }
}
