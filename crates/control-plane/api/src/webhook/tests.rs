//! Tests of configurations.

use piecework_json::{Value, json};

use super::*;

fn build_configuration(fields: Value) -> Value {
    let mut webhook = json!({
        "name": "a.example.com",
        "clientConfig": {"service": {"namespace": "n", "name": "s", "path": "/a/"}},
        "sideEffects": "None",
        "admissionReviewVersions": ["v2", "v1"],
    });
    webhook.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    let mut configuration = json!({"webhooks": [webhook]});
    apply_mutating_defaults(&mut configuration);
    configuration
}

fn build_rules(version: &str, resources: &[&str]) -> Value {
    let rule = json!({
        "operations": ["*"],
        "apiGroups": ["*"],
        "apiVersions": [version],
        "resources": resources,
    });
    json!({"rules": [rule]})
}

#[test]
fn match_conditions_share_a_compile_budget() {
    // Each negated class counts as large when case is ignored.
    let expression = format!("request.name.matches(r'(?i){}')", r"\D".repeat(20));
    for (count, is_valid) in [(1, true), (10, false)] {
        let conditions: Value = (0..count)
            .map(|index| json!({"name": format!("c{index}"), "expression": expression}))
            .collect();
        let mut errors = Vec::new();
        validate(&build_configuration(json!({"matchConditions": conditions})), None, &mut errors);
        assert_eq!(errors.is_empty(), is_valid, "{errors:?}");
    }
}

#[test]
fn invalid_fields_are_reported_by_path() {
    let condition = json!({"name": "c", "expression": "authorizer == null"});
    for (fields, path) in [
        (json!({"name": "example.com"}), "name"),
        (json!({"sideEffects": "Some"}), "sideEffects"),
        (json!({"timeoutSeconds": 31}), "timeoutSeconds"),
        (json!({"admissionReviewVersions": ["v2"]}), "admissionReviewVersions"),
        (json!({"clientConfig": {}}), "clientConfig"),
        (json!({"clientConfig": {"url": "http://a"}}), "clientConfig.url"),
        (json!({"clientConfig": {"url": "https://a?b"}}), "clientConfig.url"),
        (json!({"matchConditions": [condition]}), "matchConditions[0].expression"),
        (build_rules("v1", &["pods/*", "pods/log"]), "rules[0].resources[1]"),
    ] {
        let mut errors = Vec::new();
        validate(&build_configuration(fields), None, &mut errors);
        let paths: Vec<String> = errors.into_iter().map(|error| error.path).collect();
        assert_eq!(paths, [format!("webhooks[0].{path}")]);
    }
}
