//! The three-way merge behind client-side apply.
//!
//! Computes an RFC 7396 patch from the last applied, desired and live objects, preserving fields
//! added by other clients. Lists such as `containers` and `env` are merged by key
//! (spec/api.md 6.9), finalizers are merged as a set, and all other lists are replaced.

use serde_json::{Map, Value};

/// The annotation that stores the last applied manifest.
pub const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// List fields and their candidate strategic merge keys.
const KEYED_LISTS: [(&str, &[&str]); 15] = [
    ("containers", &["name"]),
    ("initContainers", &["name"]),
    ("ephemeralContainers", &["name"]),
    ("env", &["name"]),
    ("volumes", &["name"]),
    ("imagePullSecrets", &["name"]),
    ("schedulingGates", &["name"]),
    ("resourceClaims", &["name"]),
    ("webhooks", &["name"]),
    ("ports", &["containerPort", "port"]),
    ("volumeMounts", &["mountPath"]),
    ("volumeDevices", &["devicePath"]),
    ("hostAliases", &["ip"]),
    ("topologySpreadConstraints", &["topologyKey"]),
    ("ownerReferences", &["uid"]),
];

/// Serializes a manifest for the last-applied annotation: compact, with sorted keys and a trailing
/// newline, and without the annotation itself.
pub fn serialize_last_applied(manifest: &Value) -> String {
    let mut stripped = manifest.clone();
    if let Some(metadata) = stripped["metadata"].as_object_mut() {
        let annotations =
            metadata.entry("annotations").or_insert_with(|| Value::Object(Map::new()));
        if annotations.is_null() {
            *annotations = Value::Object(Map::new());
        }
        if let Some(annotations) = annotations.as_object_mut() {
            annotations.remove(LAST_APPLIED);
        }
    }
    format!("{}\n", crate::json::format_compact(&stripped))
}

/// Returns the patch that updates `live` to `desired` and removes fields that were dropped since
/// `last`. The patch is `{}` if nothing changes.
pub fn compute_patch(last: &Value, desired: &Value, live: &Value) -> Value {
    diff(live, &merge(last, desired, live))
}

fn merge(last: &Value, desired: &Value, live: &Value) -> Value {
    let (Value::Object(desired), Value::Object(live)) = (desired, live) else {
        return strip_nulls(desired);
    };
    let empty = Map::new();
    let last = last.as_object().unwrap_or(&empty);
    let mut result = live.clone();
    for key in last.keys().filter(|key| !desired.contains_key(*key)) {
        if let Some(Value::Array(current)) = result.remove(key).filter(|_| key == "finalizers") {
            result.insert(key.clone(), merge_set(&last[key], &[], &current));
        }
    }
    for (key, value) in desired {
        // An explicit null resets the field to its default.
        if value.is_null() {
            result.remove(key);
            continue;
        }
        let previous = last.get(key).unwrap_or(&Value::Null);
        let merged = match (value, live.get(key)) {
            (_, None) => strip_nulls(value),
            (Value::Array(value), Some(Value::Array(current))) if key == "finalizers" => {
                merge_set(previous, value, current)
            }
            (Value::Array(value), Some(Value::Array(current))) => {
                match find_merge_key(key, value, current) {
                    Some(merge_key) => merge_list(merge_key, previous, value, current),
                    None => strip_nulls(&Value::Array(value.clone())),
                }
            }
            (value, Some(current)) => merge(previous, value, current),
        };
        result.insert(key.clone(), merged);
    }
    Value::Object(result)
}

fn strip_nulls(value: &Value) -> Value {
    match value {
        Value::Object(map) => Value::Object(
            map.iter()
                .filter(|(_, v)| !v.is_null())
                .map(|(k, v)| (k.clone(), strip_nulls(v)))
                .collect(),
        ),
        Value::Array(items) => Value::Array(items.iter().map(strip_nulls).collect()),
        other => other.clone(),
    }
}

/// Returns the merge key of a list, if it is present and unique in both versions.
fn find_merge_key(field: &str, desired: &[Value], live: &[Value]) -> Option<&'static str> {
    let (_, keys) = KEYED_LISTS.iter().find(|(name, _)| *name == field)?;
    let is_unique = |items: &[Value], key: &str| {
        items
            .iter()
            .enumerate()
            .all(|(n, item)| items[..n].iter().all(|other| other[key] != item[key]))
    };
    keys.iter().copied().find(|key| {
        desired.iter().chain(live).all(|item| item.get(key).is_some_and(|v| !v.is_null()))
            && is_unique(desired, key)
            && is_unique(live, key)
    })
}

/// Merges a keyed list: the desired elements in order, followed by those added by other clients.
fn merge_list(key: &str, last: &Value, desired: &[Value], live: &[Value]) -> Value {
    let find =
        |items: &[Value], item: &Value| items.iter().find(|other| other[key] == item[key]).cloned();
    let last: &[Value] = last.as_array().map_or(&[], Vec::as_slice);
    let mut result = Vec::new();
    for item in desired {
        let previous = find(last, item).unwrap_or(Value::Null);
        result.push(match find(live, item) {
            Some(current) => merge(&previous, item, &current),
            None => strip_nulls(item),
        });
    }
    result.extend(
        live.iter()
            .filter(|item| find(desired, item).is_none() && find(last, item).is_none())
            .cloned(),
    );
    Value::Array(result)
}

/// Removes the live elements that were dropped since `last`, and appends new ones.
fn merge_set(last: &Value, desired: &[Value], live: &[Value]) -> Value {
    let keep = |item: &&Value| {
        desired.contains(item) || !last.as_array().is_some_and(|last| last.contains(item))
    };
    live.iter()
        .filter(keep)
        .chain(desired.iter().filter(|item| !live.contains(item)))
        .cloned()
        .collect()
}

/// Returns the RFC 7396 patch from `from` to `to`.
fn diff(from: &Value, to: &Value) -> Value {
    let (Value::Object(from), Value::Object(to)) = (from, to) else { return to.clone() };
    let mut patch = Map::new();
    for key in from.keys().filter(|key| !to.contains_key(*key)) {
        patch.insert(key.clone(), Value::Null);
    }
    for (key, value) in to {
        match from.get(key) {
            Some(old) if old == value => {}
            Some(old @ Value::Object(_)) if value.is_object() => {
                patch.insert(key.clone(), diff(old, value));
            }
            _ => {
                patch.insert(key.clone(), value.clone());
            }
        }
    }
    Value::Object(patch)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    #[test]
    fn computes_patches() {
        let pod = |containers: Value| json!({"spec": {"containers": containers}});
        for (name, last, desired, live, expected) in [
            ("nothing to do", json!({"a": 1}), json!({"a": 1}), json!({"a": 1, "b": 2}), json!({})),
            (
                "a change",
                json!({"a": 1}),
                json!({"a": 2}),
                json!({"a": 1, "b": 2}),
                json!({"a": 2}),
            ),
            (
                "an addition",
                json!({}),
                json!({"a": {"b": 1}}),
                json!({"a": {"c": 2}}),
                json!({"a": {"b": 1}}),
            ),
            (
                "an applied field is removed",
                json!({"a": 1, "b": 1}),
                json!({"a": 1}),
                json!({"a": 1, "b": 1}),
                json!({"b": null}),
            ),
            (
                "unowned fields are preserved",
                json!({"a": 1}),
                json!({"a": 1}),
                json!({"a": 1, "status": {"x": 1}}),
                json!({}),
            ),
            ("removed by us and already gone", json!({"b": 1}), json!({}), json!({}), json!({})),
            ("changed back", json!({"a": 1}), json!({"a": 1}), json!({"a": 5}), json!({"a": 1})),
            (
                "null removes a field",
                json!({}),
                json!({"a": null}),
                json!({"a": 5}),
                json!({"a": null}),
            ),
            (
                "a null that has nothing to remove",
                json!({}),
                json!({"a": null, "b": {"c": null}}),
                json!({}),
                json!({"b": {}}),
            ),
            (
                "plain lists are replaced",
                json!({"l": [1]}),
                json!({"l": [1, 2]}),
                json!({"l": [1]}),
                json!({"l": [1, 2]}),
            ),
            (
                "an emptied map",
                json!({"m": {"x": 1}}),
                json!({"m": {}}),
                json!({"m": {"x": 1, "y": 2}}),
                json!({"m": {"x": null}}),
            ),
            (
                "an object replaces a string",
                json!({"a": "x"}),
                json!({"a": {"b": 1}}),
                json!({"a": "x"}),
                json!({"a": {"b": 1}}),
            ),
            (
                "container defaults are not a change",
                pod(json!([{"name": "c", "image": "i"}])),
                pod(json!([{"name": "c", "image": "i"}])),
                pod(json!([{"name": "c", "image": "i", "imagePullPolicy": "Always"}])),
                json!({}),
            ),
            (
                "an image changes and the defaults stay",
                pod(json!([{"name": "c", "image": "i"}])),
                pod(json!([{"name": "c", "image": "j"}])),
                pod(json!([
                    {"name": "c", "image": "i", "imagePullPolicy": "Always"},
                    {"name": "injected", "image": "x"}
                ])),
                pod(json!([
                    {"name": "c", "image": "j", "imagePullPolicy": "Always"},
                    {"name": "injected", "image": "x"}
                ])),
            ),
            (
                "an applied container is removed",
                pod(json!([{"name": "a"}, {"name": "b"}])),
                pod(json!([{"name": "a"}])),
                pod(json!([{"name": "a"}, {"name": "b"}])),
                pod(json!([{"name": "a"}])),
            ),
            (
                "a service's ports are keyed by port",
                json!({"ports": [{"port": 80}]}),
                json!({"ports": [{"port": 80}]}),
                json!({"ports": [{"port": 80, "protocol": "TCP"}]}),
                json!({}),
            ),
        ] {
            assert_eq!(compute_patch(&last, &desired, &live), expected, "{name}");
        }
    }

    #[test]
    fn the_annotation_is_compact_and_sorted() {
        let manifest = json!({
            "kind": "Job",
            "apiVersion": "batch/v1",
            "metadata": {"name": "pi", "annotations": {LAST_APPLIED: "x"}},
            "spec": {"b": 1, "a": 2},
        });
        assert_eq!(
            serialize_last_applied(&manifest),
            "{\"apiVersion\":\"batch/v1\",\"kind\":\"Job\",\"metadata\":{\"annotations\":{},\"name\":\"pi\"},\"spec\":{\"a\":2,\"b\":1}}\n"
        );
    }

    fn object() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![
            any::<bool>().prop_map(Value::from),
            (0..3i64).prop_map(Value::from),
            "[a-c]".prop_map(Value::from)
        ];
        let value = leaf.prop_recursive(3, 12, 3, |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..3).prop_map(Value::from),
                prop::collection::btree_map("[a-d]", inner, 0..3)
                    .prop_map(|m| Value::Object(m.into_iter().collect())),
            ]
        });
        prop::collection::btree_map("[a-d]", value, 0..4)
            .prop_map(|m| Value::Object(m.into_iter().collect()))
    }

    fn apply_patch(target: &mut Value, patch: &Value) {
        let Value::Object(patch) = patch else { return *target = patch.clone() };
        if !target.is_object() {
            *target = json!({});
        }
        let Value::Object(target) = target else { return };
        for (key, value) in patch {
            if value.is_null() {
                target.remove(key);
            } else {
                apply_patch(target.entry(key.clone()).or_insert(Value::Null), value);
            }
        }
    }

    proptest! {
        #[test]
        fn apply_is_idempotent(last in object(), desired in object(), live in object()) {
            let mut result = live.clone();
            apply_patch(&mut result, &compute_patch(&last, &desired, &live));
            prop_assert_eq!(compute_patch(&desired, &desired, &result), json!({}));
        }
    }

    #[test]
    fn preserves_finalizers_of_other_clients() {
        let with_finalizers = |names: &[&str]| serde_json::json!({"finalizers": names});
        assert_eq!(
            compute_patch(
                &with_finalizers(&["a"]),
                &with_finalizers(&["a"]),
                &with_finalizers(&["a", "other"])
            ),
            serde_json::json!({})
        );
        assert_eq!(
            compute_patch(
                &with_finalizers(&["a"]),
                &with_finalizers(&["b"]),
                &with_finalizers(&["a", "other"])
            ),
            with_finalizers(&["other", "b"])
        );
        assert_eq!(
            compute_patch(
                &with_finalizers(&["a"]),
                &serde_json::json!({}),
                &with_finalizers(&["a", "other"])
            ),
            with_finalizers(&["other"])
        );
    }
}
