//! Predicts when a Pod frees its capacity.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
pub use piecework_batch_api::time_limit::time_limit;

/// Returns whether the Pod runs until it is deleted.
pub fn is_service(pod: &Pod) -> bool {
    let policy = pod.spec.as_ref().and_then(|spec| spec.restart_policy.as_deref());
    policy.is_none_or(|policy| policy == "Always")
        && pod.metadata.deletion_timestamp.is_none()
        && time_limit(pod).is_none()
}

/// Returns how long ago the node accepted the Pod, or zero if it has not.
pub(crate) fn measure_run_time(pod: &Pod, now: Timestamp) -> SignedDuration {
    let start = pod.status.as_ref().and_then(|status| status.start_time.as_ref());
    start.map_or(SignedDuration::ZERO, |start| now.duration_since(start.0))
}
