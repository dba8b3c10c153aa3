//! Sets the server-owned fields of ResourceQuotas and PodDisruptionBudgets.

use jiff::Timestamp;
use piecework_json::{Value, json};

use super::set_annotation;
use crate::admission::quota::RELEASED_PODS_ANNOTATION;

pub(crate) fn prepare_disruption_budget(object: &mut Value, _now: Timestamp) {
    object["status"] = json!({
        "currentHealthy": 0,
        "desiredHealthy": 0,
        "disruptionsAllowed": 0,
        "expectedPods": 0,
    });
}

/// Preserves the released Pods annotation. Without it, their usage would be subtracted from
/// `status.used` twice.
pub(crate) fn keep_released_pods(new: &mut Value, old: &Value) {
    set_annotation(
        new,
        RELEASED_PODS_ANNOTATION,
        old["metadata"]["annotations"].get(RELEASED_PODS_ANNOTATION).cloned(),
    );
}
