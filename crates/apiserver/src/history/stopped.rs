//! Classifies attempts that the deletion of their Pod ended (spec/history.md 2). Nodes cannot,
//! because they do not read Jobs.

use jiff::Timestamp;
use piecework_api::{
    extensions::reason::CANCELLED,
    history::{Attempt, STOPPED_REASON, SUSPENDED_REASON},
    meta,
};
use piecework_json::Value;

use super::{find_condition, iter_array, parse_time};

const TRACKING_FINALIZER: &str = "batch.kubernetes.io/job-tracking";

/// Returns whether the deletion of a Pod had begun at `time`, to the second.
pub(super) fn was_deleting_at(pod: &Value, time: Timestamp) -> bool {
    let grace = pod["metadata"]["deletionGracePeriodSeconds"].as_i64().unwrap_or_default();
    parse_time(&pod["metadata"]["deletionTimestamp"])
        .is_some_and(|end| time.as_second() >= end.as_second().saturating_sub(grace))
}

/// Returns whether the Job is suspended, or was resumed while `pod` was terminating.
fn was_suspended(job: &Value, pod: &Value) -> bool {
    let resumed = find_condition(job, "Suspended", "False");
    let resumed_at = resumed.and_then(|condition| parse_time(&condition["lastTransitionTime"]));
    // Times are whole seconds, but a suspension also removes the finalizer before the Pod.
    let is_tracked =
        iter_array(&pod["metadata"]["finalizers"]).any(|name| *name == TRACKING_FINALIZER);
    job["spec"]["suspend"] == true
        || find_condition(job, "Suspended", "True").is_some()
        || (!is_tracked && resumed_at.is_some_and(|time| was_deleting_at(pod, time)))
}

/// Returns whether the loss of `pod` is a failure for its Job.
pub(super) fn is_needed(job: &Value, pod: &Value) -> bool {
    let is_true = |type_| find_condition(job, type_, "True").is_some();
    !was_suspended(job, pod)
        && !meta::is_deleting(job)
        && !is_true("SuccessCriteriaMet")
        && !is_true("Complete")
}

/// Decides whether a stopped attempt is a failure, and sets the most specific reason.
pub(super) fn classify(attempt: &mut Attempt, pod: &Value, job: Option<&Value>) {
    attempt.failed = job.is_some_and(|job| is_needed(job, pod));
    let job = job.unwrap_or(&Value::Null);
    let read_reason = |object, type_| find_condition(object, type_, "True")?["reason"].as_str();
    let reason = if attempt.failed {
        read_reason(pod, "DisruptionTarget")
            .or(read_reason(job, "FailureTarget").filter(|reason| *reason == CANCELLED))
    } else {
        was_suspended(job, pod).then_some(SUSPENDED_REASON)
    };
    attempt.reason = reason.unwrap_or(STOPPED_REASON).to_owned();
}
