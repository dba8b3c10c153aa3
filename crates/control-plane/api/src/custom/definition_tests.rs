//! Tests for the validation of definitions and the behaviour of their versions.
#![allow(clippy::unwrap_used)]

use jiff::Timestamp;
use piecework_json::{Value, json};

use super::{CustomDefinition, compare_versions};
use crate::{defaults, kinds, strategy, validation::validate_create};

/// Builds a version with these fields.
fn build_version(fields: Value) -> Value {
    let spec = json!({"type": "object", "properties": {"size": {"type": "integer"}}});
    let version = json!({
        "name": "v1", "served": true, "storage": true,
        "schema": {"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}},
    });
    override_fields(version, &fields)
}

fn override_fields(mut object: Value, fields: &Value) -> Value {
    object.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    object
}

/// Prepares a definition with these fields in its spec, and returns the paths of its errors too.
fn create(fields: &Value) -> (Value, Vec<String>) {
    let kind = kinds::by_kind("apiextensions.k8s.io/v1", "CustomResourceDefinition").unwrap();
    let spec = json!({
        "group": "example.com", "scope": "Cluster", "names": {"plural": "pools", "kind": "Pool"},
        "versions": [build_version(json!({}))],
    });
    let spec = override_fields(spec, fields);
    let name = format!("pools.{}", spec["group"].as_str().unwrap());
    let mut crd = json!({"metadata": {"name": name}, "spec": spec});
    defaults::apply(kind, &mut crd);
    strategy::prepare_create(kind, &mut crd, Timestamp::UNIX_EPOCH);
    let paths = validate_create(kind, &crd, &[]).into_iter().map(|error| error.path).collect();
    (crd, paths)
}

#[test]
fn invalid_definitions_are_rejected_by_path() {
    let version = |fields: Value| json!({"versions": [build_version(fields)]});
    let select = |path: &str| version(json!({"selectableFields": [{"jsonPath": path}]}));
    let deep = (0..95).fold(json!({}), |inner, _| json!({"not": inner}));
    let scale = json!({"specReplicasPath": ".size", "statusReplicasPath": ".status.size"});
    let webhook = json!({"clientConfig": {"url": "https://a"}, "conversionReviewVersions": ["v2"]});
    assert!(create(&select(".spec.size")).1.is_empty());
    for (fields, path) in [
        (json!({"group": "core"}), "spec.group"),
        (json!({"group": "piecework.dev"}), "spec.group"),
        (json!({"group": "a.k8s.io"}), "metadata.annotations[api-approved.kubernetes.io]"),
        (json!({"scope": "Global"}), "spec.scope"),
        (json!({"names": {"plural": "others", "kind": "Pool"}}), "metadata.name"),
        (json!({"preserveUnknownFields": true}), "spec.preserveUnknownFields"),
        (
            json!({"conversion": {"strategy": "Webhook", "webhook": webhook}}),
            "spec.conversion.conversionReviewVersions",
        ),
        (version(json!({"name": "1"})), "spec.versions[0].name"),
        (version(json!({"deprecationWarning": "old"})), "spec.versions[0].deprecationWarning"),
        (version(json!({"schema": {}})), "spec.versions[0].schema.openAPIV3Schema"),
        (version(json!({"schema": {"openAPIV3Schema": deep}})), "spec.versions"),
        (
            version(json!({"subresources": {"scale": scale}})),
            "spec.subresources.scale.specReplicasPath",
        ),
        (select(".spec"), "spec.selectableFields[0].jsonPath"),
        (select(".spec.other"), "spec.selectableFields[0].jsonPath"),
    ] {
        assert_eq!(create(&fields).1, [path], "{fields}");
    }
}

#[test]
fn no_definition_can_join_a_built_in_group() {
    for kind in kinds::served_kinds().chain(kinds::create_only_kinds()) {
        let (_, paths) = create(&json!({"group": kind.group.to_string()}));
        assert!(paths.iter().any(|path| path == "spec.group"), "{}", kind.group);
    }
}

#[test]
fn versions_sort_by_stability_then_number() {
    let ordered = ["v10", "v2", "v11beta2", "v3beta10", "v3beta1", "v12alpha1", "foo1", "v1beta"];
    assert!(ordered.is_sorted_by(|left, right| compare_versions(left, right).is_lt()));
}

#[test]
fn deprecation_recommends_only_a_newer_version() {
    let old =
        |name: &str| build_version(json!({"name": name, "storage": false, "deprecated": true}));
    let (crd, _) =
        create(&json!({"versions": [old("v1beta1"), build_version(json!({})), old("v2")]}));
    let versions = CustomDefinition::parse(&crd).unwrap().versions;
    assert_eq!(
        Vec::from_iter(versions.iter().map(|version| version.deprecation_warning.as_deref())),
        [
            Some("example.com/v2 Pool is deprecated"),
            None,
            Some("example.com/v1beta1 Pool is deprecated; use example.com/v1 Pool"),
        ]
    );
}

#[test]
fn status_counts_as_spec_without_its_subresource() {
    for (subresources, is_spec) in [(json!({}), true), (json!({"status": {}}), false)] {
        let version = build_version(json!({"subresources": subresources}));
        let definition = CustomDefinition::parse(&create(&json!({"versions": [version]})).0);
        let version = definition.unwrap().versions.remove(0);
        let mut object = json!({"metadata": {"name": "a"}, "status": {}});
        assert_eq!(version.has_spec_changed(&object, &json!({})), is_spec);
        version.prepare_create(&mut object);
        assert_eq!(object.get("status").is_some(), is_spec);
    }
}

#[test]
fn scale_follows_its_paths() {
    let paths = json!({"specReplicasPath": ".spec.a.size", "statusReplicasPath": ".status.size"});
    let paths = super::ScalePaths::parse(&paths, "", &mut Vec::new());
    let object = json!({"spec": {"a": null}, "status": {"size": 1}});
    assert!(paths.require_replicas(&object).is_err());
    let scaled = paths.with_scale(&object, &json!({"spec": {"replicas": 3}}));
    assert_eq!(scaled["spec"], json!({"a": {"size": 3}}));
    let scale = paths.to_scale(&scaled);
    assert_eq!(
        [&scale["spec"], &scale["status"]],
        [&json!({"replicas": 3}), &json!({"replicas": 1})]
    );
    let negative = json!({"status": {"size": -1}});
    assert_eq!(paths.validate(&negative, Some(&object))[0].path, ".status.size");
    assert!(paths.validate(&negative, Some(&negative)).is_empty());
}
