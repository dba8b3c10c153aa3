//! Predicts when a Pod frees its capacity.

use jiff::SignedDuration;
use k8s_openapi::api::core::v1::Pod;
use piecework_api::{
    attempts::is_command,
    files::{COLLECT_ANNOTATION, TRANSFER_ALLOWANCE_SECONDS, UPLOAD_ANNOTATION},
    index_set::CompletionIndexes,
    items::{
        batch::{
            BATCH_INDEXES_ANNOTATION, BATCH_SLICE_ANNOTATION, ITEM_TIMEOUT_ANNOTATION, is_batch,
        },
        steering::find_annotated_timeout,
    },
};

/// The API's default for `terminationGracePeriodSeconds`.
const DEFAULT_GRACE_SECONDS: i64 = 30;

/// Returns whether the Pod runs until it is deleted.
pub(crate) fn is_service(pod: &Pod) -> bool {
    let policy = pod.spec.as_ref().and_then(|spec| spec.restart_policy.as_deref());
    policy.is_none_or(|policy| policy == "Always")
        && pod.metadata.deletion_timestamp.is_none()
        && time_limit(pod).is_none()
}

/// Returns the Pod's timeout plus its grace period. In a batch, each item has both, and none
/// starts after the time slice. A Pod that moves files also has an allowance for that.
pub fn time_limit(pod: &Pod) -> Option<SignedDuration> {
    let spec = pod.spec.as_ref()?;
    let grace = spec.termination_grace_period_seconds.unwrap_or(DEFAULT_GRACE_SECONDS);
    let updated = find_annotated_timeout(&pod.metadata)
        .filter(|_| is_command(&pod.metadata) && !is_batch(pod))
        .map(|timeout| timeout.as_secs().cast_signed());
    let of_pod =
        updated.or(spec.active_deadline_seconds).map(|timeout| timeout.saturating_add(grace));
    let seconds = of_pod.or_else(|| {
        let annotations = pod.metadata.annotations.as_ref()?;
        let timeout: u32 = annotations.get(ITEM_TIMEOUT_ANNOTATION)?.parse().ok()?;
        let indexes = annotations.get(BATCH_INDEXES_ANNOTATION)?;
        let items = CompletionIndexes::parse_valid_items(indexes, i32::MAX.into()).len();
        let of_item = grace.saturating_add(timeout.into());
        let slice = annotations.get(BATCH_SLICE_ANNOTATION).and_then(|ms| ms.parse::<u32>().ok());
        let slice = slice.map_or(i64::MAX, |ms| i64::from(ms.div_ceil(1000)));
        (items > 0).then_some(of_item.saturating_mul(items).min(of_item.saturating_add(slice)))
    })?;
    let moves_files = pod.metadata.annotations.as_ref().is_some_and(|annotations| {
        annotations.contains_key(UPLOAD_ANNOTATION) || annotations.contains_key(COLLECT_ANNOTATION)
    });
    let allowance = if moves_files { TRANSFER_ALLOWANCE_SECONDS } else { 0 };
    Some(SignedDuration::from_secs(seconds.saturating_add(allowance)))
}
