//! Sets server-owned fields between decoding and validation (spec/jobs.md 2.3, 2.4;
//! spec/api.md 6.1).
//!
//! This covers status, generation and generated selectors and labels. The functions are
//! deterministic and cannot fail. Some return messages for `Warning` headers.

pub mod api_service;
pub(crate) mod batch;
pub(crate) mod cluster;
pub mod conditions;
mod label_keys;
pub(crate) mod pod;
mod pod_status;
pub(crate) mod policy;
pub(crate) mod service;
pub(crate) mod storage;
pub mod warnings;
pub(crate) mod workloads;

use std::collections::BTreeSet;

use jiff::Timestamp;
use piecework_json::{Map, Text, Value, json};

pub use self::pod::apply_admission_defaults as apply_pod_admission_defaults;
pub use crate::time::to_rfc3339 as time;
use crate::{defaults, kind::Kind, meta};

/// Seconds a Pod stays bound to a node that is not ready or unreachable (spec/jobs.md 9.7).
pub const NODE_LOSS_TOLERATION_SECONDS: i64 = 300;
/// Legacy and current labels that hold the name of a Pod's Job (spec/jobs.md 2.4).
pub const JOB_NAME_LABELS: [&str; 2] = ["job-name", "batch.kubernetes.io/job-name"];
/// Legacy and current labels that hold the Job's UID. The generated selector uses the second.
pub const CONTROLLER_UID_LABELS: [&str; 2] =
    ["controller-uid", "batch.kubernetes.io/controller-uid"];
/// The finalizer of every Namespace's `spec.finalizers`.
pub const NAMESPACE_FINALIZER: &str = "kubernetes";

/// Sets a new object's creation time, generation, initial status and kind-specific fields, and
/// returns warnings.
///
/// Call this after `defaults::apply`, with the name, namespace and UID already set.
pub fn prepare_create(kind: &Kind, object: &mut Value, now: Timestamp) -> Vec<String> {
    let metadata = ensure_metadata(object);
    for field in ["deletionTimestamp", "deletionGracePeriodSeconds", "selfLink", "generation"] {
        metadata.remove(field);
    }
    metadata.insert("creationTimestamp", json!(time(now)));
    if kind.has_generation {
        metadata.insert("generation", json!(1));
    }
    match kind.custom() {
        Some(custom) => custom.prepare_create(object),
        None => (kind.strategy.prepare_create)(object, now),
    }
    (kind.strategy.warn_on_create)(object)
}

/// Prepares an update of the main resource and returns warnings. Keeps the system metadata and
/// status of `old`, and increments the generation if the spec changed.
pub fn prepare_update(kind: &Kind, new: &mut Value, old: &Value) -> Vec<String> {
    keep_system_metadata(kind, new, old);
    if kind.subresource("status").is_some() {
        keep_field(new, old, "status");
    }
    (kind.strategy.prepare_update)(new, old);
    let changed = match kind.custom() {
        Some(custom) => custom.has_spec_changed(new, old),
        None => kind.has_generation && (kind.strategy.has_spec_changed)(new, old),
    };
    if changed {
        let generation = old["metadata"]["generation"].as_i64().unwrap_or(0);
        ensure_metadata(new).insert("generation", json!(generation + 1));
    }
    (kind.strategy.warn_on_update)(new, changed)
}

/// Prepares a `/status` update, which may change only the status, labels, annotations, finalizers
/// and owner references. A Pod's owner references are kept so that node agents cannot change them.
pub fn prepare_status_update(kind: &Kind, new: &mut Value, old: &Value) {
    keep_system_metadata(kind, new, old);
    let is_preserved =
        |name: &&Text| !matches!(name.as_str(), "status" | "metadata" | "apiVersion" | "kind");
    let fields: BTreeSet<Text> = old
        .as_object()
        .into_iter()
        .chain(new.as_object())
        .flat_map(Map::keys)
        .filter(is_preserved)
        .cloned()
        .collect();
    for field in fields {
        keep_field(new, old, &field);
    }
    (kind.strategy.prepare_status_update)(new, old);
}

/// Maintains server-owned timestamps on any update, such as the time of a CronJob schedule edit.
pub fn record_change_time(kind: &Kind, new: &mut Value, old: &Value, now: Timestamp) {
    (kind.strategy.record_change_time)(new, old, now);
}

/// Maintains timestamps on a `/status` update, such as a PersistentVolume's phase transition time.
pub fn record_status_time(kind: &Kind, new: &mut Value, old: &Value, now: Timestamp) {
    (kind.strategy.record_status_time)(new, old, now);
}

/// Prepares an update of a CertificateSigningRequest's `/approval`, which changes only
/// `status.conditions`. Missing timestamps are filled in.
pub fn prepare_approval_update(kind: &Kind, new: &mut Value, old: &Value, now: Timestamp) {
    let conditions = new["status"].get("conditions").cloned();
    prepare_status_update(kind, new, old);
    keep_field(new, old, "status");
    if !new["status"].is_object() {
        new["status"] = json!({});
    }
    if let Some(status) = new["status"].as_object_mut() {
        set_or_remove(status, "conditions", conditions);
    }
    fill_condition_times(new, old, now);
}

/// Fills in missing condition timestamps from the matching old condition, or else `now`.
fn fill_condition_times(new: &mut Value, old: &Value, now: Timestamp) {
    let before = old["status"]["conditions"].as_array().cloned().unwrap_or_default();
    for condition in
        new.pointer_mut("/status/conditions").and_then(Value::as_array_mut).into_iter().flatten()
    {
        let previous = before.iter().find(|existing| {
            existing["type"] == condition["type"] && existing["status"] == condition["status"]
        });
        for field in ["lastUpdateTime", "lastTransitionTime"] {
            if condition[field].is_null() {
                condition[field] = previous
                    .map(|existing| existing[field].clone())
                    .filter(|time| !time.is_null())
                    .unwrap_or_else(|| json!(time(now)));
            }
        }
    }
}

/// Prepares an update of a Pod's `/ephemeralcontainers`, which changes only
/// `spec.ephemeralContainers`, and returns warnings.
pub fn prepare_ephemeral_update(kind: &Kind, new: &mut Value, old: &Value) -> Vec<String> {
    let requested = new["spec"].get("ephemeralContainers").cloned();
    *new = old.clone();
    if let Some(spec) = new["spec"].as_object_mut() {
        set_or_remove(spec, "ephemeralContainers", requested);
    }
    defaults::apply(kind, new);
    if new["spec"] != old["spec"] {
        let generation = old["metadata"]["generation"].as_i64().unwrap_or(0);
        ensure_metadata(new).insert("generation", json!(generation + 1));
    }
    warnings::security::collect(new, "")
}

/// Prepares an update of a Namespace's `/finalize`, which may change `spec.finalizers` but not the
/// status. An empty list is dropped.
pub fn prepare_finalize(kind: &Kind, new: &mut Value, old: &Value) {
    let finalizers = new["spec"]
        .get("finalizers")
        .filter(|list| list.as_array().is_some_and(|list| !list.is_empty()))
        .cloned();
    keep_system_metadata(kind, new, old);
    keep_field(new, old, "status");
    if !new["spec"].is_object() {
        new["spec"] = json!({});
    }
    if let Some(spec) = new["spec"].as_object_mut() {
        set_or_remove(spec, "finalizers", finalizers);
    }
}

/// Discards the status that a client sent with a new object.
pub(crate) fn clear_status(object: &mut Value, _now: Timestamp) {
    object["status"] = json!({});
}

/// Discards changes to `spec`.
pub(crate) fn keep_spec(new: &mut Value, old: &Value) {
    keep_field(new, old, "spec");
}

/// Restores condition fields that upstream always serializes, even as null, and that patches drop.
fn fill_conditions(object: &mut Value, fields: &Value) {
    for condition in
        object.pointer_mut("/status/conditions").and_then(Value::as_array_mut).into_iter().flatten()
    {
        fill_missing_fields(condition, fields);
    }
}

/// Adds the fields that an object does not have.
fn fill_missing_fields(object: &mut Value, fields: &Value) {
    if let (Some(object), Some(fields)) = (object.as_object_mut(), fields.as_object()) {
        for (name, value) in fields {
            object.get_or_insert_with(name.clone(), || value.clone());
        }
    }
}

fn ensure_metadata(object: &mut Value) -> &mut Map {
    if !object["metadata"].is_object() {
        object["metadata"] = json!({});
    }
    object["metadata"].as_object_mut().expect("initialized as an object above")
}

fn set_or_remove(map: &mut Map, field: &str, value: Option<Value>) {
    match value {
        Some(value) => map.insert(field, value),
        None => map.remove(field),
    };
}

fn keep_field(new: &mut Value, old: &Value, field: &str) {
    let value = old.get(field).cloned();
    if let Some(map) = new.as_object_mut() {
        set_or_remove(map, field, value);
    }
}

/// Restores server-owned metadata and fills in omitted immutable fields. Conflicting values are
/// left for validation to reject.
fn keep_system_metadata(kind: &Kind, new: &mut Value, old: &Value) {
    let metadata = ensure_metadata(new);
    let before = |field: &str| old["metadata"].get(field).cloned();
    for field in ["selfLink", "managedFields"] {
        metadata.remove(field);
    }
    for field in ["creationTimestamp", "resourceVersion"] {
        set_or_remove(metadata, field, before(field));
    }
    set_or_remove(metadata, "generation", before("generation").filter(|_| kind.has_generation));
    // A deletion cannot be cancelled or postponed.
    if meta::is_deleting(old) {
        metadata.remove("deletionTimestamp");
    }
    for field in ["name", "namespace", "uid", "deletionTimestamp", "deletionGracePeriodSeconds"] {
        let absent = metadata.get(field).is_none_or(|value| value.is_null() || value == "");
        if absent {
            set_or_remove(metadata, field, before(field));
        }
    }
}

/// Sets or removes an annotation without leaving an empty map behind.
fn set_annotation(object: &mut Value, name: &str, value: Option<Value>) {
    if value.is_some() || !object["metadata"]["annotations"][name].is_null() {
        set_or_remove(ensure_map(ensure_metadata(object), "annotations"), name, value);
        if object["metadata"]["annotations"]
            .as_object()
            .is_some_and(|remaining| remaining.is_empty())
        {
            ensure_metadata(object).remove("annotations");
        }
    }
}

fn ensure_map<'a>(map: &'a mut Map, field: &str) -> &'a mut Map {
    let entry = map.get_or_insert_with(field, Value::default);
    if !entry.is_object() {
        *entry = json!({});
    }
    entry.as_object_mut().expect("initialized as an object above")
}

#[cfg(test)]
mod tests;
