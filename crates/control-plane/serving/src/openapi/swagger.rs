//! Converts the OpenAPI v3 documents to one Swagger 2.0 document.
//!
//! Swagger has no union types, so they become strings, as upstream.

use piecework_json::{Map, Text, Value, json};

use super::paths::PATCH_TYPES;

/// Merges v3 documents into the Swagger document `base`, which may be null.
pub(super) fn merge_documents(base: &Value, documents: impl Iterator<Item = Value>) -> Value {
    let [mut paths, mut definitions] =
        ["paths", "definitions"].map(|field| base[field].as_object().cloned().unwrap_or_default());
    for document in documents {
        for (path, item) in document["paths"].as_object().into_iter().flatten() {
            paths.insert(path.clone(), convert_path_item(item));
        }
        for (name, schema) in document["components"]["schemas"].as_object().into_iter().flatten() {
            if !definitions.contains_key(name) {
                definitions.insert(name.clone(), self::convert_schema(schema));
            }
        }
    }
    json!({
        "swagger": "2.0",
        "info": {"title": "Kubernetes", "version": super::SCHEMA_VERSION},
        "paths": paths,
        "definitions": definitions,
    })
}

fn convert_path_item(item: &Value) -> Value {
    let entries = item.as_object().into_iter().flatten().map(|(name, value)| {
        let value =
            if name == "parameters" { convert_parameters(value) } else { convert_operation(value) };
        (name.clone(), value)
    });
    Value::Object(entries.collect())
}

fn convert_parameters(list: &Value) -> Value {
    let list = list.as_array().into_iter().flatten().map(|parameter| {
        let mut flat = parameter.as_object().cloned().unwrap_or_default();
        if let Some(Value::Object(schema)) = flat.remove("schema") {
            flat.extend(schema);
            flat.insert("uniqueItems", Value::Bool(true));
        }
        Value::Object(flat)
    });
    list.collect()
}

fn convert_operation(operation: &Value) -> Value {
    let mut result = operation.as_object().cloned().unwrap_or_default();
    let body = result.remove("requestBody");
    let mut parameter_list = convert_parameters(&result.remove("parameters").unwrap_or_default());
    if let Some(body) = body {
        let content = body["content"].as_object();
        let mut consumes: Vec<&Text> =
            content.into_iter().flat_map(|content| content.keys()).collect();
        consumes.sort_by_key(|name| PATCH_TYPES.iter().position(|known| known == name));
        let schema = content
            .and_then(|content| content.values().next())
            .map(|content| self::convert_schema(&content["schema"]));
        let mut parameter = json!({"name": "body", "in": "body", "schema": schema});
        if body["required"] == true {
            parameter["required"] = Value::Bool(true);
        }
        result.insert("consumes", json!(consumes));
        if let Value::Array(parameter_list) = &mut parameter_list {
            parameter_list.insert(0, parameter);
        }
    }
    let mut produces = Vec::new();
    let mut responses = Map::new();
    for (code, response) in
        result.remove("responses").as_ref().and_then(Value::as_object).into_iter().flatten()
    {
        let mut flat = json!({"description": response["description"]});
        for (media, content) in response["content"].as_object().into_iter().flatten() {
            flat["schema"] = convert_schema(&content["schema"]);
            if !produces.contains(media) {
                produces.push(media.clone());
            }
        }
        responses.insert(code.clone(), flat);
    }
    result.insert("produces", json!(produces));
    result.insert("parameters", parameter_list);
    result.insert("responses", Value::Object(responses));
    Value::Object(result)
}

/// Converts a schema. References move to `#/definitions` and lose their `allOf` wrapper, because
/// Swagger clients read siblings of `$ref`.
fn convert_schema(value: &Value) -> Value {
    match value {
        Value::Object(map) => {
            let mut result = Map::new();
            for (name, value) in map {
                match (name.as_str(), value) {
                    ("$ref", Value::String(reference)) => {
                        let name = reference.rsplit('/').next().unwrap_or_default();
                        result.insert("$ref", json!(format!("#/definitions/{name}")));
                    }
                    ("allOf", Value::Array(list)) if list.len() == 1 => {
                        if let Value::Object(inner) = convert_schema(&list[0]) {
                            result.extend(inner);
                        }
                    }
                    ("oneOf", _) => {
                        result.insert("type", json!("string"));
                    }
                    ("properties", Value::Object(properties)) => {
                        let properties: Map = properties
                            .iter()
                            .map(|(name, value)| (name.clone(), convert_schema(value)))
                            .collect();
                        result.insert(name.clone(), Value::Object(properties));
                    }
                    ("items" | "additionalProperties", inner) => {
                        result.insert(name.clone(), convert_schema(inner));
                    }
                    _ => {
                        result.insert(name.clone(), value.clone());
                    }
                }
            }
            Value::Object(result)
        }
        other => other.clone(),
    }
}
