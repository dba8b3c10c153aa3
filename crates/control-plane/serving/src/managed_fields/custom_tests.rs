//! Tests for field ownership in custom objects (spec/custom-resources.md 2).
#![allow(clippy::unwrap_used)]

use std::sync::Arc;

use piecework_api::{
    custom::CustomDefinition,
    kinds::{self, KindRef},
};
use piecework_json::{Value, json};

use super::{
    Author, apply, entries, record_create, record_update,
    tests::{apply_as, config},
};

const AUTHOR: Author<'static> =
    Author { manager: "a", subresource: "", time: "2026-11-25T09:00:00Z" };

/// Defines a kind without `spec`, whose field `tags` is a list of the given type.
fn define(list_type: &str, subresources: &Value) -> KindRef {
    let ports = json!({
        "type": "array",
        "x-kubernetes-list-type": "map",
        "x-kubernetes-list-map-keys": ["port", "protocol"],
        "items": {"type": "object", "required": ["port"], "properties": {
            "port": {"type": "integer"},
            "protocol": {"type": "string", "default": "TCP"},
        }},
    });
    let schema = json!({"type": "object", "properties": {
        "ports": ports,
        "tags": {"type": "array", "items": {"type": "string"}, "x-kubernetes-list-type": list_type},
        "free": {"x-kubernetes-preserve-unknown-fields": true, "nullable": true},
        "status": {"type": "object", "properties": {"ports": ports}},
    }});
    let names = json!({"plural": "pots", "singular": "pot", "kind": "Pot", "listKind": "PotList"});
    let version = json!({
        "name": "v1",
        "served": true,
        "storage": true,
        "schema": {"openAPIV3Schema": schema},
        "subresources": subresources,
    });
    let definition = json!({
        "metadata": {"name": "pots.example.com"},
        "spec": {
            "group": "example.com",
            "scope": "Cluster",
            "names": names,
            "versions": [version],
            "conversion": {"strategy": "None"},
        },
        "status": {
            "acceptedNames": names,
            "conditions": [{"type": "Established", "status": "True"}],
        },
    });
    kinds::from_definition(&Arc::new(CustomDefinition::parse(&definition).unwrap())).remove(0)
}

fn list_owned(object: &Value, manager: &str) -> Vec<String> {
    let owned = entries::from_object(object).into_iter().filter(|entry| entry.manager == manager);
    owned.flat_map(|entry| entry.decode_fields().format_paths()).collect()
}

#[test]
fn appliers_share_lists_and_unknown_fields() {
    let kind = define("set", &json!({}));
    let first = json!({"ports": [{"port": 1}], "tags": ["a"], "free": {"x": {"list": [1]}}});
    let live = apply_as(&kind, None, "a", &first, false).unwrap();
    let second =
        json!({"ports": [{"port": 1, "protocol": "TCP"}], "tags": ["b"], "free": {"x": {"y": 1}}});
    let live = apply_as(&kind, Some(&live), "b", &second, false).unwrap();
    assert_eq!(live["ports"], second["ports"]);
    assert_eq!(live["tags"], json!(["a", "b"]));
    assert_eq!(live["free"], json!({"x": {"list": [1], "y": 1}}));

    let third = json!({"free": {"x": {"list": [1, 2]}}});
    let conflict = apply_as(&kind, Some(&live), "c", &third, false).unwrap_err();
    assert!(conflict.message.ends_with("conflict with \"a\": .free.x.list"));

    let live = apply_as(&kind, Some(&live), "a", &json!({}), false).unwrap();
    for field in ["ports", "tags", "free"] {
        assert_eq!(live[field], second[field]);
    }
}

#[test]
fn empty_values_are_kept_outside_metadata() {
    let kind = define("atomic", &json!({}));
    let content = json!({"metadata": {"labels": {}}, "free": null, "status": {}, "tags": []});
    let live = apply_as(&kind, None, "a", &content, false).unwrap();
    for field in ["free", "status", "tags"] {
        assert_eq!(live.get(field), content.get(field));
    }
    assert_eq!(live["metadata"].get("labels"), None);
    assert_eq!(list_owned(&live, "a"), [".free", ".metadata.labels", ".status", ".tags"]);
    assert_eq!(apply_as(&kind, Some(&live), "a", &content, false).unwrap(), live);
}

#[test]
fn null_clears_only_the_appliers_own_fields() {
    let kind = define("set", &json!({}));
    let live = apply_as(&kind, None, "a", &json!({"free": {"x": 1}}), false).unwrap();
    for (manager, expected) in [("a", Value::Null), ("b", json!({"x": 1}))] {
        let applied = apply_as(&kind, Some(&live), manager, &json!({"free": null}), false).unwrap();
        assert_eq!(applied.get("free"), Some(&expected));
    }
}

#[test]
fn changing_a_type_releases_the_old_children() {
    let kind = define("set", &json!({}));
    let mut old = config(&kind, &json!({"free": {"x": 1}, "status": {}}));
    record_create(&kind, &mut old, &AUTHOR);
    assert_eq!(list_owned(&old, "a"), [".free", ".free.x", ".status"]);
    let mut new = old.clone();
    new["free"] = json!(1);
    record_update(&kind, &mut new, &old, None, &Author { manager: "b", ..AUTHOR });
    assert_eq!(list_owned(&new, "a"), [".status"]);
    assert_eq!(list_owned(&new, "b"), [".free"]);
}

#[test]
fn managed_fields_of_the_deepest_object_can_be_decoded() {
    let kind = define("set", &json!({}));
    let free = (1..64).fold(json!(1), |inner, _| json!({"x": inner}));
    let mut live = apply_as(&kind, None, "a", &json!({"free": free}), false).unwrap();
    let schema = &kind.custom().unwrap().schema;
    assert_eq!(schema.prune(&mut live), Ok(Vec::new()));
    assert!(schema.prune(&mut json!({"free": [free]})).is_err());
}

#[test]
fn a_partial_key_is_left_to_validation() {
    let kind = define("set", &json!({}));
    let applied = apply_as(&kind, None, "a", &json!({"ports": [{}]}), false).unwrap();
    let errors = kind.custom().unwrap().schema.validate(&applied, None).errors;
    assert_eq!(errors[0].to_string(), "ports[0].port: Required value");
}

#[test]
fn a_mistyped_value_is_not_a_conflict() {
    let kind = define("atomic", &json!({}));
    let live = apply_as(&kind, None, "a", &json!({"tags": ["a"]}), false).unwrap();
    let error = apply_as(&kind, Some(&live), "b", &json!({"tags": "b"}), false).unwrap_err();
    assert_eq!(error.code, 500);
    assert!(error.message.ends_with(".tags: expected list, got string"));
}

#[test]
fn several_managers_share_the_status() {
    let kind = define("set", &json!({"status": {}}));
    let mut live =
        apply_as(&kind, None, "a", &json!({"tags": ["a"], "status": {}}), false).unwrap();
    assert_eq!(live.get("status"), None);
    for (manager, port) in [("b", 1), ("c", 2), ("b", 3)] {
        let author = Author { manager, subresource: "status", ..AUTHOR };
        let content = json!({"tags": ["b"], "status": {"ports": [{"port": port}]}});
        let applied = apply(&kind, Some(&live), &config(&kind, &content), &author, false).unwrap();
        let mut new = applied.object.clone();
        applied.write_managed_fields(&mut new, Some(&live), &author);
        live = new;
    }
    assert_eq!(live["status"], json!({"ports": [{"port": 2}, {"port": 3}]}));
    assert_eq!(live["tags"], json!(["a"]));
}

#[test]
fn owners_of_items_own_a_list_that_becomes_atomic() {
    let before = define("set", &json!({}));
    let after = define("atomic", &json!({}));
    let live = apply_as(&before, None, "a", &json!({"tags": ["a"]}), false).unwrap();
    let conflict = apply_as(&after, Some(&live), "b", &json!({"tags": ["b"]}), false).unwrap_err();
    assert!(conflict.message.ends_with("conflict with \"a\": .tags"));
}
