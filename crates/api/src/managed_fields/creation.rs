//! Computes the fields owned by an object's creator.
//!
//! The result equals a comparison against a blank object, but is encoded directly as FieldsV1
//! because this runs on every create.

use piecework_json::{Map, Value};

use super::{
    UNOWNED_METADATA,
    fields_v1::SELF_KEY,
    path::{PathElement, encode_field_name},
    shape::{self, MergeShape},
};
use crate::{
    kind::Kind,
    schema::{self, Definition, Type},
};

/// Structs that are always present and therefore never owned themselves.
const ALWAYS_PRESENT: [&str; 5] = ["metadata", "spec", "status", "template", "jobTemplate"];

/// Returns the FieldsV1 set for an object written through `subresource`.
pub(super) fn encode_fields(kind: &Kind, object: &Value, subresource: &str) -> Value {
    let Some(definition) = schema::definition(kind.definition) else {
        return Value::Object(Map::new());
    };
    let mut encoded = encode_struct(definition, object, &|name| match name {
        "apiVersion" | "kind" | "metadata" => false,
        "status" => subresource == "status" || kind.subresource("status").is_none(),
        _ => subresource != "status",
    });
    if let Some(Type::Object(id)) = definition.field("metadata").map(|field| &field.field_type) {
        let metadata =
            encode_struct(id.get(), &object["metadata"], &|name| !UNOWNED_METADATA.contains(&name));
        encoded.extend((!metadata.is_empty()).then_some(("f:metadata", Value::Object(metadata))));
    }
    Value::Object(encoded)
}

/// Encodes the fields of an always-present struct for which `is_ownable` returns true.
fn encode_struct(
    definition: &'static Definition,
    object: &Value,
    is_ownable: &dyn Fn(&str) -> bool,
) -> Map {
    let mut encoded = Map::new();
    for (name, value) in
        object.as_object().into_iter().flatten().filter(|(name, _)| is_ownable(name))
    {
        let Some(field) = definition.field(name) else { continue };
        let shape = MergeShape::from_field(field);
        let part = match &field.field_type {
            Type::Object(id) if ALWAYS_PRESENT.contains(&name.as_str()) => {
                Some(encode_struct(id.get(), value, &|_| true)).filter(|part| !part.is_empty())
            }
            Type::List(_) if field.required => value
                .as_array()
                .filter(|list| !list.is_empty())
                .map(|_| encode_children(value, shape)),
            _ => Some(encode_value(value, shape)),
        };
        encoded.extend(part.map(|part| (encode_field_name(name), Value::Object(part))));
    }
    encoded
}

/// Encodes a value and its descendants.
fn encode_value(value: &Value, shape: MergeShape) -> Map {
    let mut encoded = encode_children(value, shape);
    if !encoded.is_empty() {
        encoded.insert(SELF_KEY, Value::Object(Map::new()));
    }
    encoded
}

/// Encodes only a value's descendants.
fn encode_children(value: &Value, shape: MergeShape) -> Map {
    let mut encoded = Map::new();
    match (shape, value) {
        (MergeShape::Struct(_) | MergeShape::Map(_), Value::Object(map)) => {
            for (name, value) in map {
                encoded.extend(shape.member(name).map(|inner| {
                    (encode_field_name(name), Value::Object(encode_value(value, inner)))
                }));
            }
        }
        (MergeShape::ListMap { element, keys }, Value::Array(list)) => {
            for item in list {
                insert_or_merge(
                    &mut encoded,
                    &shape::item_key(element, keys, item).encode(),
                    encode_value(item, MergeShape::from_type(element)),
                );
            }
        }
        (MergeShape::Set, Value::Array(list)) => {
            encoded.extend(
                list.iter()
                    .map(|item| (PathElement::value(item).encode(), Value::Object(Map::new()))),
            );
        }
        _ => {}
    }
    encoded
}

/// Inserts a subtree, merging items with duplicate keys such as repeated environment variables.
fn insert_or_merge(encoded: &mut Map, name: &str, part: Map) {
    match encoded.get_mut(name).and_then(Value::as_object_mut) {
        Some(first) => {
            for (name, part) in part {
                if let Value::Object(part) = part {
                    insert_or_merge(first, &name, part);
                }
            }
        }
        None => {
            encoded.insert(name, Value::Object(part));
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use piecework_json::json;

    use super::{
        super::{compare::compare, fields_v1, strip_unowned},
        *,
    };
    use crate::{kinds, validation::fixtures};

    /// Builds an object with only the always-present fields.
    fn blank(definition: &'static Definition) -> Value {
        let mut map = Map::new();
        for field in &definition.fields {
            match &field.field_type {
                Type::Object(id) if ALWAYS_PRESENT.contains(&field.name.as_str()) => {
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

    /// Builds an object with every field set and one element in each list and map.
    fn sample_object(definition: &'static Definition) -> Value {
        definition
            .fields
            .iter()
            .map(|field| (field.name.clone(), sample_value(&field.field_type)))
            .collect::<Map>()
            .into()
    }

    fn sample_value(value_type: &'static Type) -> Value {
        match value_type {
            Type::Object(id) => sample_object(id.get()),
            Type::List(element) => json!([sample_value(element)]),
            Type::Map(element) => json!({"a/b": sample_value(element)}),
            _ => json!("text"),
        }
    }

    #[test]
    fn matches_comparison_with_blank_object() {
        let duplicates = json!([
            {"name": "A", "value": "1"},
            {"name": "A", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}
        ]);
        let rows = [
            ("batch/v1", "Job", fixtures::job()),
            ("batch/v1", "CronJob", fixtures::cron_job()),
            ("v1", "Pod", fixtures::pod()),
            (
                "v1",
                "Pod",
                fixtures::with_changes(fixtures::pod(), &[("/spec/containers/0/env", duplicates)]),
            ),
            ("v1", "ConfigMap", json!({})),
        ];
        let rows = rows
            .into_iter()
            .map(|(version, kind, object)| (kinds::by_kind(version, kind).unwrap(), object));
        let samples = kinds::kinds()
            .iter()
            .map(|kind| (kind, sample_object(schema::definition(kind.definition).unwrap())));
        for (kind, object) in rows.chain(samples) {
            let definition = schema::definition(kind.definition).unwrap();
            for subresource in ["", "status", "ephemeralcontainers"] {
                let mut changed =
                    compare(&blank(definition), &object, MergeShape::Struct(definition)).changed();
                strip_unowned(kind, &mut changed, subresource);
                assert_eq!(
                    encode_fields(kind, &object, subresource),
                    fields_v1::encode(&changed),
                    "{} {subresource}",
                    kind.kind
                );
            }
        }
    }
}
