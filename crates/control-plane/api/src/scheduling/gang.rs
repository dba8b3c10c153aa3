//! Gang membership and size (spec/scheduling.md).

use k8s_openapi::api::{
    batch::v1::{Job, JobCondition, JobSpec},
    core::v1::Pod,
};

use crate::{index_set::CompletionIndexes, owner::GroupKind, pod::condition};

/// Marks a gang's Pods, so that a scheduler that has not seen the Job yet does not place them
/// individually. The value is the Job's [`min_count`] when the Pod was created.
pub const MIN_COUNT_ANNOTATION: &str = "piecework.dev/gang-min-count";

/// The `DisruptionTarget` reason of a Pod that was evicted because its gang cannot be completed.
pub const RELEASE_REASON: &str = "GangReleasedByScheduler";

/// The Job condition that is `True` while the members of a gang are stopped together. Its reason
/// and message keep naming the latest cause afterwards.
pub const STOPPING_CONDITION: &str = "piecework.dev/GangStopping";

/// The Job condition that is `True` while a gang has successes that are not counted yet, because
/// its other members can still fail.
pub const FINISHING_CONDITION: &str = "piecework.dev/GangFinishing";

/// Returns whether the Job has the disruption mode `all`.
pub fn disrupts_all(spec: &JobSpec) -> bool {
    let mode = spec.scheduling.as_ref().and_then(|scheduling| scheduling.disruption_mode.as_ref());
    mode.is_some_and(|mode| mode.all.is_some())
}

/// Returns the Job's [`STOPPING_CONDITION`], whatever its status.
pub fn find_last_stop(job: &Job) -> Option<&JobCondition> {
    find_condition(job, STOPPING_CONDITION)
}

/// Returns whether the Job's [`FINISHING_CONDITION`] is `True`.
pub fn is_finishing(job: &Job) -> bool {
    find_condition(job, FINISHING_CONDITION).is_some_and(|found| found.status == "True")
}

fn find_condition<'a>(job: &'a Job, type_: &str) -> Option<&'a JobCondition> {
    job.status.as_ref()?.conditions.as_ref()?.iter().find(|found| found.type_ == type_)
}

/// Returns the gang's `minCount`, which defaults to the parallelism, or `None` for other Jobs.
pub fn min_count(spec: &JobSpec) -> Option<i32> {
    let gang = spec.scheduling.as_ref()?.scheduling_policy.as_ref()?.gang.as_ref()?;
    Some(gang.min_count.or(spec.parallelism).unwrap_or(1))
}

/// Returns how many Pods must be on nodes together: [`min_count`], capped by the number of Pods
/// that the Job still wants. Returns `None` if the Job is not a gang.
pub fn compute_quorum(job: &Job) -> Option<usize> {
    let spec = job.spec.as_ref()?;
    let min_count = i64::from(min_count(spec)?.min(spec.parallelism.unwrap_or(1)));
    let status = job.status.as_ref();
    let uncounted = status
        .and_then(|status| status.uncounted_terminated_pods.as_ref()?.succeeded.as_ref())
        .map_or(0, Vec::len);
    let succeeded =
        i64::from(status.and_then(|status| status.succeeded).unwrap_or(0)) + uncounted as i64;
    let remaining = match spec.completions.map(i64::from) {
        // A member can succeed before the last one is bound.
        _ if is_finishing(job) => 0,
        Some(completions) => {
            let failed = status.and_then(|status| status.failed_indexes.as_deref());
            let failed =
                CompletionIndexes::parse_valid_items(failed.unwrap_or_default(), completions);
            completions - succeeded - failed.len()
        }
        // A work queue creates no Pods after its first success.
        None if succeeded > 0 => 0,
        None => min_count,
    };
    Some(usize::try_from(min_count.min(remaining)).unwrap_or(0))
}

/// Returns the value of the Pod's [`MIN_COUNT_ANNOTATION`].
pub fn annotated_min_count(pod: &Pod) -> Option<usize> {
    pod.metadata.annotations.as_ref()?.get(MIN_COUNT_ANNOTATION)?.parse().ok()
}

/// Returns the UID of the Job to whose gang the Pod belongs. An orphaned Pod belongs to none.
pub fn job_uid(pod: &Pod) -> Option<&str> {
    annotated_min_count(pod)?;
    let mut owners = pod.metadata.owner_references.iter().flatten();
    let job =
        owners.find(|owner| owner.controller == Some(true) && GroupKind::JOB.matches(owner))?;
    Some(&job.uid)
}

/// Returns whether the scheduler has evicted the Pod with [`RELEASE_REASON`].
pub fn is_released(pod: &Pod) -> bool {
    condition(pod, "DisruptionTarget").is_some_and(|target| {
        target.status == "True" && target.reason.as_deref() == Some(RELEASE_REASON)
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use piecework_json::{Value, json};

    use super::*;

    #[test]
    fn quorum_is_capped_by_remaining_work() {
        let uncounted = json!({"succeeded": 7, "uncountedTerminatedPods": {"succeeded": ["a"]}});
        for (gang, completions, status, expected) in [
            (json!({}), json!(9), json!({}), 4),
            (json!({"minCount": 3}), json!(9), json!({}), 3),
            (json!({}), json!(2), json!({}), 2),
            (json!({}), json!(9), uncounted, 1),
            (json!({}), json!(9), json!({"succeeded": 4, "failedIndexes": "0-1,5"}), 2),
            (json!({}), Value::Null, json!({"failed": 1}), 4),
            (json!({}), Value::Null, json!({"succeeded": 1}), 0),
        ] {
            let spec = json!({
                "parallelism": 4,
                "completions": completions,
                "scheduling": {"schedulingPolicy": {"gang": gang}},
                "template": {},
            });
            let job = json!({"spec": spec, "status": status});
            let quorum = compute_quorum(&piecework_json::from_value(&job).unwrap());
            assert_eq!(quorum, Some(expected), "{job}");
        }
    }
}
