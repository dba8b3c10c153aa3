//! JSON decoding with the tolerance of Go's `encoding/json`, which image tools rely on: field
//! names match in any case, and `null` means absent.

use serde::de::DeserializeOwned;
use serde_json::Value;

/// Decodes `bytes`. `fields` lists the field names of `T` and of the types within it.
///
/// # Errors
///
/// Fails if the input is not JSON or does not match `T`.
pub fn decode<T: DeserializeOwned>(bytes: &[u8], fields: &[&str]) -> serde_json::Result<T> {
    serde_json::from_value(normalize(
        serde_json::from_str(&String::from_utf8_lossy(bytes))?,
        fields,
    ))
}

fn normalize(value: Value, fields: &[&str]) -> Value {
    match value {
        Value::Array(items) => items
            .into_iter()
            .filter(|item| !item.is_null())
            .map(|item| normalize(item, fields))
            .collect(),
        Value::Object(members) => members
            .into_iter()
            .filter_map(|(key, value)| {
                match fields.iter().find(|field| field.eq_ignore_ascii_case(&key)) {
                    Some(_) if value.is_null() => None,
                    Some(field) => Some(((*field).to_owned(), normalize(value, fields))),
                    None => Some((key, normalize(value, fields))),
                }
            })
            .collect(),
        scalar => scalar,
    }
}
