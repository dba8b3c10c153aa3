//! Sets the server-owned fields of ResourceQuotas and PodDisruptionBudgets.

use super::set_annotation;
use crate::admission::quota::WRITTEN_OFF;
use jiff::Timestamp;
use piecework_json::{Value, json};

pub(crate) fn prepare_disruption_budget(object: &mut Value, _now: Timestamp) {
    object["status"] = json!({"currentHealthy": 0, "desiredHealthy": 0, "disruptionsAllowed": 0, "expectedPods": 0});
}

/// Belongs to `status.used`: without it, what these Pods used would be given back twice.
pub(crate) fn keep_written_off(new: &mut Value, old: &Value) {
    set_annotation(new, WRITTEN_OFF, old["metadata"]["annotations"].get(WRITTEN_OFF).cloned());
}
