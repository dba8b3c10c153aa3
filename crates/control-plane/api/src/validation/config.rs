//! Validates ConfigMaps and Secrets. Errors never include data values.

use base64::{Engine, engine::general_purpose::STANDARD as BASE64};
use piecework_json::{Map, Value, json};

use super::meta::{
    fields::{entries, is_present, text},
    metadata::IMMUTABLE,
};
use crate::{names, status::FieldError};

/// Maximum total size of the values in a ConfigMap or Secret.
const MAX_BYTES: usize = 1024 * 1024;

/// Validates a ConfigMap's keys, size and immutability.
pub fn validate_config_map(object: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>) {
    validate_immutable(object, old, &["data", "binaryData"], errors);
    let mut bytes = 0;
    for field in ["data", "binaryData"] {
        validate_keys(object, field, errors);
        for (key, value) in entries(&object[field]) {
            bytes += if field == "data" {
                value.as_str().map_or(0, str::len)
            } else {
                decoded_len(value, field, key, errors)
            };
            if field == "data" && is_present(&object["binaryData"], key) {
                errors.push(FieldError::invalid(
                    format!("data[{key}]"),
                    key.as_str(),
                    "duplicate of key present in binaryData",
                ));
            }
        }
    }
    // Upstream uses this path for the whole object.
    validate_size(bytes, "[]", errors);
}

/// Validates a Secret, including the keys that its type requires. Defaulting has already merged
/// `stringData` into `data`.
pub fn validate_secret(object: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>) {
    if old.is_some_and(|old| text(old, "type") != text(object, "type")) {
        errors.push(FieldError::invalid("type", object["type"].clone(), IMMUTABLE));
    }
    validate_immutable(object, old, &["data"], errors);
    validate_keys(object, "data", errors);
    let mut bytes = 0;
    for (key, value) in entries(&object["data"]) {
        bytes += decoded_len(value, "data", key, errors);
    }
    validate_size(bytes, "data", errors);
    let has = |key: &str| is_present(&object["data"], key);
    let require = |key: &str| {
        if !has(key) {
            errors.push(FieldError::required(format!("data[{key}]"), ""));
        }
    };
    match text(object, "type") {
        "kubernetes.io/dockerconfigjson" => {
            validate_credentials(object, ".dockerconfigjson", errors)
        }
        "kubernetes.io/dockercfg" => validate_credentials(object, ".dockercfg", errors),
        // For this type, an empty value counts as missing.
        "kubernetes.io/ssh-auth" if text(&object["data"], "ssh-privatekey").is_empty() => {
            errors.push(FieldError::required("data[ssh-privatekey]", ""));
        }
        "kubernetes.io/tls" => ["tls.crt", "tls.key"].into_iter().for_each(require),
        "kubernetes.io/basic-auth" if !has("username") && !has("password") => {
            ["username", "password"].into_iter().for_each(require)
        }
        "kubernetes.io/service-account-token" => {
            let name = "kubernetes.io/service-account.name";
            if text(&object["metadata"]["annotations"], name).is_empty() {
                errors.push(FieldError::required(format!("metadata.annotations[{name}]"), ""));
            }
        }
        _ => {}
    }
}

/// Checks that the registry credentials are present and are a JSON object.
fn validate_credentials(secret: &Value, key: &str, errors: &mut Vec<FieldError>) {
    let path = format!("data[{key}]");
    if !is_present(&secret["data"], key) {
        return errors.push(FieldError::required(path, ""));
    }
    let content =
        BASE64.decode(secret["data"][key].as_str().unwrap_or_default()).unwrap_or_default();
    if serde_json::from_slice::<Map>(&content).is_err() {
        errors.push(FieldError::invalid(
            path,
            "<secret contents redacted>",
            "must be a JSON object",
        ));
    }
}

fn validate_keys(object: &Value, field: &str, errors: &mut Vec<FieldError>) {
    for (key, _) in entries(&object[field]) {
        errors.extend(
            names::validate_config_key(key)
                .into_iter()
                .map(|error| FieldError::invalid(format!("{field}[{key}]"), key.as_str(), error)),
        );
    }
}

fn decoded_len(value: &Value, field: &str, key: &str, errors: &mut Vec<FieldError>) -> usize {
    match BASE64.decode(value.as_str().unwrap_or_default()) {
        Ok(bytes) => bytes.len(),
        Err(error) => {
            errors.push(FieldError::invalid(
                format!("{field}[{key}]"),
                "<not shown>",
                format!("must be base64: {error}"),
            ));
            0
        }
    }
}

fn validate_size(bytes: usize, path: &str, errors: &mut Vec<FieldError>) {
    if bytes > MAX_BYTES {
        errors.push(FieldError::too_long(path, MAX_BYTES));
    }
}

/// Rejects changes to an object marked `immutable`, including clearing that flag.
fn validate_immutable(
    object: &Value,
    old: Option<&Value>,
    fields: &[&str],
    errors: &mut Vec<FieldError>,
) {
    let Some(old) = old.filter(|old| old["immutable"] == json!(true)) else { return };
    if object["immutable"] != true {
        errors.push(FieldError::forbidden(
            "immutable",
            format!("{IMMUTABLE} when `immutable` is set"),
        ));
    }
    for field in fields {
        if object[*field] != old[*field] {
            errors.push(FieldError::forbidden(
                *field,
                format!("{IMMUTABLE} when `immutable` is set"),
            ));
        }
    }
}
