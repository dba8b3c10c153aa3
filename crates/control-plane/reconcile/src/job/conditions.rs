//! Reads and sets Job conditions (spec/jobs.md 3.2). Conditions are never removed.

use jiff::Timestamp;
use k8s_openapi::{
    api::batch::v1::{Job, JobCondition, JobStatus},
    apimachinery::pkg::apis::meta::v1::Time,
};
use piecework_api::time::truncate_to_seconds;

/// The terminal condition of a successful Job.
pub const COMPLETE: &str = "Complete";
/// The terminal condition of a failed Job.
pub const FAILED: &str = "Failed";
/// The Job will complete once its Pods have terminated.
pub const SUCCESS_CRITERIA_MET: &str = "SuccessCriteriaMet";
/// The Job will fail once its Pods have terminated.
pub const FAILURE_TARGET: &str = "FailureTarget";
/// The condition that reflects `spec.suspend`.
pub const SUSPENDED: &str = "Suspended";

/// Returns the condition of this type if its status is `True`.
pub fn find_true<'a>(status: &'a JobStatus, type_: &str) -> Option<&'a JobCondition> {
    status
        .conditions
        .iter()
        .flatten()
        .find(|condition| condition.type_ == type_ && condition.status == "True")
}

/// Returns whether the Job is `Complete` or `Failed`.
pub fn is_finished(job: &Job) -> bool {
    job.status.as_ref().is_some_and(|status| {
        find_true(status, COMPLETE).or_else(|| find_true(status, FAILED)).is_some()
    })
}

/// Turns a `True` condition to `False`, and keeps its reason and message.
pub(super) fn clear(status: &mut JobStatus, type_: &str, now: Timestamp) {
    if let Some(old) = find_true(status, type_).cloned() {
        let [reason, message] = [old.reason, old.message].map(Option::unwrap_or_default);
        set(status, type_, "False", &reason, &message, now);
    }
}

/// Adds or replaces a condition. Returns `false` if its status, reason and message already match.
pub fn set(
    status: &mut JobStatus,
    type_: &str,
    value: &str,
    reason: &str,
    message: &str,
    now: Timestamp,
) -> bool {
    let conditions = status.conditions.get_or_insert_default();
    let time = Some(Time(truncate_to_seconds(now)));
    // The API server omits empty strings.
    let non_empty = |text: &str| (!text.is_empty()).then(|| text.to_owned());
    let new = JobCondition {
        type_: type_.to_owned(),
        status: value.to_owned(),
        reason: non_empty(reason),
        message: non_empty(message),
        last_probe_time: time.clone(),
        last_transition_time: time,
    };
    match conditions.iter_mut().find(|condition| condition.type_ == type_) {
        Some(old)
            if old.status == new.status
                && old.reason == new.reason
                && old.message == new.message =>
        {
            false
        }
        Some(old) => {
            *old = new;
            true
        }
        None => {
            conditions.push(new);
            true
        }
    }
}
