//! Tests for server-side apply on objects previously managed by client-side apply.
#![allow(clippy::unwrap_used)]

use piecework_json::{Value, json};

use super::tests::{apply_as, config, kind};

#[test]
fn kubectl_apply_updates_last_applied_annotation() {
    let kind = kind("ConfigMap");
    const LAST: &str = "kubectl.kubernetes.io/last-applied-configuration";
    let mut live = config(
        kind,
        &json!({"metadata": {"annotations": {LAST: "{}\n", "a": "b"}}, "data": {"x": "1"}}),
    );
    for (manager, renewed) in [("other", false), ("kubectl", true)] {
        let new =
            apply_as(kind, Some(&live), manager, &json!({"data": {"x": "1", "y": "2"}}), true)
                .unwrap();
        let text = new["metadata"]["annotations"][LAST].as_str().unwrap();
        let last_applied: Value = serde_json::from_str(text).unwrap();
        assert_eq!(
            last_applied["data"],
            if renewed { json!({"x": "1", "y": "2"}) } else { Value::Null },
            "{manager}"
        );
    }
    let large = apply_as(
        kind,
        Some(&live),
        "kubectl",
        &json!({"data": {"x": "1".repeat(piecework_api::validation::MAX_ANNOTATIONS_BYTES)}}),
        true,
    )
    .unwrap();
    assert_eq!(
        large["metadata"]["annotations"],
        json!({"a": "b"}),
        "an oversized annotation is dropped"
    );
    // The annotation is never added to an object that lacks it.
    live["metadata"]["annotations"] = json!({"a": "b"});
    let new = apply_as(kind, Some(&live), "kubectl", &json!({"data": {"x": "1"}}), true).unwrap();
    assert_eq!(new["metadata"]["annotations"], json!({"a": "b"}));
}
