//! Gives a command's Pod the successes that the history has but its status lacks (ADR 0065).

use jiff::Timestamp;
use k8s_openapi::{
    api::core::v1::{Pod, PodCondition},
    apimachinery::pkg::apis::meta::v1::Time,
};
use piecework_api::pod::{condition, node, phase};
use piecework_batch_api::{
    attempts::{
        FAIL_ON_FAULT_ANNOTATION, INTERRUPTED_CONDITION, find_main_container, needs_record,
    },
    history::Attempt,
    items::batch::{PROGRESS_CONDITION, Progress, is_batch},
};

use crate::ownership::{TRACKING_FINALIZER, has_finalizer};

/// Returns whether the Pod has yet to be counted, and may have been lost between a record and the
/// status that shows it.
pub fn may_lag_records(pod: &Pod) -> bool {
    if phase(pod) != "Failed" || node(pod).is_none() || !needs_record(pod) {
        return false;
    }
    let decision = condition(pod, INTERRUPTED_CONDITION);
    let is_own_failure = decision.is_some_and(|decision| decision.status == "False")
        && !pod.metadata.annotations.iter().any(|all| all.contains_key(FAIL_ON_FAULT_ANNOTATION));
    !is_own_failure && has_finalizer(&pod.metadata, TRACKING_FINALIZER)
}

/// Returns the Pod as its node would have described it after reporting `attempts`, or `None` if
/// none of them is a success of that Pod.
pub fn apply_successes(pod: &Pod, attempts: &[Attempt]) -> Option<Pod> {
    let main = &find_main_container(pod)?.name;
    let successes = Vec::from_iter(attempts.iter().filter(|attempt| {
        pod.metadata.uid.as_ref() == Some(&attempt.pod_uid)
            && attempt.container == *main
            && attempt.has_succeeded()
    }));
    if successes.is_empty() {
        return None;
    }
    let mut updated = pod.clone();
    let status = updated.status.get_or_insert_default();
    let conditions = status.conditions.get_or_insert_default();
    if is_batch(pod) {
        let mut progress = Progress::from_pod(pod).unwrap_or_default();
        let recorded = successes.iter().filter_map(|attempt| attempt.index);
        progress.succeeded = progress.succeeded.iter().chain(recorded).collect();
        progress.running = progress.running.difference(&progress.succeeded);
        conditions.retain(|condition| condition.type_ != PROGRESS_CONDITION);
        conditions.push(PodCondition {
            type_: PROGRESS_CONDITION.into(),
            status: "True".into(),
            message: Some(progress.to_string()),
            ..PodCondition::default()
        });
    } else {
        conditions.retain(|condition| condition.type_ != INTERRUPTED_CONDITION);
        status.phase = Some("Succeeded".into());
    }
    Some(updated)
}

/// Returns the Pod as a terminating one, which keeps its items and is not counted yet.
pub fn hold(pod: &Pod, now: Timestamp) -> Pod {
    let mut held = pod.clone();
    held.metadata.deletion_timestamp = Some(Time(now));
    held.status.get_or_insert_default().phase = Some("Running".into());
    held
}
