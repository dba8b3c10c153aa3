//! What somebody owns who brings an object into being: everything in it, but for what every object has.
//!
//! In: the object. Out: FieldsV1, the same as for a change of an object in which nobody has written yet. Never: a comparison or a
//! set of paths: there is no other owner yet, and this runs for every object that a client creates.

use piecework_json::{Map, Value};

use super::UNOWNED_METADATA;
use super::fields_v1::ITSELF;
use super::path::{PathElement, field_text};
use super::shape::{self, Shape};
use crate::kind::Kind;
use crate::schema::{self, Definition, Type};

/// Parts that are always there and therefore never owned as such.
const ALWAYS_THERE: [&str; 5] = ["metadata", "spec", "status", "template", "jobTemplate"];

/// `subresource`: through which the object was written.
pub(super) fn fields(kind: &Kind, object: &Value, subresource: &str) -> Value {
    let Some(definition) = schema::definition(kind.definition) else { return Value::Object(Map::new()) };
    let mut written = parts(definition, object, &|name| match name {
        "apiVersion" | "kind" | "metadata" => false,
        "status" => subresource == "status" || kind.subresource("status").is_none(),
        _ => subresource != "status",
    });
    if let Some(Type::Object(id)) = definition.field("metadata").map(|field| &field.field_type) {
        let metadata = parts(id.get(), &object["metadata"], &|name| !UNOWNED_METADATA.contains(&name));
        written.extend((!metadata.is_empty()).then_some(("f:metadata", Value::Object(metadata))));
    }
    Value::Object(written)
}

/// What is owned of an object that is always there. `counts`: which of its fields can be owned.
fn parts(definition: &'static Definition, object: &Value, counts: &dyn Fn(&str) -> bool) -> Map {
    let mut written = Map::new();
    for (name, value) in object.as_object().into_iter().flatten().filter(|(name, _)| counts(name)) {
        let Some(field) = definition.field(name) else { continue };
        let shape = Shape::of_field(field);
        let part = match &field.field_type {
            Type::Object(id) if ALWAYS_THERE.contains(&name.as_str()) => {
                Some(parts(id.get(), value, &|_| true)).filter(|part| !part.is_empty())
            }
            Type::List(_) if field.required => value.as_array().filter(|list| !list.is_empty()).map(|_| below(value, shape)),
            _ => Some(whole(value, shape)),
        };
        written.extend(part.map(|part| (field_text(name), Value::Object(part))));
    }
    written
}

/// A value and everything in it.
fn whole(value: &Value, shape: Shape) -> Map {
    let mut written = below(value, shape);
    if !written.is_empty() {
        written.insert(ITSELF, Value::Object(Map::new()));
    }
    written
}

/// Everything in a value, without the value itself.
fn below(value: &Value, shape: Shape) -> Map {
    let mut written = Map::new();
    match (shape, value) {
        (Shape::Struct(_) | Shape::Map(_), Value::Object(map)) => {
            for (name, value) in map {
                written.extend(shape.member(name).map(|inner| (field_text(name), Value::Object(whole(value, inner)))));
            }
        }
        (Shape::ListMap { element, keys }, Value::Array(list)) => {
            for item in list {
                put(&mut written, &shape::item_key(element, keys, item).text(), whole(item, Shape::of_type(element)));
            }
        }
        (Shape::Set, Value::Array(list)) => {
            written.extend(list.iter().map(|item| (PathElement::value(item).text(), Value::Object(Map::new()))));
        }
        _ => {}
    }
    written
}

/// Adds a part. Items with equal keys (variables that are set twice) are one, with the parts of both.
fn put(written: &mut Map, name: &str, part: Map) {
    match written.get_mut(name).and_then(Value::as_object_mut) {
        Some(first) => {
            for (name, part) in part {
                if let Value::Object(part) = part {
                    put(first, &name, part);
                }
            }
        }
        None => {
            written.insert(name, Value::Object(part));
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use piecework_json::json;

    use super::super::{compare::compare, fields_v1, strip};
    use super::*;
    use crate::{kinds, validation::fixtures};

    /// An object in which nobody has written yet.
    fn blank(definition: &'static Definition) -> Value {
        let mut map = Map::new();
        for field in &definition.fields {
            match &field.field_type {
                Type::Object(id) if ALWAYS_THERE.contains(&field.name.as_str()) => {
                    map.insert(field.name.clone(), blank(id.get()));
                }
                Type::List(_) if field.required => {
                    map.insert(field.name.clone(), json!([]));
                }
                _ => {}
            }
        }
        Value::Object(map)
    }

    /// An object with every field that there is, one item in each list and one entry in each map.
    fn full(definition: &'static Definition) -> Value {
        definition.fields.iter().map(|field| (field.name.clone(), filled(&field.field_type))).collect::<Map>().into()
    }

    fn filled(value_type: &'static Type) -> Value {
        match value_type {
            Type::Object(id) => full(id.get()),
            Type::List(element) => json!([filled(element)]),
            Type::Map(element) => json!({"a/b": filled(element)}),
            _ => json!("text"),
        }
    }

    #[test]
    fn to_create_is_to_change_a_blank_object() {
        let twice = json!([{"name": "A", "value": "1"}, {"name": "A", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}]);
        let rows = [
            ("batch/v1", "Job", fixtures::job()),
            ("batch/v1", "CronJob", fixtures::cron_job()),
            ("v1", "Pod", fixtures::pod()),
            ("v1", "Pod", fixtures::with(fixtures::pod(), &[("/spec/containers/0/env", twice)])),
            ("v1", "ConfigMap", json!({})),
        ];
        let rows = rows.into_iter().map(|(version, kind, object)| (kinds::by_kind(version, kind).unwrap(), object));
        let of_every_kind = kinds::kinds().iter().map(|kind| (kind, full(schema::definition(kind.definition).unwrap())));
        for (kind, object) in rows.chain(of_every_kind) {
            let definition = schema::definition(kind.definition).unwrap();
            for subresource in ["", "status", "ephemeralcontainers"] {
                let mut changed = compare(&blank(definition), &object, Shape::Struct(definition)).changed();
                strip(kind, &mut changed, subresource);
                assert_eq!(fields(kind, &object, subresource), fields_v1::encode(&changed), "{} {subresource}", kind.kind);
            }
        }
    }
}
