//! Turns the schema of a custom kind into OpenAPI definitions (spec/custom-resources.md 5).

use piecework_api::kinds::Kind;
use piecework_json::{Value, json};

use super::schemas::Components;
use crate::descriptions;

const OBJECT_META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta";
const LIST_META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.ListMeta";
/// Lends its descriptions of `apiVersion`, `kind` and `metadata`.
const TYPICAL_KIND: &str = "io.k8s.api.core.v1.Pod";

/// The version of OpenAPI that a schema is published in.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Dialect {
    V2,
    V3,
}

/// Returns the name of a definition in the group version of `kind`, such as `com.example.v1.Task`.
pub(super) fn format_name(kind: &Kind, name: &str) -> String {
    kind.group.rsplit('.').chain([&*kind.version, name]).collect::<Vec<_>>().join(".")
}

/// Adds the definitions of a custom kind and of its list.
pub(super) fn add_definitions(kind: &Kind, dialect: Dialect, components: &mut Components) {
    let Some(version) = kind.custom() else { return };
    let mut object = version.openapi_schema.clone();
    if dialect == Dialect::V2 && version.schema.preserves_unknown_fields {
        object = json!({"type": "object"});
    } else {
        adapt(&mut object, dialect, components);
        add_resource_fields(&mut object, OBJECT_META, components);
    }
    if !version.selectable_fields.is_empty() {
        let labels = version.selectable_fields.iter().map(|(label, _)| json!({"fieldPath": label}));
        object["x-kubernetes-selectable-fields"] = labels.collect();
    }
    let list_kind = kind.list_kind();
    let mut list = json!({
        "description": format!("{list_kind} is a list of {}", kind.kind),
        "type": "object",
        "required": ["items"],
        "properties": {"items": {
            "description": format!("List of {}.", kind.plural),
            "type": "array",
            "items": components.add_reference(&format_name(kind, &kind.kind)),
        }},
    });
    add_resource_fields(&mut list, LIST_META, components);
    for (name, mut schema) in [(&*kind.kind, object), (&*list_kind, list)] {
        schema["x-kubernetes-group-version-kind"] =
            json!([{"group": kind.group, "version": kind.version, "kind": name}]);
        components.custom.insert(format_name(kind, name), schema);
    }
}

fn add_resource_fields(schema: &mut Value, metadata: &str, components: &mut Components) {
    let metadata = json!({"allOf": [components.add_reference(metadata)]});
    let string = json!({"type": "string"});
    for (name, mut field) in
        [("apiVersion", string.clone()), ("kind", string), ("metadata", metadata)]
    {
        field["description"] = descriptions::for_field(TYPICAL_KIND, name).into();
        schema["properties"][name] = field;
    }
}

/// Spells out what the `x-kubernetes-*` keywords imply, in `schema` and below.
fn adapt(schema: &mut Value, dialect: Dialect, components: &mut Components) {
    if dialect == Dialect::V2 {
        relax(schema);
    } else if schema["x-kubernetes-int-or-string"] == true && schema["anyOf"].is_null() {
        schema["anyOf"] = json!([{"type": "integer"}, {"type": "string"}]);
    }
    let Some(keywords) = schema.as_object_mut() else { return };
    for (keyword, value) in keywords.iter_mut() {
        match (keyword.as_str(), value) {
            ("properties", Value::Object(fields)) => {
                fields.values_mut().for_each(|field| adapt(field, dialect, components))
            }
            ("items" | "additionalProperties", inner) => adapt(inner, dialect, components),
            _ => {}
        }
    }
    if schema["x-kubernetes-embedded-resource"] == true && schema["type"] == "object" {
        add_resource_fields(schema, OBJECT_META, components);
        let implied = ["kind", "apiVersion"].map(Value::from);
        let declared = schema["required"].as_array().into_iter().flatten();
        schema["required"] =
            declared.filter(|name| !implied.contains(name)).chain(&implied).cloned().collect();
    }
}

/// Drops what OpenAPI v2 cannot express, so that clients which validate accept every valid object.
fn relax(schema: &mut Value) {
    let is_nullable = |schema: &Value| schema["nullable"] == true;
    let is_untyped = is_nullable(schema) || schema["x-kubernetes-preserve-unknown-fields"] == true;
    let mut required = schema["required"].as_array().cloned().unwrap_or_default();
    required.retain(|name| {
        let field = schema["properties"].get(name.as_str().unwrap_or_default());
        !is_nullable(field.unwrap_or(&schema["additionalProperties"]))
    });
    let Some(keywords) = schema.as_object_mut() else { return };
    keywords.retain(|keyword, _| match keyword.as_str() {
        "allOf" | "anyOf" | "oneOf" | "not" | "nullable" | "default" | "required" => false,
        "type" | "items" | "properties" => !is_untyped,
        _ => true,
    });
    if !required.is_empty() {
        keywords.insert("required", required.into());
    }
}
