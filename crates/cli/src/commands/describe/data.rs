//! Describes ConfigMaps and Secrets in kubectl's format.

use serde_json::{Value, json};

use super::{
    generic::write_heading,
    text::{Description, pairs, scalar},
};
use crate::three_way_merge::LAST_APPLIED;

/// Writes a ConfigMap with its data.
pub fn describe_config_map(object: &Value, out: &mut Description) {
    write_heading(object, out);
    write_section("Data", out);
    for (key, value) in pairs(&object["data"]) {
        out.raw(0, &format!("{key}:"));
        out.raw(0, "----");
        value.split('\n').for_each(|line| out.raw(0, line));
        out.raw(0, "");
    }
    write_section("BinaryData", out);
    for (key, value) in pairs(&object["binaryData"]) {
        out.raw(0, &format!("{key}: {}", format_decoded_size(&value)));
    }
    out.raw(0, "");
}

/// Writes a Secret, showing only the size of each value.
pub fn describe_secret(object: &Value, out: &mut Description) {
    // The last-applied annotation contains the secret values.
    let mut metadata = object["metadata"].clone();
    metadata
        .get_mut("annotations")
        .and_then(Value::as_object_mut)
        .map(|annotations| annotations.remove(LAST_APPLIED));
    write_heading(&json!({"metadata": metadata}), out);
    out.raw(0, "");
    out.line(0, "Type", scalar(&object["type"]));
    write_section("Data", out);
    for (key, value) in pairs(&object["data"]) {
        out.line(0, &key, format_decoded_size(&value));
    }
}

fn write_section(title: &str, out: &mut Description) {
    out.raw(0, "");
    out.raw(0, title);
    out.raw(0, "====");
}

/// Formats the decoded size of a Base64 string.
fn format_decoded_size(base64: &str) -> String {
    format!("{} bytes", base64.trim_end_matches('=').len() * 3 / 4)
}
