//! Accessors for stored JSON objects, independent of the production types. Missing fields read as
//! empty or zero.

use std::collections::BTreeSet;

use serde_json::Value;

/// The finalizer on Pods that their Job has not counted yet.
pub const TRACKING_FINALIZER: &str = "batch.kubernetes.io/job-tracking";

/// Returns the string, or `""` for any other value.
pub fn as_str(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Returns the integer, or 0 for any other value.
pub fn as_i64(value: &Value) -> i64 {
    value.as_i64().unwrap_or(0)
}

/// Collects an array of strings into a set.
pub fn to_string_set(value: &Value) -> BTreeSet<String> {
    value.as_array().into_iter().flatten().map(|item| as_str(item).to_owned()).collect()
}

/// Returns whether a condition's status is `True`.
pub fn is_true(condition: &Value) -> bool {
    as_str(&condition["status"]) == "True"
}

/// Returns the condition of the given type if its status is `True`.
pub fn find_true_condition<'a>(object: &'a Value, name: &str) -> Option<&'a Value> {
    object["status"]["conditions"]
        .as_array()?
        .iter()
        .find(|condition| as_str(&condition["type"]) == name && is_true(condition))
}

/// Returns whether the Job or Pod runs a command.
pub fn is_command(object: &Value) -> bool {
    object["metadata"]["annotations"]["piecework.dev/command"] == "true"
}

/// Returns whether the Pod has the tracking finalizer.
pub fn is_tracked(pod: &Value) -> bool {
    to_string_set(&pod["metadata"]["finalizers"]).contains(TRACKING_FINALIZER)
}

/// Returns whether the object has a deletion timestamp.
pub fn is_deleting(object: &Value) -> bool {
    object["metadata"]["deletionTimestamp"].is_string()
}

/// Returns the Pod's `status.phase`.
pub fn phase(pod: &Value) -> &str {
    as_str(&pod["status"]["phase"])
}

/// Returns whether the Pod has succeeded or failed.
pub fn is_terminal(pod: &Value) -> bool {
    matches!(phase(pod), "Succeeded" | "Failed")
}

/// Returns whether the Job is Complete or Failed.
pub fn is_finished(job: &Value) -> bool {
    find_true_condition(job, "Complete").or_else(|| find_true_condition(job, "Failed")).is_some()
}

/// Returns the UID of the Job that controls a Pod.
pub fn owner_job_uid(pod: &Value) -> Option<&str> {
    controller_uid(pod, "Job")
}

/// Returns the UID of the object's controller if it has the given kind.
pub fn controller_uid<'a>(object: &'a Value, kind: &str) -> Option<&'a str> {
    let references = object["metadata"]["ownerReferences"].as_array()?;
    let controller = references
        .iter()
        .find(|owner| owner["controller"] == true && as_str(&owner["kind"]) == kind)?;
    controller["uid"].as_str()
}

/// Returns a Pod's completion index.
pub fn completion_index(pod: &Value) -> Option<i64> {
    as_str(&pod["metadata"]["annotations"]["batch.kubernetes.io/job-completion-index"]).parse().ok()
}

/// Expands an index list such as `0-2,5`. Lists of items can also have steps, as in `0-6:2`.
///
/// # Panics
///
/// Panics on a malformed term, because skipping it would blame piecework for the missing indexes.
pub fn parse_indexes(list: &Value) -> BTreeSet<i64> {
    let parse_range = |term: &str| {
        let (range, step) = term.split_once(':').unwrap_or((term, "1"));
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        Some((first.parse::<i64>().ok()?..=last.parse().ok()?).step_by(step.parse().ok()?))
    };
    let terms = as_str(list).split(',').filter(|term| !term.is_empty());
    terms
        .flat_map(|term| parse_range(term).unwrap_or_else(|| panic!("malformed indexes: {list}")))
        .collect()
}

/// Returns whether the Job's completion mode is `Indexed`.
pub fn is_indexed(job: &Value) -> bool {
    job["spec"]["completionMode"] == "Indexed"
}
