//! Finds the string formats in a schema that no check exists for.

use std::collections::BTreeSet;

use piecework_json::Value;

use crate::{
    decode::MAX_REPORTED_FIELDS,
    status::abbreviate,
    string_formats::find,
    validation::meta::fields::{entries, text},
};

/// Returns a warning for each unrecognized string format in these `openAPIV3Schema` values.
pub(crate) fn warn_unknown_formats(mut pending: Vec<&Value>) -> Vec<String> {
    let mut names = BTreeSet::new();
    while let Some(node) = pending.pop() {
        if text(node, "type") == "string" {
            names.extend(node["format"].as_str().filter(|name| find(name).is_none()));
        }
        pending.extend(entries(&node["properties"]).map(|(_, property)| property));
        pending.extend(node.get("items").into_iter().chain(node.get("additionalProperties")));
    }
    let names = names.into_iter().take(MAX_REPORTED_FIELDS);
    names.map(|name| format!("unrecognized format {:?}", abbreviate(name))).collect()
}
