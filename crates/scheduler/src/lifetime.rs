//! Predicts when a Pod frees its capacity.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use piecework_api::extensions::TIMEOUT_EXCLUDES_STARTUP_ANNOTATION;

/// The API's default for `terminationGracePeriodSeconds`.
const DEFAULT_GRACE_SECONDS: i64 = 30;

/// Returns whether the Pod runs until it is deleted.
pub(crate) fn is_service(pod: &Pod) -> bool {
    let policy = pod.spec.as_ref().and_then(|spec| spec.restart_policy.as_deref());
    policy.is_none_or(|policy| policy == "Always")
        && pod.metadata.deletion_timestamp.is_none()
        && time_limit(pod).is_none()
}

/// Returns the Pod's `activeDeadlineSeconds` plus its grace period.
pub(crate) fn time_limit(pod: &Pod) -> Option<SignedDuration> {
    let spec = pod.spec.as_ref()?;
    let grace = spec.termination_grace_period_seconds.unwrap_or(DEFAULT_GRACE_SECONDS);
    Some(SignedDuration::from_secs(spec.active_deadline_seconds?.saturating_add(grace)))
}

/// Returns the time by which the Pod has ended, assuming that it starts `now` if it has not yet.
pub(crate) fn predict_end(pod: &Pod, now: Timestamp) -> Option<Timestamp> {
    let deadline =
        time_limit(pod).and_then(|limit| find_start(pod).unwrap_or(now).checked_add(limit).ok());
    let deletion = pod.metadata.deletion_timestamp.as_ref().map(|time| time.0);
    deadline.into_iter().chain(deletion).min()
}

/// Returns the time from which the deadline counts.
fn find_start(pod: &Pod) -> Option<Timestamp> {
    let status = pod.status.as_ref()?;
    let annotations = pod.metadata.annotations.as_ref();
    let excludes_startup = annotations.and_then(|all| all.get(TIMEOUT_EXCLUDES_STARTUP_ANNOTATION));
    if excludes_startup.is_none_or(|value| value != "true") {
        return Some(status.start_time.as_ref()?.0);
    }
    let containers = status.init_container_statuses.iter().chain(&status.container_statuses);
    let states = containers.flatten().flat_map(|status| [&status.state, &status.last_state]);
    let starts = states.flatten().filter_map(|state| match &state.running {
        Some(running) => running.started_at.as_ref(),
        None => state.terminated.as_ref()?.started_at.as_ref(),
    });
    starts.map(|time| time.0).min()
}
