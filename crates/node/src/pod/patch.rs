//! The difference between two statuses as a strategic merge patch.
//!
//! In: the Pod as the API has it and the status to have. Out: a patch with the uid as precondition, or None when nothing changed.
//! Never: a condition that did not change (others write conditions too); a patch for nothing but the order of conditions.

use k8s_openapi::api::core::v1::{Pod, PodStatus};
use piecework_json::{Map, Value, json};

/// Lists that a strategic merge patch would merge by key although the agent means the whole list.
const REPLACED_LISTS: [&str; 2] = ["podIPs", "hostIPs"];

/// Whether there is anything to write: the same answer as whether there is a patch, mostly without making one.
pub fn differs(pod: &Pod, new: &PodStatus) -> bool {
    let told = |status: &PodStatus| (status.phase.is_some(), status.start_time.is_some());
    match &pod.status {
        // The agent always sets both.
        Some(old) if told(old) == told(new) && old.phase == new.phase => status_patch(pod, new).is_some(),
        _ => true,
    }
}

/// The patch for `pods/status`.
pub fn status_patch(pod: &Pod, new: &PodStatus) -> Option<Value> {
    // Most looks at a Pod find nothing to write.
    if pod.status.as_ref() == Some(new) {
        return None;
    }
    let mut old = object(pod.status.as_ref().unwrap_or(&PodStatus::default()));
    let mut changed = Map::new();
    for (key, mut value) in object(new) {
        let known = old.remove(&key);
        if known.as_ref() == Some(&value) {
            continue;
        }
        let order = (key == "conditions").then(|| order(known.as_ref(), &value)).flatten();
        match (key.as_str(), &mut value) {
            ("conditions", Value::Array(conditions)) => {
                keep_changed(conditions, known.as_ref());
                if conditions.is_empty() {
                    continue;
                }
                changed.extend(order.map(|order| ("$setElementOrder/conditions", order)));
            }
            (list, Value::Array(items)) if REPLACED_LISTS.contains(&list) && known.is_some() => items.push(json!({"$patch": "replace"})),
            _ => {}
        }
        changed.insert(key, value);
    }
    changed.extend(old.into_iter().map(|(gone, _)| (gone, Value::Null)));
    (!changed.is_empty()).then(|| json!({"metadata": {"uid": pod.metadata.uid}, "status": changed}))
}

/// Only the entries that differ; explicit nulls where a reason or message went away, or it would stay.
fn keep_changed(conditions: &mut Vec<Value>, known: Option<&Value>) {
    let known = known.and_then(Value::as_array).map(Vec::as_slice).unwrap_or_default();
    conditions.retain_mut(|condition| {
        let old = known.iter().find(|old| old["type"] == condition["type"]);
        if old == Some(condition) {
            return false;
        }
        if let (Some(fields), Some(old)) = (condition.as_object_mut(), old.and_then(Value::as_object)) {
            for key in old.keys() {
                fields.get_or_insert_with(key.clone(), Value::default);
            }
        }
        true
    });
}

/// The order that the conditions should have, where merging alone would give them another one: new ones go to the end.
fn order(known: Option<&Value>, wanted: &Value) -> Option<Value> {
    let types = |list: Option<&Value>| -> Vec<Value> {
        list.and_then(Value::as_array).into_iter().flatten().map(|condition| condition["type"].clone()).collect()
    };
    let (mut merged, wanted) = (types(known), types(Some(wanted)));
    let new: Vec<Value> = wanted.iter().filter(|type_| !merged.contains(type_)).cloned().collect();
    merged.extend(new);
    (merged != wanted).then(|| wanted.into_iter().map(|type_| json!({"type": type_})).collect())
}

fn object(status: &PodStatus) -> Map {
    match piecework_codec::to_value(status) {
        Ok(Value::Object(fields)) => fields,
        _ => Map::new(),
    }
}
