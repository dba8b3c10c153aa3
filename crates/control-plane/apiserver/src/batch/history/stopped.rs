//! Classifies attempts that were stopped because their Pod was deleted (spec/history.md 2).
//!
//! A node sees only that the Pod was deleted. The Job shows why, for example because it was
//! suspended or cancelled. For a manifest, the Job also decides whether the attempt has failed.

use jiff::Timestamp;
use piecework_api::{gang::RELEASE_REASON, meta};
use piecework_batch_api::{
    extensions::{COMMAND_ANNOTATION, reason::CANCELLED},
    history::{Attempt, STOPPED_REASON, SUSPENDED_REASON},
    items::batch::BATCH_INDEXES_ANNOTATION,
};
use piecework_json::Value;

use super::{find_condition, iter_array, parse_time};

const TRACKING_FINALIZER: &str = "batch.kubernetes.io/job-tracking";

/// Returns whether the deletion of a Pod had been requested by `time`, to the second. Its
/// `deletionTimestamp` is the end of the grace period, not the time of the request.
pub(super) fn was_deleting_at(pod: &Value, time: Timestamp) -> bool {
    let grace = pod["metadata"]["deletionGracePeriodSeconds"].as_i64().unwrap_or_default();
    parse_time(&pod["metadata"]["deletionTimestamp"])
        .is_some_and(|end| time.as_second() >= end.as_second().saturating_sub(grace))
}

/// Returns whether the Pod has the finalizer that the Job controller removes once it has counted
/// the Pod, or has decided not to count it.
pub(super) fn is_tracked(pod: &Value) -> bool {
    iter_array(&pod["metadata"]["finalizers"]).any(|name| *name == TRACKING_FINALIZER)
}

/// Returns whether the Pod runs a command or a batch. If such a Pod is deleted, its items run again
/// and do not count as failed.
fn is_requeued(pod: &Value) -> bool {
    let annotations = &pod["metadata"]["annotations"];
    annotations[COMMAND_ANNOTATION] == "true" || !annotations[BATCH_INDEXES_ANNOTATION].is_null()
}

/// Returns whether the Job is suspended, or was resumed while `pod` was terminating.
fn was_suspended(job: &Value, pod: &Value) -> bool {
    let resumed = find_condition(job, "Suspended", "False");
    let resumed_at = resumed.and_then(|condition| parse_time(&condition["lastTransitionTime"]));
    // Times have whole seconds, so a deletion just after the resumption looks like one before it.
    // But a suspension removes the finalizer from a manifest's Pods, so a Pod that still has it was
    // deleted for another reason.
    let is_counted = is_tracked(pod) && !is_requeued(pod);
    job["spec"]["suspend"] == true
        || find_condition(job, "Suspended", "True").is_some()
        || (!is_counted && resumed_at.is_some_and(|time| was_deleting_at(pod, time)))
}

/// Returns whether the Job counts the early end of `pod` as a failure. It does not if it runs the
/// work again without using a retry, or if it no longer needs the Pod.
pub(super) fn counts_as_failure(job: &Value, pod: &Value) -> bool {
    let is_true = |type_| find_condition(job, type_, "True").is_some();
    let disrupts_all = job["spec"]["scheduling"]["disruptionMode"]["all"].is_object();
    let is_excused = (is_requeued(pod) || disrupts_all) && meta::is_deleting(pod);
    let is_released = find_condition(pod, "DisruptionTarget", "True")
        .is_some_and(|target| target["reason"].as_str() == Some(RELEASE_REASON));
    !is_excused
        && !is_released
        && !was_suspended(job, pod)
        && !meta::is_deleting(job)
        && !is_true("SuccessCriteriaMet")
        && !is_true("Complete")
}

/// Decides whether a stopped attempt is a failure, and sets the most specific reason.
pub(super) fn classify(attempt: &mut Attempt, pod: &Value, job: Option<&Value>) {
    attempt.failed = !is_requeued(pod) && job.is_some_and(|job| counts_as_failure(job, pod));
    attempt.interrupted = !attempt.failed;
    let job = job.unwrap_or(&Value::Null);
    let read_reason = |object, type_| find_condition(object, type_, "True")?["reason"].as_str();
    let reason = read_reason(pod, "DisruptionTarget")
        .or(read_reason(job, "FailureTarget").filter(|reason| *reason == CANCELLED))
        .or(was_suspended(job, pod).then_some(SUSPENDED_REASON));
    attempt.reason = reason.unwrap_or(STOPPED_REASON).to_owned();
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_release_of_a_gang_is_not_a_failure() {
        let job: Value = json!({"metadata": {}, "spec": {}}).into();
        for (reason, is_failure) in [(RELEASE_REASON, false), ("PreemptionByScheduler", true)] {
            let target = json!({"type": "DisruptionTarget", "status": "True", "reason": reason});
            let pod: Value = json!({"status": {"conditions": [target]}}).into();
            assert_eq!(counts_as_failure(&job, &pod), is_failure, "{reason}");
        }
    }
}
