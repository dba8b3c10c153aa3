//! Validates numbers of Pods that are given as a count or as a percentage.

use piecework_json::Value;

use super::fields::NON_NEGATIVE;
use crate::status::FieldError;

const PERCENTAGE: &str = "a valid percent string must be a numeric string followed by an ending \
     '%' (e.g. '1%',  or '93%', regex used for validation is '[0-9]+%')";

/// Validates a non-negative count or percentage.
pub fn validate(value: &Value, path: &str, errors: &mut Vec<FieldError>) {
    if value.as_i64().is_some_and(|count| count < 0) {
        errors.push(FieldError::invalid(path, value.clone(), NON_NEGATIVE));
    } else if value.as_str().is_some() && parse_percent(value).is_none() {
        errors.push(FieldError::invalid(path, value.clone(), PERCENTAGE));
    }
}

/// Like [`validate`], but also rejects percentages above 100.
pub fn validate_share(value: &Value, path: &str, errors: &mut Vec<FieldError>) {
    validate(value, path, errors);
    if parse_percent(value).is_some_and(|percent| percent > 100) {
        errors.push(FieldError::invalid(path, value.clone(), "must not be greater than 100%"));
    }
}

/// Returns true for `0` and `"0%"`.
pub fn is_zero(value: &Value) -> bool {
    value.as_i64() == Some(0) || parse_percent(value) == Some(0)
}

/// Parses a percentage, saturating on overflow.
fn parse_percent(value: &Value) -> Option<u32> {
    let digits = value.as_str()?.strip_suffix('%')?;
    let is_number = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
    is_number.then(|| digits.parse().unwrap_or(u32::MAX))
}
