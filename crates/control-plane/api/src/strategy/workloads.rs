//! Sets the server-owned fields of long-running workloads.

use jiff::Timestamp;
use piecework_json::{Value, json};

use super::keep_field;

pub(crate) fn prepare_replica_set(object: &mut Value, _now: Timestamp) {
    object["status"] = json!({"replicas": 0});
}

pub(crate) fn prepare_stateful_set(object: &mut Value, _now: Timestamp) {
    object["status"] = json!({"replicas": 0, "availableReplicas": 0});
}

/// Discards changes to the labels.
pub(crate) fn keep_labels(new: &mut Value, old: &Value) {
    keep_field(&mut new["metadata"], &old["metadata"], "labels");
}
