//! Server-side apply of what was applied by clients before. In: nothing. Never: anything but assertions.
#![allow(clippy::unwrap_used)]

use piecework_json::{Value, json};

use super::tests::{applied, config, kind};

#[test]
fn an_apply_by_kubectl_is_what_was_applied_last() {
    let kind = kind("ConfigMap");
    const LAST: &str = "kubectl.kubernetes.io/last-applied-configuration";
    let mut live = config(kind, &json!({"metadata": {"annotations": {LAST: "{}\n", "a": "b"}}, "data": {"x": "1"}}));
    for (manager, renewed) in [("other", false), ("kubectl", true)] {
        let new = applied(kind, Some(&live), manager, &json!({"data": {"x": "1", "y": "2"}}), true).unwrap();
        let text = new["metadata"]["annotations"][LAST].as_str().unwrap();
        let said: Value = serde_json::from_str(text).unwrap();
        assert_eq!(said["data"], if renewed { json!({"x": "1", "y": "2"}) } else { Value::Null }, "{manager}");
    }
    let large =
        applied(kind, Some(&live), "kubectl", &json!({"data": {"x": "1".repeat(crate::validation::ANNOTATIONS_BYTES)}}), true).unwrap();
    assert_eq!(large["metadata"]["annotations"], json!({"a": "b"}), "what does not fit goes");
    // Nobody who never applied on the client's side gets one.
    live["metadata"]["annotations"] = json!({"a": "b"});
    let new = applied(kind, Some(&live), "kubectl", &json!({"data": {"x": "1"}}), true).unwrap();
    assert_eq!(new["metadata"]["annotations"], json!({"a": "b"}));
}
