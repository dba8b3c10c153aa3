//! Accessors for the metadata of an object held as a `Value`. Missing or malformed fields read as
//! empty.

use std::collections::BTreeSet;

use piecework_json::{Map, Value};

/// Sets or removes an annotation. An object that needs no change is not copied.
pub fn set_annotation(object: &mut Value, key: &str, value: Option<&str>) {
    if object["metadata"]["annotations"][key].as_str() == value {
        return;
    }
    let annotations = &mut object["metadata"]["annotations"];
    if let Some(value) = value {
        annotations[key] = Value::from(value.to_owned());
    } else if let Some(annotations) = annotations.as_object_mut() {
        annotations.remove(key);
    }
}

/// Returns `metadata.name`, or `""` if absent.
pub fn name(object: &Value) -> &str {
    string_field(object, "name")
}
/// Returns `metadata.namespace`, or `""` if absent.
pub fn namespace(object: &Value) -> &str {
    string_field(object, "namespace")
}
/// Returns `metadata.uid`, or `""` if absent.
pub fn uid(object: &Value) -> &str {
    string_field(object, "uid")
}
/// Returns `metadata.resourceVersion`, or `""` if absent.
pub fn resource_version(object: &Value) -> &str {
    string_field(object, "resourceVersion")
}
/// Returns true if `metadata.deletionTimestamp` is set.
pub fn is_deleting(object: &Value) -> bool {
    object["metadata"]["deletionTimestamp"].is_string()
}
/// Returns `metadata.finalizers` in order.
pub fn finalizers(object: &Value) -> Vec<&str> {
    object["metadata"]["finalizers"]
        .as_array()
        .map(|a| a.iter().filter_map(Value::as_str).collect())
        .unwrap_or_default()
}
/// Returns `metadata.labels`, if any.
pub fn labels(object: &Value) -> Option<&Map> {
    object["metadata"]["labels"].as_object()
}
/// Returns `metadata.annotations`, if any.
pub fn annotations(object: &Value) -> Option<&Map> {
    object["metadata"]["annotations"].as_object()
}
/// Returns the owner reference with `controller: true`, if any.
pub fn controller(object: &Value) -> Option<&Value> {
    object["metadata"]["ownerReferences"]
        .as_array()?
        .iter()
        .find(|r| r["controller"] == Value::Bool(true))
}

/// Removes exact duplicate owner references, as upstream does, and returns their UIDs.
pub fn dedup_owner_references(object: &mut Value) -> Vec<String> {
    let references = object
        .get_mut("metadata")
        .and_then(|metadata| metadata.get_mut("ownerReferences"))
        .and_then(Value::as_array_mut);
    let Some(references) = references.filter(|references| references.len() > 1) else {
        return Vec::new();
    };
    // There may be tens of thousands, so use a set of their serialized forms, which have sorted
    // keys.
    let mut seen = BTreeSet::new();
    let mut repeated: Vec<String> = Vec::new();
    references.retain(|reference| {
        let is_new = seen.insert(reference.to_string());
        repeated.extend(reference["uid"].as_str().filter(|_| !is_new).map(str::to_owned));
        is_new
    });
    let mut reported = BTreeSet::new();
    repeated.retain(|uid| reported.insert(uid.clone()));
    repeated
}

fn string_field<'a>(object: &'a Value, field: &str) -> &'a str {
    object["metadata"][field].as_str().unwrap_or("")
}

#[cfg(test)]
mod tests {
    use piecework_json::json;

    use super::*;

    #[test]
    fn removes_duplicate_owner_references() {
        let mut object = json!({
            "metadata": {
                "ownerReferences": [
                    {"uid": "1"},
                    {"uid": "2"},
                    {"uid": "1"},
                    {"uid": "1", "controller": true}
                ],
            },
        });
        assert_eq!(dedup_owner_references(&mut object), ["1"]);
        assert_eq!(
            object["metadata"]["ownerReferences"],
            json!([{"uid": "1"}, {"uid": "2"}, {"uid": "1", "controller": true}])
        );
        assert!(dedup_owner_references(&mut object).is_empty());
    }

    #[test]
    fn present_and_absent() {
        let object = json!({
            "metadata": {
                "name": "a",
                "namespace": "n",
                "uid": "u",
                "resourceVersion": "7",
                "deletionTimestamp": "2026-01-01T00:00:00Z",
                "finalizers": ["x/y"],
                "labels": {"k": "v"},
                "annotations": {"a": "b"},
                "ownerReferences": [{"uid": "1"}, {"uid": "2", "controller": true}],
            },
        });
        assert_eq!(
            (name(&object), namespace(&object), uid(&object), resource_version(&object)),
            ("a", "n", "u", "7")
        );
        assert!(is_deleting(&object));
        assert_eq!(finalizers(&object), ["x/y"]);
        assert_eq!(labels(&object).map(Map::len), Some(1));
        assert_eq!(annotations(&object).map(Map::len), Some(1));
        assert_eq!(controller(&object).map(|r| r["uid"].clone()), Some(json!("2")));
        for malformed in [
            json!(null),
            json!({}),
            json!({"metadata": null}),
            json!({"metadata": {"name": 5, "finalizers": "x"}}),
            json!([1]),
        ] {
            assert_eq!((name(&malformed), uid(&malformed)), ("", ""));
            assert!(
                !is_deleting(&malformed)
                    && finalizers(&malformed).is_empty()
                    && labels(&malformed).is_none()
                    && controller(&malformed).is_none()
            );
        }
    }
}
