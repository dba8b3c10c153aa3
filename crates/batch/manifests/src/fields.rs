//! Reads common fields of objects that have not been validated.

use base64::{Engine, prelude::BASE64_STANDARD};
use piecework_api::owner::GroupKind;
use serde_json::Value;

/// Returns the API version and the kind.
pub fn get_type(object: &Value) -> (&str, &str) {
    let get = |field: &str| object[field].as_str().unwrap_or_default();
    (get("apiVersion"), get("kind"))
}

/// Returns the name, or else `generateName`.
pub fn get_name(object: &Value) -> &str {
    let metadata = &object["metadata"];
    metadata["name"].as_str().or(metadata["generateName"].as_str()).unwrap_or_default()
}

/// Returns the namespace, or `default` if it is absent or empty.
pub fn get_namespace<'a>(object: &'a Value, default: &'a str) -> &'a str {
    object["metadata"]["namespace"].as_str().filter(|name| !name.is_empty()).unwrap_or(default)
}

/// Returns the kind of an object or owner reference.
pub fn read_group_kind(object: &Value) -> GroupKind<'_> {
    let [api_version, kind] =
        ["apiVersion", "kind"].map(|field| object[field].as_str().unwrap_or_default());
    GroupKind::new(api_version, kind)
}

/// Returns the items of a list, or none if it is absent.
pub fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Returns the init and main containers of a workload.
pub fn list_containers(workload: &Value) -> impl Iterator<Item = &Value> {
    let spec = &workload["spec"]["template"]["spec"];
    items(&spec["initContainers"]).chain(items(&spec["containers"]))
}

/// Returns whether a Service has a non-empty selector whose entries all satisfy `has_label`.
pub fn matches_selector(service: &Value, has_label: impl Fn(&str, &Value) -> bool) -> bool {
    let Some(selector) = service["spec"]["selector"].as_object() else { return false };
    !selector.is_empty() && selector.iter().all(|(key, value)| has_label(key, value))
}

/// Returns the keys and decoded values of a ConfigMap or Secret. Invalid base64 is kept as it is.
pub fn read_data(object: &Value) -> impl Iterator<Item = (&str, String)> {
    ["data", "stringData"].into_iter().flat_map(move |field| {
        let is_encoded = field == "data" && object["kind"] == "Secret";
        object[field].as_object().into_iter().flatten().map(move |(key, value)| {
            let text = value.as_str().unwrap_or_default();
            match BASE64_STANDARD.decode(text) {
                Ok(bytes) if is_encoded => (key.as_str(), String::from_utf8_lossy(&bytes).into()),
                _ => (key.as_str(), text.to_owned()),
            }
        })
    })
}
