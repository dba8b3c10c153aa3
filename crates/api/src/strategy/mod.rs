//! What happens to an object between decoding and validation, per kind (spec/jobs.md 2.3, 2.4; spec/api.md 6.1): status emptied or kept,
//! generation, generated selectors and labels, fields that only the server sets.
//!
//! In: the new object, the stored one, the time. Out: the new object as it would be stored, and texts for `Warning` headers.
//! Never: a clock or randomness (uid, time and names come in as values), never an error (that is `validation`).

pub(crate) mod batch;
pub(crate) mod cluster;
mod label_keys;
pub(crate) mod pod;
mod pod_status;
pub(crate) mod policy;
pub(crate) mod service;
pub(crate) mod storage;
pub mod warnings;

pub use crate::time::to_rfc3339 as time;

use crate::{defaults, kind::Kind, meta};
use jiff::Timestamp;
use piecework_json::{Map, Text, Value, json};
use std::collections::BTreeSet;

/// Seconds a Pod stays bound to a node that is not ready or unreachable (spec/jobs.md 9.7).
pub const NODE_LOSS_TOLERATION_SECONDS: i64 = 300;
/// Labels that tie Pods to their Job, old spelling and new (spec/jobs.md 2.4).
pub const JOB_NAME_LABELS: [&str; 2] = ["job-name", "batch.kubernetes.io/job-name"];
/// The same for the Job's UID; the second one is the generated selector.
pub const CONTROLLER_UID_LABELS: [&str; 2] = ["controller-uid", "batch.kubernetes.io/controller-uid"];
/// The finalizer of every Namespace's `spec.finalizers`.
pub const NAMESPACE_FINALIZER: &str = "kubernetes";

/// Called after `defaults::apply`, metadata.name, namespace and uid already set. Sets creationTimestamp and generation, empties status,
/// generates Job selector and labels, Pod status.phase Pending + qosClass, Namespace phase and finalizer, Pod admission defaults
/// (serviceAccountName, tolerations, priority).
/// Out: warnings for `Warning` headers.
pub fn prepare_create(kind: &Kind, object: &mut Value, now: Timestamp) -> Vec<String> {
    let metadata = metadata_map(object);
    for field in ["deletionTimestamp", "deletionGracePeriodSeconds", "selfLink", "generation"] {
        metadata.remove(field);
    }
    metadata.insert("creationTimestamp", json!(time(now)));
    if kind.has_generation {
        metadata.insert("generation", json!(1));
    }
    (kind.strategy.prepare_create)(object, now);
    (kind.strategy.warn_on_create)(object)
}

/// Main-resource update: system metadata and status kept from `old`, generation raised when spec changed.
pub fn prepare_update(kind: &Kind, new: &mut Value, old: &Value) -> Vec<String> {
    keep_system_metadata(kind, new, old);
    if kind.subresource("status").is_some() {
        keep(new, old, "status");
    }
    (kind.strategy.prepare_update)(new, old);
    let changed = kind.has_generation && (kind.strategy.has_spec_changed)(new, old);
    if changed {
        let generation = old["metadata"]["generation"].as_i64().unwrap_or(0);
        metadata_map(new).insert("generation", json!(generation + 1));
    }
    (kind.strategy.warn_on_update)(new, changed)
}

/// `/status` update: everything but status, labels, annotations, finalizers and ownerReferences kept from `old`
/// (a Pod's ownerReferences are kept too: node agents have no business there).
pub fn prepare_status_update(kind: &Kind, new: &mut Value, old: &Value) {
    keep_system_metadata(kind, new, old);
    let kept = |name: &&Text| !matches!(name.as_str(), "status" | "metadata" | "apiVersion" | "kind");
    let fields: BTreeSet<Text> = old.as_object().into_iter().chain(new.as_object()).flat_map(Map::keys).filter(kept).cloned().collect();
    for field in fields {
        keep(new, old, &field);
    }
    (kind.strategy.prepare_status_update)(new, old);
}

/// Maintains server-owned timestamps on any update, such as the time of a CronJob schedule edit.
pub fn record_schedule_change(kind: &Kind, new: &mut Value, old: &Value, now: Timestamp) {
    (kind.strategy.record_change_time)(new, old, now);
}

/// Maintains timestamps on a `/status` update, such as a PersistentVolume's phase transition time.
pub fn date_phase(kind: &Kind, new: &mut Value, old: &Value, now: Timestamp) {
    (kind.strategy.record_status_time)(new, old, now);
}

/// `certificatesigningrequests/NAME/approval`: only `status.conditions` changes. One that does not say when it was made was made now.
pub fn prepare_approval_update(kind: &Kind, new: &mut Value, old: &Value, now: Timestamp) {
    let conditions = new["status"].get("conditions").cloned();
    prepare_status_update(kind, new, old);
    keep(new, old, "status");
    if !new["status"].is_object() {
        new["status"] = json!({});
    }
    if let Some(status) = new["status"].as_object_mut() {
        replace(status, "conditions", conditions);
    }
    date_conditions(new, old, now);
}

/// Times of conditions that their writer left out.
fn date_conditions(new: &mut Value, old: &Value, now: Timestamp) {
    let before = old["status"]["conditions"].as_array().cloned().unwrap_or_default();
    for condition in new.pointer_mut("/status/conditions").and_then(Value::as_array_mut).into_iter().flatten() {
        let same = before.iter().find(|known| known["type"] == condition["type"] && known["status"] == condition["status"]);
        for field in ["lastUpdateTime", "lastTransitionTime"] {
            if condition[field].is_null() {
                condition[field] =
                    same.map(|known| known[field].clone()).filter(|time| !time.is_null()).unwrap_or_else(|| json!(time(now)));
            }
        }
    }
}

/// `pods/NAME/ephemeralcontainers`: only `spec.ephemeralContainers` changes. Returns warnings.
pub fn prepare_ephemeral_update(kind: &Kind, new: &mut Value, old: &Value) -> Vec<String> {
    let wanted = new["spec"].get("ephemeralContainers").cloned();
    *new = old.clone();
    if let Some(spec) = new["spec"].as_object_mut() {
        replace(spec, "ephemeralContainers", wanted);
    }
    defaults::apply(kind, new);
    if new["spec"] != old["spec"] {
        let generation = old["metadata"]["generation"].as_i64().unwrap_or(0);
        metadata_map(new).insert("generation", json!(generation + 1));
    }
    warnings::security::collect(new, "")
}

/// `namespaces/NAME/finalize`: everything but the status changes, also `spec.finalizers`. An empty list is none.
pub fn prepare_finalize(kind: &Kind, new: &mut Value, old: &Value) {
    let finalizers = new["spec"].get("finalizers").filter(|list| list.as_array().is_some_and(|list| !list.is_empty())).cloned();
    keep_system_metadata(kind, new, old);
    keep(new, old, "status");
    if !new["spec"].is_object() {
        new["spec"] = json!({});
    }
    if let Some(spec) = new["spec"].as_object_mut() {
        replace(spec, "finalizers", finalizers);
    }
}

/// Discards the status that a client sent with a new object.
pub(crate) fn clear_status(object: &mut Value, _now: Timestamp) {
    object["status"] = json!({});
}

/// Discards changes to `spec`.
pub(crate) fn keep_spec(new: &mut Value, old: &Value) {
    keep(new, old, "spec");
}

/// Restores condition fields that upstream always serializes, even as null, and that patches drop.
fn fill_conditions(object: &mut Value, fields: &Value) {
    for condition in object.pointer_mut("/status/conditions").and_then(Value::as_array_mut).into_iter().flatten() {
        fill(condition, fields);
    }
}

/// Adds the fields that an object does not have.
fn fill(object: &mut Value, fields: &Value) {
    if let (Some(object), Some(fields)) = (object.as_object_mut(), fields.as_object()) {
        for (name, value) in fields {
            object.get_or_insert_with(name.clone(), || value.clone());
        }
    }
}

fn metadata_map(object: &mut Value) -> &mut Map {
    if !object["metadata"].is_object() {
        object["metadata"] = json!({});
    }
    object["metadata"].as_object_mut().expect("was made an object on the line before")
}

fn replace(map: &mut Map, field: &str, value: Option<Value>) {
    match value {
        Some(value) => map.insert(field, value),
        None => map.remove(field),
    };
}

fn keep(new: &mut Value, old: &Value, field: &str) {
    let value = old.get(field).cloned();
    if let Some(map) = new.as_object_mut() {
        replace(map, field, value);
    }
}

/// What is the server's stays, whatever a client sends. What the client may leave out is filled in; if it says something else, that is for
/// validation to refuse.
fn keep_system_metadata(kind: &Kind, new: &mut Value, old: &Value) {
    let metadata = metadata_map(new);
    let before = |field: &str| old["metadata"].get(field).cloned();
    for field in ["selfLink", "managedFields"] {
        metadata.remove(field);
    }
    for field in ["creationTimestamp", "resourceVersion"] {
        replace(metadata, field, before(field));
    }
    replace(metadata, "generation", before("generation").filter(|_| kind.has_generation));
    // A deletion is neither taken back nor put off.
    if meta::deleting(old) {
        metadata.remove("deletionTimestamp");
    }
    for field in ["name", "namespace", "uid", "deletionTimestamp", "deletionGracePeriodSeconds"] {
        let absent = metadata.get(field).is_none_or(|value| value.is_null() || value == "");
        if absent {
            replace(metadata, field, before(field));
        }
    }
}

/// Sets or removes an annotation without leaving an empty map behind.
fn set_annotation(object: &mut Value, name: &str, value: Option<Value>) {
    if value.is_some() || !object["metadata"]["annotations"][name].is_null() {
        replace(labels_map(metadata_map(object), "annotations"), name, value);
        if object["metadata"]["annotations"].as_object().is_some_and(|left| left.is_empty()) {
            metadata_map(object).remove("annotations");
        }
    }
}

fn labels_map<'a>(map: &'a mut Map, field: &str) -> &'a mut Map {
    let entry = map.get_or_insert_with(field, Value::default);
    if !entry.is_object() {
        *entry = json!({});
    }
    entry.as_object_mut().expect("was made an object on the line before")
}

#[cfg(test)]
mod tests;
