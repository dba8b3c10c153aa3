//! Computes how long a Pod can hold its capacity once it has started.

use jiff::SignedDuration;
use k8s_openapi::api::core::v1::Pod;
use piecework_api::index_set::CompletionIndexes;

use crate::{
    files::{COLLECT_ANNOTATION, TRANSFER_ALLOWANCE_SECONDS, UPLOAD_ANNOTATION},
    items::{
        batch::{
            BATCH_INDEXES_ANNOTATION, BATCH_SLICE_ANNOTATION, ITEM_TIMEOUT_ANNOTATION, is_batch,
        },
        steering::find_annotated_timeout,
    },
};

/// The API's default for `terminationGracePeriodSeconds`.
const DEFAULT_GRACE_SECONDS: i64 = 30;

/// Returns the Pod's timeout plus `grace` seconds. In a batch, each item has both, and none starts
/// after the time slice.
pub fn sum_timeouts(pod: &Pod, grace: i64) -> Option<SignedDuration> {
    let spec = pod.spec.as_ref()?;
    let updated = find_annotated_timeout(&pod.metadata)
        .filter(|_| !is_batch(pod))
        .map(|timeout| timeout.as_secs().cast_signed());
    let of_pod =
        updated.or(spec.active_deadline_seconds).map(|timeout| timeout.saturating_add(grace));
    let of_batch = || {
        let annotations = pod.metadata.annotations.as_ref()?;
        let timeout: u32 = annotations.get(ITEM_TIMEOUT_ANNOTATION)?.parse().ok()?;
        let indexes = annotations.get(BATCH_INDEXES_ANNOTATION)?;
        let items = CompletionIndexes::parse_valid_items(indexes, i32::MAX.into()).len();
        let of_item = grace.saturating_add(timeout.into());
        let slice = annotations.get(BATCH_SLICE_ANNOTATION).and_then(|ms| ms.parse::<u64>().ok());
        let slice = slice.map_or(i64::MAX, |ms| ms.div_ceil(1000).cast_signed());
        (items > 0).then_some(of_item.saturating_mul(items).min(of_item.saturating_add(slice)))
    };
    of_pod.into_iter().chain(of_batch()).min().map(SignedDuration::from_secs)
}

/// Returns the Pod's timeouts and grace periods. A Pod that moves files also has an allowance for
/// that.
pub fn time_limit(pod: &Pod) -> Option<SignedDuration> {
    let grace = pod.spec.as_ref()?.termination_grace_period_seconds;
    let limit = sum_timeouts(pod, grace.unwrap_or(DEFAULT_GRACE_SECONDS))?;
    let moves_files = pod.metadata.annotations.as_ref().is_some_and(|annotations| {
        annotations.contains_key(UPLOAD_ANNOTATION) || annotations.contains_key(COLLECT_ANNOTATION)
    });
    let allowance = if moves_files { TRANSFER_ALLOWANCE_SECONDS } else { 0 };
    Some(limit.saturating_add(SignedDuration::from_secs(allowance)))
}
