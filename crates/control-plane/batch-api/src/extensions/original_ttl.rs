//! Undoes the extension of TTLs by `piecework run` in a copy of a Job.

use serde_json::Value;

use super::{ORIGINAL_TTL_ANNOTATION, TTL_AFTER_FAILURE_ANNOTATION, TTL_AFTER_SUCCESS_ANNOTATION};

/// Removes [`ORIGINAL_TTL_ANNOTATION`] and applies the TTLs in it. No other field is changed.
pub fn restore_original_ttls(job: &mut Value) {
    let Some(Value::Object(annotations)) = job.pointer_mut("/metadata/annotations") else { return };
    let Some(Value::String(patch)) = annotations.remove(ORIGINAL_TTL_ANNOTATION) else { return };
    let patch: Value = serde_json::from_str(&patch).unwrap_or_default();
    for name in [TTL_AFTER_SUCCESS_ANNOTATION, TTL_AFTER_FAILURE_ANNOTATION] {
        if let Some(ttl) = patch["metadata"]["annotations"][name].as_str() {
            annotations.insert(name.into(), ttl.into());
        }
    }
    let seconds = patch["spec"]["ttlSecondsAfterFinished"].as_u64();
    if let Some(Ok(seconds)) = seconds.map(i32::try_from) {
        job["spec"]["ttlSecondsAfterFinished"] = seconds.into();
    }
}
