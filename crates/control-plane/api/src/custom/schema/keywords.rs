//! Checks which keywords a node of a structural schema may have, alone and in combination.

use piecework_json::{Map, Value};

use super::{path::FieldPath, report::Report};
use crate::{
    schema::value_type::SchemaType,
    status::FieldError,
    validation::meta::fields::{entries, list, text},
};

pub(super) const EMBEDDED_RESOURCE: &str = "x-kubernetes-embedded-resource";
pub(super) const INT_OR_STRING: &str = "x-kubernetes-int-or-string";
pub(super) const LIST_MAP_KEYS: &str = "x-kubernetes-list-map-keys";
pub(super) const LIST_TYPE: &str = "x-kubernetes-list-type";
pub(super) const MAP_TYPE: &str = "x-kubernetes-map-type";
pub(super) const PRESERVE_UNKNOWN: &str = "x-kubernetes-preserve-unknown-fields";
pub(super) const VALIDATIONS: &str = "x-kubernetes-validations";

/// Maximum size of the names and defaults of a map list's keys, which managed fields repeat for
/// each item.
const MAX_LIST_KEY_BYTES: usize = 512;

/// Iterates over the keywords of a node, except for zero values that mean the same as none.
fn iter_keywords(source: &Value) -> impl Iterator<Item = (&str, &Value)> {
    entries(source).map(|(name, value)| (name.as_str(), value)).filter(|&(name, value)| {
        match (name, value) {
            (_, Value::Null) => false,
            ("additionalItems" | "additionalProperties" | "default" | "items" | "not", _)
            | (LIST_TYPE | MAP_TYPE | PRESERVE_UNKNOWN, _)
            | (_, Value::Number(_)) => true,
            (_, Value::Bool(flag)) => *flag,
            (_, Value::String(text)) => !text.is_empty(),
            (_, Value::Array(list)) => !list.is_empty(),
            (_, Value::Object(map)) => !map.is_empty(),
        }
    })
}

/// Rejects the keywords that the root of a schema may not have if `status` is validated on its own.
pub fn check_status_root(source: &Value, path: &str) -> Vec<FieldError> {
    const FORBIDDEN: [&str; 10] = [
        "allOf",
        "anyOf",
        "default",
        "enum",
        "maxProperties",
        "minProperties",
        "not",
        "oneOf",
        EMBEDDED_RESOURCE,
        MAP_TYPE,
    ];
    let detail = "is not allowed at the root of the schema if the status subresource is enabled";
    let forbidden = iter_keywords(source).filter(|(name, _)| FORBIDDEN.contains(name));
    forbidden.map(|(name, _)| FieldError::invalid(path, name, detail)).collect()
}

/// The checks of one node.
pub(super) struct KeywordChecker<'a> {
    pub(super) source: &'a Value,
    pub(super) path: FieldPath<'a>,
    pub(super) report: &'a mut Report,
}

impl KeywordChecker<'_> {
    /// Applies the rules that hold for every node.
    pub(super) fn check_common(&mut self) {
        for (name, value) in iter_keywords(self.source) {
            match name {
                "$ref" | "$schema" | "additionalItems" | "definitions" | "dependencies" | "id"
                | "patternProperties" => self.forbid(name, &format!("{name} is not supported")),
                "uniqueItems" => self.forbid(
                    name,
                    "uniqueItems cannot be set to true since the runtime complexity becomes \
                     quadratic",
                ),
                "items" if value.is_array() => {
                    self.forbid(name, "items must be a schema object and not an array");
                }
                "additionalProperties"
                    if value.as_bool() != Some(true) && self.has_properties() =>
                {
                    self.forbid(name, "additionalProperties and properties are mutual exclusive");
                }
                PRESERVE_UNKNOWN if value.as_bool() != Some(true) => {
                    self.reject(name, value, "must be true or undefined");
                }
                "type" => {
                    self.require_one_of(name, &SchemaType::ALL.map(SchemaType::as_str));
                    if value.as_str() == Some("null") {
                        self.forbid(
                            name,
                            "type cannot be set to null, use nullable as an alternative",
                        );
                    }
                }
                MAP_TYPE => {
                    self.require_value("type", "object", &format!("if {name} is specified"));
                    self.require_one_of(name, &["atomic", "granular"]);
                }
                LIST_TYPE => {
                    self.require_value("type", "array", &format!("if {name} is specified"));
                    self.require_one_of(name, &["atomic", "set", "map"]);
                    self.check_list_items(value.as_str().unwrap_or_default());
                }
                LIST_MAP_KEYS => {
                    self.require_value(LIST_TYPE, "map", &format!("if {name} is non-empty"));
                }
                _ => {}
            }
            if let Some(expected) = find_type_mismatch(name, value) {
                self.reject(name, value, &format!("must be {expected}"));
            }
        }
    }

    /// Checks a node outside `allOf`, `anyOf`, `oneOf` and `not`. `place` describes its position.
    pub(super) fn check_structural(&mut self, place: &str) {
        let source = self.source;
        let is_set = |name: &str| source[name] == true;
        if text(source, "type") == "array" && source["items"].is_null() {
            self.require("items", "must be specified");
        }
        if is_set(INT_OR_STRING) {
            for name in
                [EMBEDDED_RESOURCE, PRESERVE_UNKNOWN].into_iter().filter(|name| is_set(name))
            {
                self.reject(
                    name,
                    &source[name],
                    &format!("must be false if {INT_OR_STRING} is true"),
                );
            }
        }
        if is_set(EMBEDDED_RESOURCE) {
            let condition = format!("if {EMBEDDED_RESOURCE} is true");
            self.require_value("type", "object", &condition);
            if !is_set(PRESERVE_UNKNOWN) && !self.has_properties() {
                let detail = format!("must not be empty {condition} without {PRESERVE_UNKNOWN}");
                self.require("properties", &detail);
            }
            self.check_resource(&format!("if {EMBEDDED_RESOURCE} is set"));
        } else if text(source, "type").is_empty()
            && !is_set(INT_OR_STRING)
            && !is_set(PRESERVE_UNKNOWN)
        {
            self.require("type", &format!("must not be empty {place}"));
        }
    }

    pub(super) fn check_root(&mut self) {
        let source = self.source;
        if !text(source, "type").is_empty() {
            self.require_value("type", "object", "at the root");
        }
        if source["nullable"] == true {
            self.forbid("nullable", "nullable cannot be true at the root");
        }
        self.check_resource("at the root");
        let is_allowed = |(name, value): (&str, &Value)| match name {
            "properties" => {
                entries(value).all(|(name, _)| matches!(name.as_str(), "name" | "generateName"))
            }
            _ => matches!(name, "type" | "default" | "example" | "externalDocs"),
        };
        if !iter_keywords(&source["properties"]["metadata"]).all(is_allowed) {
            self.forbid(
                "properties[metadata]",
                "must not specify anything other than name and generateName, but metadata is \
                 implicitly specified",
            );
        }
        check_declared_alternatives(source, self.path, source, self.path, self.report);
    }

    /// Checks a node within `allOf`, `anyOf`, `oneOf` or `not`, which may only restrict values.
    pub(super) fn check_alternative(&mut self) {
        for (name, value) in iter_keywords(self.source) {
            let expected = match name {
                "type" | "title" | "description" | LIST_MAP_KEYS | VALIDATIONS => "empty",
                "additionalProperties" if value.as_bool() == Some(false) => continue,
                "additionalProperties" | "default" | LIST_TYPE | MAP_TYPE => "undefined",
                "nullable" | EMBEDDED_RESOURCE | INT_OR_STRING | PRESERVE_UNKNOWN => "false",
                _ => continue,
            };
            self.forbid(name, &format!("must be {expected} to be structural"));
        }
        if self.source["properties"].get("metadata").is_some() {
            self.forbid("properties[metadata]", "must not be specified in a nested context");
        }
    }

    fn check_resource(&mut self, condition: &str) {
        let source = self.source;
        if !source["additionalProperties"].is_null() {
            self.forbid("additionalProperties", &format!("must not be used {condition}"));
        }
        for (name, expected) in
            [("apiVersion", "string"), ("kind", "string"), ("metadata", "object")]
        {
            let found = source["properties"].get(name).map_or(expected, |node| text(node, "type"));
            if found != expected {
                let field = format!("properties[{name}].type");
                self.reject(&field, &Value::from(found), &format!("must be {expected}"));
            }
        }
    }

    fn check_list_items(&mut self, list_type: &str) {
        let source = self.source;
        let items = &source["items"];
        if matches!(list_type, "set" | "map") && items["nullable"] == true {
            self.forbid(
                "items.nullable",
                &format!("cannot be nullable when {LIST_TYPE} is {list_type}"),
            );
        }
        let granular = match (list_type, text(items, "type")) {
            ("set", "array") if !matches!(text(items, LIST_TYPE), "" | "atomic") => LIST_TYPE,
            ("set", "object") if text(items, MAP_TYPE) != "atomic" => MAP_TYPE,
            ("map", _) => return self.check_list_keys(),
            _ => return,
        };
        let detail = format!("must be atomic as item of a list with {LIST_TYPE}=set");
        self.reject(&format!("items.{granular}"), &items[granular], &detail);
    }

    fn check_list_keys(&mut self) {
        let source = self.source;
        let items = &source["items"];
        let keys = list(source, LIST_MAP_KEYS);
        let condition = format!("if parent array's {LIST_TYPE} is map");
        if keys.is_empty() {
            self.require(LIST_MAP_KEYS, &format!("must not be empty if {LIST_TYPE} is map"));
        }
        if items.is_null() {
            return self.require("items", &format!("must have a schema if {LIST_TYPE} is map"));
        } else if text(items, "type") != "object" {
            let found = Value::from(text(items, "type"));
            return self.reject("items.type", &found, &format!("must be object {condition}"));
        }
        let mut bytes = 0;
        for (index, key) in keys.iter().enumerate() {
            let name = key.as_str().unwrap_or_default();
            let property = &items["properties"][name];
            bytes += name.len() + property["default"].to_string().len();
            if bytes > MAX_LIST_KEY_BYTES {
                let detail = format!("keys and their defaults exceed {MAX_LIST_KEY_BYTES} bytes");
                return self.forbid(LIST_MAP_KEYS, &detail);
            }
            if keys[..index].contains(key) {
                self.reject(
                    LIST_MAP_KEYS,
                    &source[LIST_MAP_KEYS],
                    "must not contain duplicate entries",
                );
            }
            if property.is_null() {
                let detail = "entries must all be names of item properties";
                self.reject(LIST_MAP_KEYS, &source[LIST_MAP_KEYS], detail);
                continue;
            }
            let field = |keyword: &str| format!("items.properties[{name}].{keyword}");
            let reason = format!("this property is in {LIST_MAP_KEYS}, so it");
            if matches!(text(property, "type"), "array" | "object") {
                let detail = format!("must be a scalar type {condition}");
                self.reject(&field("type"), &property["type"], &detail);
            }
            if property["default"].is_null() && !list(items, "required").contains(key) {
                let detail = format!("{reason} must have a default or be a required property");
                self.require(&field("default"), &detail);
            }
            if property["nullable"] == true {
                self.forbid(&field("nullable"), &format!("{reason} cannot be nullable"));
            }
        }
    }

    fn has_properties(&self) -> bool {
        !self.source["properties"].as_object().is_none_or(Map::is_empty)
    }

    fn require_value(&mut self, name: &str, expected: &str, condition: &str) {
        let source = self.source;
        match text(source, name) {
            found if found == expected => {}
            "" => self.require(name, &format!("must be {expected} {condition}")),
            _ => self.reject(name, &source[name], &format!("must be {expected} {condition}")),
        }
    }

    fn require_one_of(&mut self, name: &str, supported: &[&str]) {
        if !supported.contains(&text(self.source, name)) {
            let value = self.source[name].clone();
            self.report.push(FieldError::not_supported(self.path.field(name), value, supported));
        }
    }

    fn require(&mut self, field: &str, detail: &str) {
        self.report.push(FieldError::required(self.path.field(field), detail));
    }

    pub(super) fn forbid(&mut self, field: &str, detail: &str) {
        self.report.push(FieldError::forbidden(self.path.field(field), detail));
    }

    fn reject(&mut self, field: &str, value: &Value, detail: &str) {
        self.report.push(FieldError::invalid(self.path.field(field), value.clone(), detail));
    }
}

/// Returns what a keyword's value should have been, if it has the wrong JSON type.
fn find_type_mismatch(name: &str, value: &Value) -> Option<&'static str> {
    let (is_valid, expected) = match name {
        "description" | "format" | "pattern" | "title" => (value.is_string(), "a string"),
        "exclusiveMaximum" | "exclusiveMinimum" | "nullable" | EMBEDDED_RESOURCE
        | INT_OR_STRING => (value.as_bool().is_some(), "a boolean"),
        "maximum" | "minimum" | "multipleOf" => (value.as_number().is_some(), "a number"),
        "maxItems" | "maxLength" | "maxProperties" | "minItems" | "minLength" | "minProperties" => {
            (value.as_i64().is_some(), "an integer")
        }
        "allOf" | "anyOf" | "enum" | "oneOf" | VALIDATIONS => (value.is_array(), "a list"),
        "required" | LIST_MAP_KEYS => (
            value.as_array().is_some_and(|list| list.iter().all(Value::is_string)),
            "a list of strings",
        ),
        "properties" => (value.is_object(), "an object"),
        _ => return None,
    };
    (!is_valid).then_some(expected)
}

/// Applies [`check_declared`] to the `allOf`, `anyOf`, `oneOf` and `not` of `source`.
fn check_declared_alternatives(
    source: &Value,
    path: FieldPath<'_>,
    structural: &Value,
    structural_path: FieldPath<'_>,
    report: &mut Report,
) {
    check_declared(&source["not"], path.field("not"), structural, structural_path, report);
    for keyword in ["allOf", "anyOf", "oneOf"] {
        for (index, nested) in list(source, keyword).iter().enumerate() {
            check_declared(
                nested,
                path.field(keyword).item(index),
                structural,
                structural_path,
                report,
            );
        }
    }
}

/// Checks that `structural` declares every field and item that `nested` restricts.
fn check_declared(
    nested: &Value,
    path: FieldPath<'_>,
    structural: &Value,
    structural_path: FieldPath<'_>,
    report: &mut Report,
) {
    if nested.is_null() || report.is_full() {
        return;
    }
    if structural.is_null() {
        let detail = format!("because it is defined in {path}");
        return report.push(FieldError::required(structural_path, detail));
    }
    check_declared_alternatives(nested, path, structural, structural_path, report);
    let (items, structural_items) = (path.field("items"), structural_path.field("items"));
    check_declared(&nested["items"], items, &structural["items"], structural_items, report);
    let path = path.field("properties");
    let structural_path = structural_path.field("properties");
    for (name, property) in entries(&nested["properties"]) {
        let declared =
            structural["properties"].get(name).unwrap_or(&structural["additionalProperties"]);
        check_declared(property, path.key(name), declared, structural_path.key(name), report);
    }
}
