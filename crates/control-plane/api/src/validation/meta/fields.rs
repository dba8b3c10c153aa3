//! Field accessors and generic checks. Absent, null and mistyped fields read as empty.

use std::collections::BTreeSet;

use piecework_json::{Map, Text, Value};

use crate::{
    quantity::{Quantity, QuantityError},
    status::{FieldError, FieldErrorKind},
};

/// Returns a string field, or `""` if absent.
pub fn text<'a>(object: &'a Value, field: &str) -> &'a str {
    object[field].as_str().unwrap_or("")
}
/// Returns a list field, or an empty slice if absent.
pub fn list<'a>(object: &'a Value, field: &str) -> &'a [Value] {
    object[field].as_array().map_or(&[], Vec::as_slice)
}
/// Returns an integer field.
pub fn int(object: &Value, field: &str) -> Option<i64> {
    object[field].as_i64()
}
/// Returns true if the field is set and not null.
pub fn is_present(object: &Value, field: &str) -> bool {
    !object[field].is_null()
}
/// Iterates over the entries of a map.
pub fn entries(object: &Value) -> impl Iterator<Item = (&Text, &Value)> {
    object.as_object().into_iter().flat_map(Map::iter)
}
/// Returns each item that equals an earlier one, with its index.
pub fn find_duplicates(items: &[Value]) -> impl Iterator<Item = (usize, &Value)> {
    let mut seen = BTreeSet::new();
    items.iter().enumerate().filter(move |(_, item)| !seen.insert(item.to_string()))
}

/// Error detail for a negative number.
pub const NON_NEGATIVE: &str = "must be greater than or equal to 0";

/// Reports each of `fields` that is absent or an empty string.
pub fn check_required(object: &Value, path: &str, fields: &[&str], errors: &mut Vec<FieldError>) {
    for &field in fields {
        if object[field].is_null() || object[field] == "" {
            errors.push(FieldError::required(format!("{path}.{field}"), ""));
        }
    }
}

/// Reports a negative number.
pub fn check_non_negative(object: &Value, path: &str, field: &str, errors: &mut Vec<FieldError>) {
    if let Some(number) = int(object, field).filter(|n| *n < 0) {
        errors.push(FieldError::invalid(format!("{path}.{field}"), number, NON_NEGATIVE));
    }
}

/// Creates an `Invalid` error that does not show the value.
pub fn invalid_without_value(path: impl Into<String>, detail: impl Into<String>) -> FieldError {
    FieldError {
        kind: FieldErrorKind::Invalid,
        path: path.into(),
        value: None,
        detail: detail.into(),
    }
}

/// Reports a number outside `low..=high`.
pub fn check_in_range(
    object: &Value,
    path: &str,
    field: &str,
    low: i64,
    high: i64,
    errors: &mut Vec<FieldError>,
) {
    if let Some(number) = int(object, field).filter(|n| !(low..=high).contains(n)) {
        errors.push(FieldError::invalid(
            format!("{path}.{field}"),
            number,
            format!("must be between {low} and {high}, inclusive"),
        ));
    }
}

/// Reports a non-empty string that is not in `allowed`.
pub fn check_one_of(
    object: &Value,
    path: &str,
    field: &str,
    allowed: &[&str],
    errors: &mut Vec<FieldError>,
) {
    let value = text(object, field);
    if !value.is_empty() && !allowed.contains(&value) {
        let path = if path.is_empty() { field.to_owned() } else { format!("{path}.{field}") };
        errors.push(FieldError::not_supported(path, value, allowed));
    }
}

/// Like `check_one_of`, but also rejects the empty string.
pub fn check_one_of_strict(
    object: &Value,
    path: &str,
    field: &str,
    allowed: &[&str],
    errors: &mut Vec<FieldError>,
) {
    if object[field] == "" {
        errors.push(FieldError::not_supported(format!("{path}.{field}"), "", allowed));
    }
    check_one_of(object, path, field, allowed, errors);
}

/// Reports each message that `rule` returns for a non-empty string field.
pub fn check_format(
    object: &Value,
    path: &str,
    field: &str,
    rule: fn(&str) -> Vec<String>,
    errors: &mut Vec<FieldError>,
) {
    let value = text(object, field);
    if !value.is_empty() {
        errors.extend(
            rule(value)
                .into_iter()
                .map(|message| FieldError::invalid(format!("{path}.{field}"), value, message)),
        );
    }
}

/// Parses a quantity given as a string or a JSON number.
///
/// # Errors
///
/// Fails if the value is not a valid quantity.
pub fn parse_quantity(value: &Value) -> Result<Quantity, QuantityError> {
    match value {
        Value::String(text) => Quantity::parse(text),
        other => Quantity::parse(&other.to_string()),
    }
}
