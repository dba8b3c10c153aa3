//! Describes ConfigMaps and Secrets in kubectl's format.

use piecework_manifests::three_way_merge::LAST_APPLIED;
use serde_json::{Value, json};

use super::{
    generic::write_heading,
    text::{Description, format_scalar, to_sorted_pairs},
};

/// Writes a ConfigMap with its data.
pub fn describe_config_map(object: &Value, out: &mut Description) {
    write_heading(object, out);
    write_section("Data", out);
    for (key, value) in to_sorted_pairs(&object["data"]) {
        out.write_line(0, &format!("{key}:"));
        out.write_line(0, "----");
        value.split('\n').for_each(|line| out.write_line(0, line));
        out.write_line(0, "");
    }
    write_section("BinaryData", out);
    for (key, value) in to_sorted_pairs(&object["binaryData"]) {
        out.write_line(0, &format!("{key}: {}", format_decoded_size(&value)));
    }
    out.write_line(0, "");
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
    out.write_line(0, "");
    out.write_field(0, "Type", format_scalar(&object["type"]));
    write_section("Data", out);
    for (key, value) in to_sorted_pairs(&object["data"]) {
        out.write_field(0, &key, format_decoded_size(&value));
    }
}

fn write_section(title: &str, out: &mut Description) {
    out.write_line(0, "");
    out.write_line(0, title);
    out.write_line(0, "====");
}

/// Formats the decoded size of a Base64 string.
fn format_decoded_size(base64: &str) -> String {
    format!("{} bytes", base64.trim_end_matches('=').len() * 3 / 4)
}
