//! Builds `components.schemas` from all definitions reachable from a document's paths, with their
//! descriptions and `x-kubernetes-*` extensions.

use std::collections::BTreeSet;

use piecework_api::schema::{self, Definition, Field, ListType, Type};
use piecework_json::{Map, Value, json};

use crate::descriptions;

/// The name of a definition and its schema without the description.
type ValueDefinition = (&'static str, fn() -> Value);

/// Definitions of value types that have no fields.
const VALUES: &[ValueDefinition] = &[
    (QUANTITY, || json!({"oneOf": [{"type": "string"}, {"type": "number"}]})),
    (FIELDS_V1, || json!({"type": "object"})),
    (MICRO_TIME, || json!({"type": "string", "format": "date-time"})),
    (TIME, || json!({"type": "string", "format": "date-time"})),
    (
        INT_OR_STRING,
        || json!({"oneOf": [{"type": "integer"}, {"type": "string"}], "format": "int-or-string"}),
    ),
    (PATCH, || {
        json!({
            "type": "object",
            "description": "Patch is provided to give a concrete name and type to the body of a \
                 PATCH request.",
        })
    }),
];

const QUANTITY: &str = "io.k8s.apimachinery.pkg.api.resource.Quantity";
const FIELDS_V1: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.FieldsV1";
const MICRO_TIME: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.MicroTime";
const TIME: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.Time";
const INT_OR_STRING: &str = "io.k8s.apimachinery.pkg.util.intstr.IntOrString";
/// The body of a PATCH.
pub(super) const PATCH: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.Patch";

/// The schemas that a document needs.
#[derive(Default)]
pub(super) struct Components {
    used: BTreeSet<String>,
    /// The definitions of custom kinds, by name.
    pub(super) custom: Map,
}

impl Components {
    /// Returns a `$ref` to the definition and adds it to the document.
    pub(super) fn add_reference(&mut self, definition: &str) -> Value {
        if self.used.insert(definition.to_owned())
            && let Some(resolved) = schema::definition(definition)
        {
            for field in &resolved.fields {
                self.visit(&field.field_type);
            }
        }
        json!({"$ref": format!("#/components/schemas/{definition}")})
    }

    fn visit(&mut self, field_type: &Type) {
        match field_type {
            Type::Object(id) => {
                self.add_reference(&id.get().name);
            }
            Type::List(inner) | Type::Map(inner) => self.visit(inner),
            scalar => {
                if let Some(name) = value_definition(scalar) {
                    self.add_reference(name);
                }
            }
        }
    }

    /// Returns all referenced schemas, sorted by name.
    pub(super) fn finish(self) -> Map {
        self.used
            .into_iter()
            .filter_map(|name| {
                let schema =
                    build_named_schema(&name).or_else(|| self.custom.get(&name).cloned())?;
                Some((name, schema))
            })
            .collect()
    }
}

fn build_named_schema(name: &str) -> Option<Value> {
    if let Some((_, value)) = VALUES.iter().find(|(value, _)| *value == name) {
        let mut schema = value();
        let description = descriptions::for_definition(name);
        if !description.is_empty() {
            schema["description"] = json!(description);
        }
        return Some(schema);
    }
    schema::definition(name).map(build_object_schema)
}

fn build_object_schema(definition: &Definition) -> Value {
    let mut schema = Map::new();
    let description = descriptions::for_definition(&definition.name);
    if !description.is_empty() {
        schema.insert("description", json!(description));
    }
    schema.insert("type", json!("object"));
    let required: Vec<&str> =
        definition.fields.iter().filter(|f| f.required).map(|f| f.name.as_str()).collect();
    if !required.is_empty() {
        schema.insert("required", json!(required));
    }
    if !definition.fields.is_empty() {
        let properties: Map = definition
            .fields
            .iter()
            .map(|field| (field.name.clone(), build_property(definition, field)))
            .collect();
        schema.insert("properties", Value::Object(properties));
    }
    if !definition.kinds.is_empty() {
        let kinds: Vec<Value> = definition
            .kinds
            .iter()
            .map(|(group, version, kind)| json!({"group": group, "version": version, "kind": kind}))
            .collect();
        schema.insert("x-kubernetes-group-version-kind", json!(kinds));
    }
    if definition.atomic {
        schema.insert("x-kubernetes-map-type", json!("atomic"));
    }
    if !definition.unions.is_null() {
        schema.insert("x-kubernetes-unions", definition.unions.clone());
    }
    Value::Object(schema)
}

fn build_property(definition: &Definition, field: &Field) -> Value {
    let mut schema = match build_type_schema(&field.field_type) {
        Value::Object(map) => map,
        _ => Map::new(),
    };
    let mut siblings = Map::new();
    let description = descriptions::for_field(&definition.name, &field.name);
    if !description.is_empty() {
        siblings.insert("description", json!(description));
    }
    if field.list_type_declared {
        let (list_type, keys) = match &field.list_type {
            ListType::Atomic => ("atomic", None),
            ListType::Set => ("set", None),
            ListType::Map(keys) => ("map", Some(keys)),
        };
        siblings.insert("x-kubernetes-list-type", json!(list_type));
        if let Some(keys) = keys {
            siblings.insert("x-kubernetes-list-map-keys", json!(keys));
        }
    }
    if field.map_type_declared {
        siblings.insert(
            "x-kubernetes-map-type",
            json!(if field.atomic_map { "atomic" } else { "granular" }),
        );
    }
    if let Some(key) = &field.patch.merge_key {
        siblings.insert("x-kubernetes-patch-merge-key", json!(key));
    }
    let strategies: Vec<&str> = [
        (field.patch.merge, "merge"),
        (field.patch.replace, "replace"),
        (field.patch.retain_keys, "retainKeys"),
    ]
    .iter()
    .filter_map(|(set, name)| set.then_some(*name))
    .collect();
    if !strategies.is_empty() {
        siblings.insert("x-kubernetes-patch-strategy", json!(strategies.join(",")));
    }
    // OpenAPI 3.0 ignores siblings of `$ref`, so wrap it in `allOf`.
    if !siblings.is_empty() && schema.contains_key("$ref") {
        schema = Map::from_iter([("allOf".to_owned(), json!([schema]))]);
    }
    schema.extend(siblings);
    Value::Object(schema)
}

/// Returns the definition that a special scalar type refers to.
fn value_definition(scalar: &Type) -> Option<&'static str> {
    match scalar {
        Type::Quantity => Some(QUANTITY),
        Type::Any => Some(FIELDS_V1),
        Type::MicroTime => Some(MICRO_TIME),
        Type::Time => Some(TIME),
        Type::IntOrString => Some(INT_OR_STRING),
        _ => None,
    }
}

fn build_type_schema(field_type: &Type) -> Value {
    let reference = |name: &str| json!({"$ref": format!("#/components/schemas/{name}")});
    match field_type {
        Type::String => json!({"type": "string"}),
        Type::Int32 => json!({"type": "integer", "format": "int32"}),
        Type::Int64 => json!({"type": "integer", "format": "int64"}),
        Type::Double => json!({"type": "number", "format": "double"}),
        Type::Bool => json!({"type": "boolean"}),
        Type::Bytes => json!({"type": "string", "format": "byte"}),
        Type::Object(id) => reference(&id.get().name),
        Type::List(element) => json!({"type": "array", "items": build_type_schema(element)}),
        Type::Map(element) => {
            json!({"type": "object", "additionalProperties": build_type_schema(element)})
        }
        Type::Quantity => reference(QUANTITY),
        Type::Any => reference(FIELDS_V1),
        Type::Json | Type::Union(_) => json!({"description": "A value of one of several types."}),
        Type::MicroTime => reference(MICRO_TIME),
        Type::Time => reference(TIME),
        Type::IntOrString => reference(INT_OR_STRING),
    }
}
