//! Properties that hold for every schema and object.
#![allow(clippy::unwrap_used)]

use piecework_json::{Value, json};
use proptest::{collection, prelude::*, sample::select};

use super::Schema;

fn any_node() -> impl Strategy<Value = Value> {
    let leaves = vec![
        json!({"type": "integer", "minimum": 1, "default": 1}),
        json!({"type": "string", "nullable": true, "default": "x"}),
        json!({"x-kubernetes-int-or-string": true}),
        json!({"x-kubernetes-preserve-unknown-fields": true}),
    ];
    select(leaves).prop_recursive(3, 16, 3, |inner| {
        prop_oneof![
            inner.clone().prop_map(|items| json!({"type": "array", "items": items})),
            inner
                .clone()
                .prop_map(|entry| json!({"type": "object", "additionalProperties": entry})),
            collection::btree_map("[a-c]", inner, 0..3)
                .prop_map(|fields| json!({"type": "object", "properties": fields, "default": {}})),
        ]
    })
}

fn any_value() -> impl Strategy<Value = Value> {
    let leaves = vec![Value::Null, json!(0), json!(2.0), json!("y")];
    select(leaves).prop_recursive(3, 16, 3, |inner| {
        prop_oneof![
            collection::vec(inner.clone(), 0..3).prop_map(Value::Array),
            collection::btree_map("[a-c]", inner, 0..3).prop_map(|fields| json!(fields)),
        ]
    })
}

/// Parses a schema with the single field `a`, and prunes an object with that field.
fn decode(node: &Value, value: &Value) -> (Schema, Value) {
    let schema = Schema::parse(&json!({"type": "object", "properties": {"a": node}}), "").unwrap();
    let mut object = json!({"kind": "Pot", "a": value});
    schema.prune(&mut object).unwrap();
    (schema, object)
}

proptest! {
    #[test]
    fn reading_a_stored_object_changes_nothing(node in any_node(), value in any_value()) {
        let (schema, mut stored) = decode(&node, &value);
        schema.apply_defaults(&mut stored);
        let mut read = stored.clone();
        prop_assert!(schema.prune(&mut read).unwrap().is_empty());
        prop_assert_eq!(schema.measure_defaults(&read), 0);
        prop_assert_eq!(read, stored);
    }

    #[test]
    fn defaults_add_no_more_than_was_measured(node in any_node(), value in any_value()) {
        let (schema, mut object) = decode(&node, &value);
        let limit = object.to_string().len() + schema.measure_defaults(&object);
        schema.apply_defaults(&mut object);
        prop_assert!(object.to_string().len() <= limit);
    }

    #[test]
    fn ratcheting_only_removes_errors(node in any_node(), new in any_value(), old in any_value()) {
        let ((schema, new), (_, old)) = (decode(&node, &new), decode(&node, &old));
        let on_create = schema.validate(&new, None).errors;
        for error in schema.validate(&new, Some(&old)).errors {
            prop_assert!(on_create.contains(&error));
        }
        prop_assert!(schema.validate(&new, Some(&new)).errors.is_empty());
    }
}
