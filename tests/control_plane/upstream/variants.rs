//! Deterministically generates variants of a valid object. Each sets one field of upstream's
//! OpenAPI schema to a valid or invalid value.

use serde_json::{Map, Value, json};

/// An object with one field changed.
pub struct Variant {
    /// The path of the changed field, such as `.spec.containers[].name`.
    pub path: String,
    /// The field's new value, or a description of the change.
    pub value: Value,
    /// The whole object after the change.
    pub object: Value,
}

/// Walks a schema and collects the variants of one object.
pub struct VariantCollector<'a> {
    /// Schemas by full name.
    pub schemas: &'a Map<String, Value>,
    /// Valid values, by short name, for the types whose empty value is invalid.
    pub valid: &'a Value,
    /// Suffixes of the paths to skip.
    pub skipped: Vec<&'a str>,
    /// The variants generated so far.
    pub collected: Vec<Variant>,
}

/// Builds the whole object from a value for the current path.
type BuildObject<'a> = &'a dyn Fn(Value) -> Value;

impl<'a> VariantCollector<'a> {
    /// Collects the variants at and under `path`. `current` is the valid object's value there.
    pub fn visit(&mut self, schema: &'a Value, current: &Value, path: &str, build: BuildObject) {
        if self.skipped.iter().any(|suffix| path.ends_with(suffix)) {
            return;
        }
        let (name, schema) = self.resolve(schema);
        let valid =
            Some(current).filter(|current| !current.is_null()).or(self.valid.get(name)).cloned();
        if !path.is_empty() {
            for value in
                sample_values(name, schema).into_iter().chain(valid.clone()).chain([Value::Null])
            {
                self.collected.push(Variant {
                    path: path.to_owned(),
                    object: build(value.clone()),
                    value,
                });
            }
        }
        if let Some(items) = schema.get("items") {
            // Append to the volumes, because a mount refers to the first one.
            let (first, before) = match current.as_array() {
                Some(volumes) if path.ends_with(".volumes") => (&Value::Null, volumes.as_slice()),
                _ => (&current[0], &[][..]),
            };
            self.visit(items, first, &format!("{path}[]"), &|item| {
                build([before, &[item]].concat().into())
            });
            if let Some(item) = self.valid.get(self.resolve(items).0) {
                self.collected.push(Variant {
                    path: path.to_owned(),
                    value: "one item twice".into(),
                    object: build(json!([item, item])),
                });
            }
        } else if let Some(entries) = schema.get("additionalProperties") {
            let is_quantity = self.resolve(entries).0 == "Quantity";
            for key in if is_quantity { &["cpu", "memory", "a.b/c", "x"][..] } else { &["a"] } {
                self.visit(entries, &Value::Null, &format!("{path}.{key}"), &|entry| {
                    build(json!({*key: entry}))
                });
            }
            for key in sample_strings() {
                let object = build(json!({&key: if is_quantity { "1" } else { "YQ==" }}));
                self.collected.push(Variant {
                    path: format!("{path}.KEY"),
                    value: key.into(),
                    object,
                });
            }
        }
        for (field, schema) in schema["properties"].as_object().into_iter().flatten() {
            // Some fields need different siblings than the type's valid value has.
            let parent = self
                .valid
                .get(format!("{name}.{field}"))
                .or(valid.as_ref())
                .cloned()
                .unwrap_or_else(|| json!({}));
            self.visit(schema, &parent[field], &format!("{path}.{field}"), &|value| {
                let mut object = parent.clone();
                object[field] = value;
                build(object)
            });
        }
    }

    /// Follows a `$ref`, and returns the type's short name (empty if inline) and its schema.
    fn resolve(&self, schema: &'a Value) -> (&'a str, &'a Value) {
        let Some(reference) = schema["$ref"].as_str().or(schema["allOf"][0]["$ref"].as_str())
        else {
            return ("", schema);
        };
        (
            reference.rsplit('.').next().unwrap(),
            &self.schemas[reference.rsplit('/').next().unwrap()],
        )
    }
}

/// Returns strings that are valid for some kinds of names, paths or addresses and invalid for
/// others.
fn sample_strings() -> Vec<String> {
    ["", "a", "A b!", "a.b/C_d", "/a/../b", "10.0.0.1"]
        .map(String::from)
        .into_iter()
        .chain(["x".repeat(64), "x".repeat(300)])
        .collect()
}

fn sample_values(name: &str, schema: &Value) -> Vec<Value> {
    let list = match (name, schema["type"].as_str()) {
        ("Quantity", _) => json!(["1", "0", "-1", "0.0001", "1024Mi", "1e3", "x", 1.5]),
        ("IntOrString", _) => json!([0, 1, -1, 70_000, "http", "A b", "50%", "", "80"]),
        ("Time" | "MicroTime", _) => json!(["2020-01-01T01:00:00.123456+01:00", "x"]),
        (_, Some("string")) if schema["enum"].is_array() => {
            [schema["enum"].as_array().unwrap(), &["".into(), "a".into()][..]].concat().into()
        }
        (_, Some("string")) => sample_strings().into(),
        (_, Some("integer")) => json!([0, 1, -1, 101, 100_001, i32::MAX, i64::from(i32::MAX) + 1]),
        (_, Some("boolean")) => json!([true, false]),
        (_, Some("array")) => json!([[]]),
        _ => json!([{}]),
    };
    serde_json::from_value(list).unwrap()
}
