//! Storage admission, equivalent to upstream's `DefaultStorageClass` and
//! `StorageObjectInUseProtection` plugins.
//!
//! A claim opts out of the default class by setting its class to the empty string.

use piecework_json::{Value, json};

pub use crate::volume_binding::LEGACY_CLASS_ANNOTATION;
use crate::{meta, quantity::Quantity};

const DEFAULT_CLASS_ANNOTATIONS: [&str; 2] = [
    "storageclass.kubernetes.io/is-default-class",
    "storageclass.beta.kubernetes.io/is-default-class",
];

/// Returns the storage class of a claim or volume. The legacy annotation takes precedence over the
/// spec.
pub fn class_name(object: &Value) -> Option<&str> {
    object["metadata"]["annotations"][LEGACY_CLASS_ANNOTATION]
        .as_str()
        .or(object["spec"]["storageClassName"].as_str())
}

/// Returns true if the class is annotated as a default.
pub fn is_default(class: &Value) -> bool {
    meta::annotations(class).is_some_and(|annotations| {
        DEFAULT_CLASS_ANNOTATIONS
            .iter()
            .any(|name| annotations.get(name).is_some_and(|value| value == "true"))
    })
}

/// Returns the claim's storage request, or zero if it is missing.
pub fn requested_storage(claim: &Value) -> Quantity {
    Quantity::parse(claim["spec"]["resources"]["requests"]["storage"].as_str().unwrap_or_default())
        .unwrap_or_default()
}

/// Assigns the default class to a claim that has none. With several defaults the newest wins, and
/// ties are broken by name.
pub fn apply_default(classes: &[&Value], claim: &mut Value) {
    if class_name(claim).is_some() || !claim["spec"].is_object() {
        return;
    }
    let created = |class: &Value| {
        class["metadata"]["creationTimestamp"].as_str().unwrap_or_default().to_owned()
    };
    let mut defaults: Vec<&&Value> = classes.iter().filter(|class| is_default(class)).collect();
    defaults.sort_by(|left, right| {
        created(right).cmp(&created(left)).then_with(|| meta::name(left).cmp(meta::name(right)))
    });
    if let Some(class) = defaults.first() {
        claim["spec"]["storageClassName"] = json!(meta::name(class));
    }
}

/// Adds `finalizer` unless it is already present.
pub fn add_finalizer(object: &mut Value, finalizer: &str) {
    if meta::finalizers(object).contains(&finalizer) {
        return;
    }
    if !object["metadata"].is_object() {
        object["metadata"] = json!({});
    }
    match object["metadata"]["finalizers"].as_array_mut() {
        Some(list) => list.push(json!(finalizer)),
        None => object["metadata"]["finalizers"] = json!([finalizer]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn applies_newest_default_only_when_unset() {
        let class = |name: &str, default: &str, created: &str| {
            json!({
                "metadata": {
                    "name": name,
                    "creationTimestamp": created,
                    "annotations": {(DEFAULT_CLASS_ANNOTATIONS[0]): default},
                },
            })
        };
        let old = class("old", "true", "2026-01-01T00:00:00Z");
        let new = class("new", "true", "2026-02-01T00:00:00Z");
        let non_default = class("no", "false", "");
        // (classes, class in the claim, expected class)
        let cases = [
            (vec![&old, &new, &non_default], Value::Null, json!("new")),
            (vec![&old, &non_default], Value::Null, json!("old")),
            (vec![&non_default], Value::Null, Value::Null),
            (vec![&old], json!(""), json!("")),
            (vec![&old], json!("own"), json!("own")),
        ];
        for (classes, specified, expected) in cases {
            let mut claim = json!({"spec": {"storageClassName": specified}});
            apply_default(&classes, &mut claim);
            assert_eq!(claim["spec"]["storageClassName"], expected);
        }
        let mut object = json!({});
        add_finalizer(&mut object, "a");
        add_finalizer(&mut object, "a");
        add_finalizer(&mut object, "b");
        assert_eq!(meta::finalizers(&object), ["a", "b"]);
    }
}
