//! The class of claims that name none (upstream's DefaultStorageClass), and what keeps storage that is in use
//! (StorageObjectInUseProtection).
//!
//! In: the classes, a new claim or volume. Out: the object completed. Never: a class for a claim that asks for none by the name "".

use piecework_json::{Value, json};

pub use crate::volume_binding::OLD_CLASS;
use crate::{meta, quantity::Quantity};

const IS_DEFAULT: [&str; 2] = ["storageclass.kubernetes.io/is-default-class", "storageclass.beta.kubernetes.io/is-default-class"];

/// The class that a claim or a volume names.
pub fn named(object: &Value) -> Option<&str> {
    object["metadata"]["annotations"][OLD_CLASS].as_str().or(object["spec"]["storageClassName"].as_str())
}

/// Whether claims without a class get this one.
pub fn is_default(class: &Value) -> bool {
    meta::annotations(class)
        .is_some_and(|annotations| IS_DEFAULT.iter().any(|name| annotations.get(name).is_some_and(|value| value == "true")))
}

/// How much a claim asks for.
pub fn requested(claim: &Value) -> Quantity {
    Quantity::parse(claim["spec"]["resources"]["requests"]["storage"].as_str().unwrap_or_default()).unwrap_or_default()
}

/// Gives a claim that says nothing the default class: of several the newest, then the first by name.
pub fn complete(classes: &[&Value], claim: &mut Value) {
    if named(claim).is_some() || !claim["spec"].is_object() {
        return;
    }
    let created = |class: &Value| class["metadata"]["creationTimestamp"].as_str().unwrap_or_default().to_owned();
    let mut defaults: Vec<&&Value> = classes.iter().filter(|class| is_default(class)).collect();
    defaults.sort_by(|one, other| created(other).cmp(&created(one)).then_with(|| meta::name(one).cmp(meta::name(other))));
    if let Some(class) = defaults.first() {
        claim["spec"]["storageClassName"] = json!(meta::name(class));
    }
}

/// Adds a finalizer that is not there yet.
pub fn protect(object: &mut Value, finalizer: &str) {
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
    fn the_newest_default_is_taken_and_nothing_is_overridden() {
        let class = |name: &str, default: &str, created: &str| json!({"metadata": {"name": name, "creationTimestamp": created, "annotations": {(IS_DEFAULT[0]): default}}});
        let (old, new, no) =
            (class("old", "true", "2026-01-01T00:00:00Z"), class("new", "true", "2026-02-01T00:00:00Z"), class("no", "false", ""));
        // classes, what the claim says, what it gets
        let cases = [
            (vec![&old, &new, &no], Value::Null, json!("new")),
            (vec![&old, &no], Value::Null, json!("old")),
            (vec![&no], Value::Null, Value::Null),
            (vec![&old], json!(""), json!("")),
            (vec![&old], json!("own"), json!("own")),
        ];
        for (classes, own, wanted) in cases {
            let mut claim = json!({"spec": {"storageClassName": own}});
            complete(&classes, &mut claim);
            assert_eq!(claim["spec"]["storageClassName"], wanted);
        }
        let mut object = json!({});
        protect(&mut object, "a");
        protect(&mut object, "a");
        protect(&mut object, "b");
        assert_eq!(meta::finalizers(&object), ["a", "b"]);
    }
}
