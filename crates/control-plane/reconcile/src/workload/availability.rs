//! Decides when a Pod counts as an available replica (spec/workloads.md 1).

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use piecework_api::pod::condition;

/// Returns when the Pod will have been ready for `min_ready_seconds`, or `None` if it is not ready.
pub fn compute_available_time(pod: &Pod, min_ready_seconds: i32) -> Option<Timestamp> {
    let ready = condition(pod, "Ready").filter(|ready| ready.status == "True")?;
    if min_ready_seconds == 0 {
        // The node's clock may be ahead of ours.
        return Some(Timestamp::MIN);
    }
    let delay = SignedDuration::from_secs(min_ready_seconds.into());
    ready.last_transition_time.as_ref()?.0.checked_add(delay).ok()
}

/// Returns whether the Pod has been ready for at least `min_ready_seconds`.
pub fn is_available(pod: &Pod, min_ready_seconds: i32, now: Timestamp) -> bool {
    compute_available_time(pod, min_ready_seconds).is_some_and(|time| time <= now)
}

/// Returns the next time at which one of `pods` becomes available without any change to it.
pub fn find_next_available_time<'a>(
    pods: impl IntoIterator<Item = &'a Pod>,
    min_ready_seconds: i32,
    now: Timestamp,
) -> Option<Timestamp> {
    pods.into_iter()
        .filter_map(|pod| compute_available_time(pod, min_ready_seconds))
        .filter(|time| *time > now)
        .min()
}
