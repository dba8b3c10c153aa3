//! The structs that upstream sends even when they are empty. Patches rely on them as parents.

use piecework_api::schema::{self, Definition, Type};
use piecework_json::{Value, json};

const FIELDS: [&str; 6] = ["metadata", "spec", "status", "template", "jobTemplate", "loadBalancer"];

/// Returns the object with the structs that it lacks. Custom objects have none.
pub(super) fn add(object: &Value) -> Value {
    let [version, kind] = ["apiVersion", "kind"].map(|field| object[field].as_str().unwrap_or(""));
    let mut object = object.clone();
    if let Some(definition) = schema::by_kind(version, kind) {
        add_fields(&mut object, definition);
    }
    object
}

fn add_fields(object: &mut Value, definition: &Definition) {
    let Some(fields) = object.as_object_mut() else { return };
    for name in FIELDS {
        if let Some(Type::Object(id)) = definition.field(name).map(|field| &field.field_type) {
            add_fields(fields.get_or_insert_with(name, || json!({})), id.get());
        }
    }
}

/// Removes the unused structs that `sent` has and `original` lacks. They would count as a change.
pub(super) fn remove(patched: &mut Value, sent: &Value, original: &Value) {
    let Some(fields) = patched.as_object_mut() else { return };
    for name in FIELDS.into_iter().filter(|&name| sent[name] != original[name]) {
        if original[name].is_null() && fields.get(name) == Some(&sent[name]) {
            fields.remove(name);
        } else if let Some(field) = fields.get_mut(name) {
            remove(field, &sent[name], &original[name]);
        }
    }
}
