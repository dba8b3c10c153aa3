//! The fields of a custom resource that field selectors can use.

use piecework_json::Value;

use super::schema::Schema;
use crate::{schema::value_type::SchemaType, status::FieldError, validation::meta::fields::text};

/// Maximum number of selectable fields of a version, as upstream.
const MAX_SELECTABLE_FIELDS: usize = 8;

/// Parses `selectableFields` into `(label, JSON pointer)` pairs.
pub(super) fn parse(
    entries: &[Value],
    schema: &Schema,
    path: &str,
    errors: &mut Vec<FieldError>,
) -> Vec<(String, String)> {
    let mut fields: Vec<(String, String)> = Vec::new();
    for (index, entry) in entries.iter().enumerate() {
        let source = text(entry, "jsonPath");
        let path = format!("{path}[{index}].jsonPath");
        match parse_label(source, schema) {
            Err(_) if source.is_empty() => errors.push(FieldError::required(path, "")),
            Err(detail) => errors.push(FieldError::invalid(path, source, detail)),
            Ok(label) if fields.iter().any(|(other, _)| other == label) => {
                errors.push(FieldError::duplicate(path, source))
            }
            Ok(label) => {
                let pointer = source.replace('~', "~0").replace('/', "~1").replace('.', "/");
                fields.push((label.to_owned(), pointer));
            }
        }
    }
    if fields.len() > MAX_SELECTABLE_FIELDS {
        errors.push(FieldError::too_many(path, fields.len(), MAX_SELECTABLE_FIELDS));
    }
    fields
}

/// Returns the path without its leading dot, or the reason why it cannot be selected.
fn parse_label<'a>(source: &'a str, root: &Schema) -> Result<&'a str, String> {
    let invalid = |reason: &str| format!("is an invalid path: {reason}");
    if source.contains(['[', ']']) {
        return Err(invalid("array notation is not allowed"));
    }
    let Some(label) = source.strip_prefix('.') else {
        let first = source.split('.').next().unwrap_or_default();
        return Err(invalid(&format!("expected [ or . but got: {first}")));
    };
    if source.ends_with('.') {
        return Err(invalid("unexpected end of JSON path"));
    }
    let Some(node) = label.split('.').try_fold(root, |node, name| node.field(name)) else {
        return Err(invalid("does not refer to a valid field"));
    };
    if label.split('.').next() == Some("metadata") {
        return Err("must not point to fields in metadata".to_owned());
    }
    match node.value_type {
        Some(SchemaType::String | SchemaType::Boolean | SchemaType::Integer) => Ok(label),
        _ => Err("must point to a field of type string, boolean or integer. Enum string fields \
                  and strings with formats are allowed."
            .to_owned()),
    }
}
