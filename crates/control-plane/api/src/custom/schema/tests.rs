//! Tests for parsing, pruning, defaulting and validation (spec/custom-resources.md 2).
#![allow(clippy::unwrap_used)]

use piecework_json::json;

use super::*;
use crate::status::MAX_REPORTED_ERRORS;

fn with(mut node: Value, keywords: Value) -> Value {
    node.as_object_mut().unwrap().extend(keywords.as_object().unwrap().clone());
    node
}

fn typed(name: &str) -> Value {
    json!({"type": name})
}

fn object(properties: Value) -> Value {
    json!({"type": "object", "properties": properties})
}

fn array(list_type: &str, items: Value) -> Value {
    json!({"type": "array", "items": items, "x-kubernetes-list-type": list_type})
}

/// Builds a map list whose items have the key `k` and the field `v`.
fn map_list(value: Value) -> Value {
    let item = with(object(json!({"k": typed("string"), "v": value})), json!({"required": ["k"]}));
    with(array("map", item), json!({"x-kubernetes-list-map-keys": ["k"]}))
}

fn with_rule(node: Value, rule: &str) -> Value {
    with(node, json!({"x-kubernetes-validations": [{"rule": rule}]}))
}

fn embedded_resource() -> Value {
    with(object(json!({"spec": typed("object")})), json!({"x-kubernetes-embedded-resource": true}))
}

/// Parses a schema with the single field `a`.
fn parse_field(node: &Value) -> Result<Schema, Vec<FieldError>> {
    Schema::parse(&object(json!({"a": node})), "")
}

fn wrap(value: &Value) -> Value {
    json!({"kind": "Pot", "a": value})
}

fn list_paths(errors: &[FieldError]) -> String {
    errors.iter().map(|error| error.path.as_str()).collect::<Vec<_>>().join(" ")
}

#[test]
fn invalid_schemas_are_rejected_with_their_path() {
    let string = |keywords| with(typed("string"), keywords);
    let transition = with_rule(typed("integer"), "self == oldSelf");
    let long_key = object(json!({"k": {"type": "string", "default": "x".repeat(600)}}));
    for (node, path) in [
        (json!({}), "type"),
        (typed("text"), "type"),
        (typed("array"), "items"),
        (string(json!({"$ref": "b"})), "$ref"),
        (string(json!({"uniqueItems": true})), "uniqueItems"),
        (string(json!({"maxLength": "1"})), "maxLength"),
        (string(json!({"pattern": "("})), "pattern"),
        (string(json!({"not": {"description": "x"}})), "not.description"),
        (string(json!({"x-kubernetes-map-type": "atomic"})), "type"),
        (string(json!({"default": 1})), "default"),
        (json!({"type": "object", "default": {"unknown": 1}}), "default"),
        (json!({"type": "object", "default": {}, "required": ["b"]}), "default.b"),
        (with_rule(json!({"type": "integer", "default": 0}), "self > 0"), "default"),
        (json!({"type": "object", "x-kubernetes-embedded-resource": true}), "properties"),
        (array("set", typed("object")), "items.x-kubernetes-map-type"),
        (array("map", typed("object")), "x-kubernetes-list-map-keys"),
        (with(map_list(json!({})), json!({"items": long_key})), "x-kubernetes-list-map-keys"),
        (
            with(map_list(typed("string")), json!({"x-kubernetes-list-map-keys": ["v"]})),
            "items.properties[v].default",
        ),
        (array("atomic", transition), "items.x-kubernetes-validations[0].rule"),
    ] {
        assert_eq!(list_paths(&parse_field(&node).unwrap_err()), format!("properties[a].{path}"));
    }
}

#[test]
fn the_root_has_further_restrictions() {
    let labels = object(json!({"labels": typed("object")}));
    let junction = json!({"type": "object", "not": {"properties": {"b": {}}}});
    assert_eq!(list_paths(&check_status_root(&junction, "root")), "root");
    for (root, path) in [
        (typed("string"), "type"),
        (json!({"type": "object", "additionalProperties": true}), "additionalProperties"),
        (object(json!({"metadata": labels})), "properties[metadata]"),
        (object(json!({"kind": {"type": "string", "default": "A"}})), "properties[kind].default"),
        (junction, "properties[b]"),
    ] {
        assert_eq!(list_paths(&Schema::parse(&root, "").unwrap_err()), path);
    }
}

#[test]
fn versions_share_patterns_and_warnings() {
    let source = object(json!({
        "a": {"type": "string", "pattern": "a+", "format": "colour"},
        "b": {"type": "integer", "format": "int32"},
    }));
    let mut parser = SchemaParser::default();
    let [first, second] = ["v1", "v2"].map(|path| {
        let schema = parser.parse(&source, path).unwrap();
        schema.field("a").unwrap().constraints.as_ref().unwrap().pattern.clone().unwrap()
    });
    assert!(Arc::ptr_eq(&first, &second));
    assert_eq!(
        super::warn_unknown_formats(vec![&source, &source]),
        ["unrecognized format \"colour\""]
    );
}

#[test]
fn pruning_reports_unknown_fields() {
    let free = with(
        object(json!({"known": typed("object")})),
        json!({"x-kubernetes-preserve-unknown-fields": true}),
    );
    let source = object(json!({"free": free, "list": array("atomic", embedded_resource())}));
    let schema = Schema::parse(&source, "").unwrap();
    let mut value = json!({
        "metadata": {"name": "x", "labels": {}, "x": 1},
        "free": {"known": {"x": 1}, "other": [1.0, null, {}]},
        "list": [{"kind": "A", "metadata": {"x": 1}, "spec": null, "x": 1}],
    });
    let unknown = schema.prune(&mut value).unwrap();
    assert_eq!(unknown, ["metadata.x", "free.known.x", "list[0].metadata.x", "list[0].x"]);
    let expected = json!({
        "metadata": {"name": "x"},
        "free": {"known": {}, "other": [1, null, {}]},
        "list": [{"kind": "A", "metadata": {}}],
    });
    assert_eq!(value, expected);
    let error = schema.prune(&mut json!({"list": [{"kind": 1}]})).unwrap_err().to_string();
    assert_eq!(error, "list[0].kind: Invalid value: 1: must be a string");
    assert!(schema.prune(&mut json!({"metadata": {"labels": 1}})).is_err());
}

#[test]
fn defaults_replace_absent_fields_and_nulls() {
    let one = json!({"type": "integer", "default": 1});
    let parent = object(json!({"b": one}));
    let source = object(json!({
        "absent": parent,
        "created": with(parent.clone(), json!({"default": {}})),
        "list": array("atomic", one.clone()),
        "plain": one,
        "nullable": with(one.clone(), json!({"nullable": true})),
    }));
    let schema = Schema::parse(&source, "").unwrap();
    let mut value = json!({"absent": null, "list": [null, 0], "plain": null, "nullable": null});
    schema.prune(&mut value).unwrap();
    schema.apply_defaults(&mut value);
    assert_eq!(value, json!({"created": {"b": 1}, "list": [1, 0], "plain": 1, "nullable": null}));
}

#[test]
fn keywords_are_checked_with_upstreams_messages() {
    let either = json!([{"minimum": 2}, {"multipleOf": 2}]);
    // Rows are (keywords, valid value, invalid value, end of the first error).
    for (keywords, valid, invalid, message) in [
        (typed("integer"), "1.0", "1.5", "a in body must be of type integer: \"number\""),
        (typed("number"), "1", "true", "must be of type number: \"boolean\""),
        (json!({"minimum": 1.5}), "2", "1", "should be greater than or equal to 1.5"),
        (json!({"maximum": 2e7}), "2e7", "20000000.5", "less than or equal to 2e+07"),
        (json!({"maximum": 1, "exclusiveMaximum": true}), "0", "1", "should be less than 1"),
        (json!({"multipleOf": 0.1}), "2", "0.25", "should be a multiple of 0.1"),
        (json!({"maxLength": 1}), "\"é\"", "\"ab\"", "Too long: may not be more than 1 byte"),
        (json!({"minLength": 1}), "\"a\"", "\"\"", "should be at least 1 chars long"),
        (json!({"pattern": "b$"}), "\"ab\"", "\"ba\"", "should match 'b$'"),
        (json!({"format": "ipv6"}), "\"::\"", "\"a\"", "must be of type ipv6: \"a\""),
        (json!({"enum": [1.0, "b"]}), "1", "2", "supported values: \"1\", \"b\""),
        (json!({"maxItems": 1}), "[1]", "[1, 2]", "Too many: 2: must have at most 1 item"),
        (json!({"minProperties": 1}), "{\"b\": 1}", "{}", "should have at least 1 properties"),
        (json!({"required": ["b"]}), "{\"b\": 1}", "{}", "a.b: Required value"),
        (json!({"additionalProperties": false}), "{}", "{\"b\": 1}", "is a forbidden property"),
        (json!({"anyOf": either}), "0", "1", "\"a\" must validate at least one schema (anyOf)"),
        (json!({"oneOf": either}), "3", "2", "(oneOf). Found 2 valid alternatives"),
        (json!({"allOf": either}), "2", "3", "should be a multiple of 2"),
        (json!({"not": {"minimum": 1}}), "0", "1", "must not validate the schema (not)"),
        (array("set", typed("number")), "[1, 2]", "[1, 1.0]", "a[1]: Duplicate value: 1"),
        (
            embedded_resource(),
            r#"{"apiVersion": "v1", "kind": "A"}"#,
            r#"{"kind": "A"}"#,
            "a.apiVersion: Required value",
        ),
    ] {
        let node = with(keywords, json!({"x-kubernetes-preserve-unknown-fields": true}));
        let schema = parse_field(&node).unwrap();
        let [valid, invalid] = [valid, invalid].map(|text| {
            let mut value = wrap(&piecework_json::from_slice(text.as_bytes()).unwrap());
            schema.prune(&mut value).unwrap();
            schema.validate(&value, None).errors
        });
        assert!(valid.is_empty(), "{node}: {valid:?}");
        assert!(invalid[0].to_string().ends_with(message), "{node}: {invalid:?}");
    }
}

#[test]
fn updates_may_leave_invalid_values_unchanged() {
    let positive = || json!({"type": "integer", "minimum": 1});
    let required = with(object(json!({"b": positive()})), json!({"required": ["c"]}));
    let x = json!({"k": "x", "v": 0});
    let y = json!({"k": "y", "v": 0});
    let growing = map_list(with_rule(typed("integer"), "self > oldSelf"));
    for (node, old, new, paths) in [
        (required.clone(), json!({"b": 1}), json!({"b": 1}), ""),
        (required, json!({"b": 1}), json!({"b": 2}), "a.c"),
        (array("atomic", positive()), json!([0]), json!([0]), ""),
        (array("atomic", positive()), json!([0]), json!([0, 1]), "a[0]"),
        (array("set", positive()), json!([1, 1]), json!([1, 1, 2]), ""),
        (array("set", positive()), json!([1]), json!([1, 1]), "a[1]"),
        (map_list(positive()), json!([x]), json!([y, x]), "a[0].v"),
        (growing, json!([x]), json!([y, x]), "a[1].v"),
    ] {
        let outcome = parse_field(&node).unwrap().validate(&wrap(&new), Some(&wrap(&old)));
        assert_eq!(list_paths(&outcome.errors), paths, "{old} to {new}");
    }
}

#[test]
fn rules_on_unchanged_values_warn_except_at_the_root() {
    let list = array("atomic", with_rule(typed("integer"), "self > 0"));
    let schema = Schema::parse(&with_rule(object(json!({"a": list})), "!has(self.a)"), "").unwrap();
    let value = wrap(&json!([0]));
    let outcome = schema.validate(&value, Some(&value));
    assert_eq!(list_paths(&outcome.errors), "<nil>");
    assert_eq!(outcome.warnings, ["a[0]: Invalid value: \"integer\": failed rule: self > 0"]);

    let errors = schema.validate(&wrap(&json!(["x"])), None).errors;
    assert!(errors[1].detail.starts_with("some validation rules were not checked"));
}

#[test]
fn status_updates_ignore_constraints_elsewhere() {
    let status = object(json!({"b": {"type": "integer", "minimum": 1}}));
    let source = with(object(json!({"status": status})), json!({"required": ["spec"]}));
    let schema = Schema::parse(&source, "").unwrap();
    let errors = schema.validate_status(&json!({"status": {"b": 0}}), &json!({})).errors;
    assert_eq!(list_paths(&errors), "status.b");
    assert_eq!(errors[0].detail, "b in body should be greater than or equal to 1");
}

#[test]
fn schemas_and_objects_are_bounded() {
    let deep = (0..50).fold(typed("string"), |items, _| array("atomic", items));
    assert!(parse_field(&deep).unwrap_err()[0].detail.ends_with("more than 50 deep"));
    let alternatives = vec![json!({}); 100_000];
    let wide = json!({"type": "string", "allOf": alternatives});
    assert!(parse_field(&wide).unwrap_err()[0].detail.ends_with("more than 100000 schemas"));

    let free = parse_field(&json!({"x-kubernetes-preserve-unknown-fields": true})).unwrap();
    for value in [(0..100).fold(json!(1), |inner, _| json!([inner])), wide] {
        assert!(free.prune(&mut wrap(&value)).unwrap_err().to_string().starts_with("more than"));
        assert_eq!(free.validate(&wrap(&value), None).errors.len(), 1);
    }
}

#[test]
fn defaults_work_and_errors_are_bounded() {
    let item = json!({"type": "string", "default": "x".repeat(1000)});
    let schema = parse_field(&array("atomic", item)).unwrap();
    let mut value = wrap(&Value::Array(vec![Value::Null; 2000]));
    schema.apply_defaults(&mut value);
    assert!(value["a"][0].is_null());
    assert!(schema.validate(&value, None).errors[0].detail.starts_with("defaults would add"));

    let numbers = wrap(&Value::Array(vec![json!(1); 2000]));
    assert_eq!(schema.validate(&numbers, None).errors.len(), MAX_REPORTED_ERRORS);

    // The format uses up most of the budget in no time.
    let field = json!({"type": "string", "anyOf": [{"format": "password", "pattern": "a{1000}b"}]});
    let schema = parse_field(&field).unwrap();
    let errors = schema.validate(&wrap(&Value::from("a".repeat(6_000_000))), None).errors;
    assert!(errors[0].detail.starts_with("validation takes more than"));
}
