//! Describes kinds that have no dedicated format.

use serde_json::Value;

use super::text::{Description, format_scalar};

/// Metadata fields that are already in the heading or are not useful to readers.
const SKIPPED_METADATA_FIELDS: [&str; 8] = [
    "name",
    "namespace",
    "labels",
    "annotations",
    "managedFields",
    "uid",
    "resourceVersion",
    "generation",
];

/// Writes the metadata, then all other fields as a tree. Must not be used for Secrets, because it
/// prints every value.
pub fn describe_object(object: &Value, out: &mut Description) {
    write_heading(object, out);
    out.write_field(0, "API Version", format_scalar(&object["apiVersion"]));
    out.write_field(0, "Kind", format_scalar(&object["kind"]));
    let mut rest: Vec<_> = object["metadata"]
        .as_object()
        .into_iter()
        .flatten()
        .filter(|(key, _)| !SKIPPED_METADATA_FIELDS.contains(&key.as_str()))
        .collect();
    rest.sort_by(|a, b| a.0.cmp(b.0));
    if !rest.is_empty() {
        out.write_line(0, "Metadata:");
        for (key, value) in rest {
            write_field(1, key, value, out);
        }
    }
    let mut fields: Vec<_> = object
        .as_object()
        .into_iter()
        .flatten()
        .filter(|(key, _)| !["apiVersion", "kind", "metadata"].contains(&key.as_str()))
        .collect();
    fields.sort_by(|a, b| a.0.cmp(b.0));
    for (key, value) in fields {
        write_field(0, key, value, out);
    }
}

/// Writes the name, namespace, labels and annotations.
pub fn write_heading(object: &Value, out: &mut Description) {
    let metadata = &object["metadata"];
    out.write_field(0, "Name", format_scalar(&metadata["name"]));
    if !metadata["namespace"].is_null() {
        out.write_field(0, "Namespace", format_scalar(&metadata["namespace"]));
    }
    out.write_map(0, "Labels", &metadata["labels"]);
    out.write_annotations(0, &metadata["annotations"]);
}

/// Converts `creationTimestamp` to `Creation Timestamp`.
fn to_title_case(key: &str) -> String {
    let mut out = String::new();
    for (index, c) in key.chars().enumerate() {
        if index == 0 {
            out.extend(c.to_uppercase());
        } else {
            if c.is_uppercase() && !out.ends_with(|previous: char| previous.is_uppercase()) {
                out.push(' ');
            }
            out.push(c);
        }
    }
    out
}

fn write_field(depth: usize, key: &str, value: &Value, out: &mut Description) {
    match value {
        Value::Object(map) => {
            out.write_line(depth, &format!("{}:", to_title_case(key)));
            for (key, value) in map {
                write_field(depth + 1, key, value, out);
            }
        }
        Value::Array(items) => {
            out.write_line(depth, &format!("{}:", to_title_case(key)));
            for item in items {
                match item {
                    Value::Object(map) => {
                        for (key, value) in map {
                            write_field(depth + 1, key, value, out);
                        }
                    }
                    other => out.write_line(depth + 1, &format_scalar(other)),
                }
            }
        }
        other => {
            let text = format_scalar(other);
            if text.contains('\n') {
                out.write_line(depth, &format!("{}:", to_title_case(key)));
                for line in text.lines() {
                    out.write_line(depth + 1, line);
                }
            } else {
                out.write_field(depth, &to_title_case(key), text);
            }
        }
    }
}
