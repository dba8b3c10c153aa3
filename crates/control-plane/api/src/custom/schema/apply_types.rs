//! Checks the types in an apply configuration, which is too incomplete to validate.

use piecework_json::Value;

use super::{
    Schema,
    path::{FieldPath, ROOT},
};
use crate::{
    decode::{MAX_REPORTED_FIELDS, json_kind},
    schema::value_type::SchemaType,
};

impl Schema {
    /// Returns a message for each value that cannot be merged because of its type. Nulls pass.
    pub fn check_apply_types(&self, configuration: &Value) -> Vec<String> {
        let mut errors = Vec::new();
        check(self, configuration, ROOT, &mut errors);
        errors
    }
}

fn check(schema: &Schema, value: &Value, path: FieldPath<'_>, errors: &mut Vec<String>) {
    let describe = |value_type: SchemaType| match value_type {
        SchemaType::Array => "list",
        SchemaType::Object => "map",
        SchemaType::Integer | SchemaType::Number => "numeric (int or float)",
        other => other.as_str(),
    };
    if let Some((expected, found)) = schema.value_type.zip(SchemaType::from_value(value))
        && describe(expected) != describe(found)
        && !schema.int_or_string
        && errors.len() < MAX_REPORTED_FIELDS
    {
        let path = String::from(path);
        errors.push(format!(".{path}: expected {}, got {}", describe(expected), json_kind(value)));
    }
    schema.visit_children(value, None, path, &mut |child, value, _, path| {
        check(child, value, path, errors);
    });
}
