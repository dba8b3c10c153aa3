//! Sets the server-owned fields of PersistentVolumes and PersistentVolumeClaims.

use jiff::Timestamp;
use piecework_json::{Value, json};

use super::time;

pub(crate) fn prepare_claim(object: &mut Value, _now: Timestamp) {
    object["status"] = json!({"phase": "Pending"});
}

pub(crate) fn prepare_volume(object: &mut Value, now: Timestamp) {
    object["status"] = json!({"phase": "Pending", "lastPhaseTransitionTime": time(now)});
}

/// Maintains a PersistentVolume's `lastPhaseTransitionTime`, unless the client sets it.
pub(crate) fn record_phase_transition(new: &mut Value, old: &Value, now: Timestamp) {
    const TIME: &str = "lastPhaseTransitionTime";
    if !new["status"].is_object() {
        return;
    }
    let before = &old["status"][TIME];
    let provided = &new["status"][TIME];
    let same_phase = new["status"]["phase"] == old["status"]["phase"];
    if same_phase && provided.is_null() && !before.is_null() {
        new["status"][TIME] = before.clone();
    } else if !same_phase && (provided.is_null() || provided == before) {
        new["status"][TIME] = json!(time(now));
    }
}
