//! Computes strategic merge patches for a Pod's status.
//!
//! Patches carry the Pod's UID as a precondition and include only changed conditions, because other
//! components write conditions too. A change in order alone produces no patch.

use k8s_openapi::api::core::v1::{Pod, PodStatus};
use piecework_json::{Map, Value, json};

/// Lists that must be replaced as a whole instead of merged by key.
const REPLACED_LISTS: [&str; 2] = ["podIPs", "hostIPs"];

/// Returns `true` if there is a patch to write, usually without building it.
pub fn differs(pod: &Pod, new: &PodStatus) -> bool {
    let set_fields = |status: &PodStatus| (status.phase.is_some(), status.start_time.is_some());
    match &pod.status {
        // The agent always sets both.
        Some(old) if set_fields(old) == set_fields(new) && old.phase == new.phase => {
            build_status_patch(pod, new).is_some()
        }
        _ => true,
    }
}

/// Builds the patch for `pods/status`, or returns `None` if nothing changed.
pub fn build_status_patch(pod: &Pod, new: &PodStatus) -> Option<Value> {
    // Fast path: most syncs change nothing.
    if pod.status.as_ref() == Some(new) {
        return None;
    }
    let mut old = to_map(pod.status.as_ref().unwrap_or(&PodStatus::default()));
    let mut changed = Map::new();
    for (key, mut value) in to_map(new) {
        let current = old.remove(&key);
        if current.as_ref() == Some(&value) {
            continue;
        }
        let order =
            (key == "conditions").then(|| build_element_order(current.as_ref(), &value)).flatten();
        match (key.as_str(), &mut value) {
            ("conditions", Value::Array(conditions)) => {
                keep_changed(conditions, current.as_ref());
                if conditions.is_empty() {
                    continue;
                }
                changed.extend(order.map(|order| ("$setElementOrder/conditions", order)));
            }
            (list, Value::Array(items)) if REPLACED_LISTS.contains(&list) && current.is_some() => {
                items.push(json!({"$patch": "replace"}))
            }
            _ => {}
        }
        changed.insert(key, value);
    }
    changed.extend(old.into_iter().map(|(removed, _)| (removed, Value::Null)));
    (!changed.is_empty()).then(|| json!({"metadata": {"uid": pod.metadata.uid}, "status": changed}))
}

/// Keeps only changed conditions, with explicit nulls to clear removed fields.
fn keep_changed(conditions: &mut Vec<Value>, current: Option<&Value>) {
    let current = current.and_then(Value::as_array).map(Vec::as_slice).unwrap_or_default();
    conditions.retain_mut(|condition| {
        let old = current.iter().find(|old| old["type"] == condition["type"]);
        if old == Some(condition) {
            return false;
        }
        if let (Some(fields), Some(old)) =
            (condition.as_object_mut(), old.and_then(Value::as_object))
        {
            for key in old.keys() {
                fields.get_or_insert_with(key.clone(), Value::default);
            }
        }
        true
    });
}

/// Returns the `$setElementOrder` value if a plain merge, which appends new conditions, would give
/// the wrong order.
fn build_element_order(current: Option<&Value>, desired: &Value) -> Option<Value> {
    let types = |list: Option<&Value>| -> Vec<Value> {
        list.and_then(Value::as_array)
            .into_iter()
            .flatten()
            .map(|condition| condition["type"].clone())
            .collect()
    };
    let mut merged = types(current);
    let desired = types(Some(desired));
    let new: Vec<Value> = desired.iter().filter(|type_| !merged.contains(type_)).cloned().collect();
    merged.extend(new);
    (merged != desired).then(|| desired.into_iter().map(|type_| json!({"type": type_})).collect())
}

fn to_map(status: &PodStatus) -> Map {
    match piecework_codec::to_value(status) {
        Ok(Value::Object(fields)) => fields,
        _ => Map::new(),
    }
}
