//! Access to objects that have not been validated, in which any field can have any type.

use serde_json::{Value, json};

use crate::document::Document;

pub(super) const CLAIM_KIND: &str = "PersistentVolumeClaim";

/// Returns the JSON pointer of the Pod spec, if `object` has one.
pub(super) fn find_pod_spec_pointer(object: &Value) -> Option<&'static str> {
    let pointer = match object["kind"].as_str()? {
        "Pod" => "/spec",
        "CronJob" => "/spec/jobTemplate/spec/template/spec",
        _ => "/spec/template/spec",
    };
    object.pointer(pointer)?.is_object().then_some(pointer)
}

pub(crate) fn find_pod_spec(object: &Value) -> Option<&Value> {
    object.pointer(find_pod_spec_pointer(object)?)
}

pub(super) fn find_pod_spec_mut(object: &mut Value) -> Option<&mut Value> {
    object.pointer_mut(find_pod_spec_pointer(object)?)
}

/// Iterates over the objects in the list `parent[field]`.
pub(super) fn iter_items_mut<'a>(
    parent: &'a mut Value,
    field: &str,
) -> impl Iterator<Item = &'a mut Value> {
    let items = parent.get_mut(field).and_then(Value::as_array_mut);
    items.into_iter().flatten().filter(|item| item.is_object())
}

/// Removes and returns the field at a JSON pointer.
pub(super) fn remove_field(object: &mut Value, pointer: &str) -> Option<Value> {
    let (parent, key) = pointer.rsplit_once('/')?;
    object.pointer_mut(parent)?.as_object_mut()?.remove(&key.replace("~1", "/"))
}

/// Adds an object that is in no file, unless it was added before. Returns whether it is new.
pub(super) fn add_object(documents: &mut Vec<Document>, object: Value) -> bool {
    let is_new = documents.iter().all(|document| document.object != object);
    if is_new {
        documents.push(Document { object, origin: Default::default() });
    }
    is_new
}

/// Builds a claim. Its size is nominal, because directories have no size limit.
pub(super) fn build_claim(name: &str, namespace: &str, storage_class: &str) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": CLAIM_KIND,
        "metadata": {"name": name, "namespace": namespace},
        "spec": {
            "accessModes": ["ReadWriteOnce"],
            "resources": {"requests": {"storage": "1Gi"}},
            "storageClassName": storage_class,
        },
    })
}
