//! Objects that differ from a valid one in one field: each field that upstream's OpenAPI has, with right and wrong values.
//!
//! In: schemas, a valid object, `objects.json`. Out: a place, a value, and the object that has it there. Never: chance.

use serde_json::{Map, Value, json};

pub struct Variant {
    /// Such as `.spec.containers[].name`.
    pub path: String,
    pub value: Value,
    pub object: Value,
}

pub struct Variants<'a> {
    /// By their full names.
    pub schemas: &'a Map<String, Value>,
    /// A valid value of each type that has none when it is empty, by its short name.
    pub valid: &'a Value,
    /// Ends of paths that are left as they are.
    pub skipped: Vec<&'a str>,
    pub found: Vec<Variant>,
}

/// Makes the whole object from a value for the place at hand.
type Put<'a> = &'a dyn Fn(Value) -> Value;

impl<'a> Variants<'a> {
    /// `current`: what the valid object has at `path`.
    pub fn visit(&mut self, schema: &'a Value, current: &Value, path: &str, put: Put) {
        if self.skipped.iter().any(|end| path.ends_with(end)) {
            return;
        }
        let (name, schema) = self.resolve(schema);
        let valid = Some(current).filter(|current| !current.is_null()).or(self.valid.get(name)).cloned();
        if !path.is_empty() {
            for value in values(name, schema).into_iter().chain(valid.clone()).chain([Value::Null]) {
                self.found.push(Variant { path: path.to_owned(), object: put(value.clone()), value });
            }
        }
        if let Some(items) = schema.get("items") {
            // Volumes are added: the first one is there to be mounted.
            let (first, before) = match current.as_array() {
                Some(volumes) if path.ends_with(".volumes") => (&Value::Null, volumes.as_slice()),
                _ => (&current[0], &[][..]),
            };
            self.visit(items, first, &format!("{path}[]"), &|item| put([before, &[item]].concat().into()));
            if let Some(item) = self.valid.get(self.resolve(items).0) {
                self.found.push(Variant { path: path.to_owned(), value: "one item twice".into(), object: put(json!([item, item])) });
            }
        } else if let Some(entries) = schema.get("additionalProperties") {
            let is_amount = self.resolve(entries).0 == "Quantity";
            for key in if is_amount { &["cpu", "memory", "a.b/c", "x"][..] } else { &["a"] } {
                self.visit(entries, &Value::Null, &format!("{path}.{key}"), &|entry| put(json!({*key: entry})));
            }
            for key in texts() {
                let object = put(json!({&key: if is_amount { "1" } else { "YQ==" }}));
                self.found.push(Variant { path: format!("{path}.KEY"), value: key.into(), object });
            }
        }
        for (field, schema) in schema["properties"].as_object().into_iter().flatten() {
            // Some fields need other neighbours than the type's valid value has.
            let around = self.valid.get(format!("{name}.{field}")).or(valid.as_ref()).cloned().unwrap_or_else(|| json!({}));
            self.visit(schema, &around[field], &format!("{path}.{field}"), &|value| {
                let mut object = around.clone();
                object[field] = value;
                put(object)
            });
        }
    }

    /// The short name of the type that it refers to, if it does, and that type.
    fn resolve(&self, schema: &'a Value) -> (&'a str, &'a Value) {
        let Some(reference) = schema["$ref"].as_str().or(schema["allOf"][0]["$ref"].as_str()) else { return ("", schema) };
        (reference.rsplit('.').next().unwrap(), &self.schemas[reference.rsplit('/').next().unwrap()])
    }
}

/// Each is valid as some names, paths or addresses, and not as others.
fn texts() -> Vec<String> {
    ["", "a", "A b!", "a.b/C_d", "/a/../b", "10.0.0.1"].map(String::from).into_iter().chain(["x".repeat(64), "x".repeat(300)]).collect()
}

fn values(name: &str, schema: &Value) -> Vec<Value> {
    let list = match (name, schema["type"].as_str()) {
        ("Quantity", _) => json!(["1", "0", "-1", "0.0001", "1024Mi", "1e3", "x", 1.5]),
        ("IntOrString", _) => json!([0, 1, -1, 70_000, "http", "A b", "50%", "", "80"]),
        ("Time" | "MicroTime", _) => json!(["2020-01-01T01:00:00.123456+01:00", "x"]),
        (_, Some("string")) if schema["enum"].is_array() => {
            [schema["enum"].as_array().unwrap(), &["".into(), "a".into()][..]].concat().into()
        }
        (_, Some("string")) => texts().into(),
        (_, Some("integer")) => json!([0, 1, -1, 101, 100_001, i32::MAX, i64::from(i32::MAX) + 1]),
        (_, Some("boolean")) => json!([true, false]),
        (_, Some("array")) => json!([[]]),
        _ => json!([{}]),
    };
    serde_json::from_value(list).unwrap()
}
