//! Applies changes to a running command without disturbing its other items (spec/extensions.md).

use std::collections::BTreeMap;

use k8s_openapi::api::batch::v1::Job;
use piecework_api::{gang, index_set::CompletionIndexes, pod::node};
use piecework_batch_api::{
    attempts::is_command,
    extensions::{JobExtensions, PRIORITY_ANNOTATION, read_priority},
    items::{
        ItemIndexes,
        batch::{Assignment, ITEM_TIMEOUT_ANNOTATION},
        steering::{BATCH_DRAIN_ANNOTATION, CANCELLED_ITEMS_ANNOTATION, find_annotated_timeout},
    },
};

use crate::{
    job::{
        Stage,
        per_index::IndexFailures,
        pod_summary::{self, PodState, PodSummary},
        scaling::MAX_PODS_PER_SYNC,
        sync::JobSync,
    },
    ownership::ObjectRef,
};

/// Returns whether a lower parallelism spares the Pods that have a node. Their status cannot tell
/// whether they have started, because it lags behind.
pub(crate) fn spares_bound_pods(job: &Job) -> bool {
    is_command(&job.metadata) && job.spec.as_ref().and_then(gang::min_count).is_none()
}

/// Returns the completion indexes of the cancelled items.
pub(crate) fn find_cancelled(extensions: &JobExtensions) -> CompletionIndexes {
    let items = extensions.cancelled_items.iter().flat_map(ItemIndexes::iter);
    let positions = items.filter_map(|item| extensions.find_position(item));
    CompletionIndexes::default().union(positions.map(|position| position.0))
}

/// Returns the stage that brings the annotations of the active Pods up to date, if any are not.
/// With `holds_new_items`, batches of first attempts end after their running item.
pub(crate) fn plan_annotations(
    job: &Job,
    sync: &JobSync<'_>,
    holds_new_items: bool,
) -> Option<Stage> {
    let active = || sync.owned.iter().copied().filter(|summary| summary.state == PodState::Active);
    let timeout = find_annotated_timeout(&job.metadata);
    let has_batches = is_command(&job.metadata) && sync.extensions.batch.is_some();
    let priority = read_priority(&job.metadata);
    let is_outdated = |summary: PodSummary<'_>| read_priority(&summary.pod.metadata) != priority;
    if timeout.is_none() && !has_batches && !active().any(is_outdated) {
        return None;
    }
    // All batches drain, since any that went on would start items while too many are running.
    let bound = active().filter(|summary| node(summary.pod).is_some());
    let has_too_many =
        pod_summary::count_slots(bound) as i64 > i64::from(sync.spec.parallelism.unwrap_or(1));
    let list_changes = |summary: PodSummary<'_>| {
        let cancelled = sync.extensions.cancelled_items.as_ref().and_then(|cancelled| {
            let assigned = Assignment::read_indexes(summary.pod)?;
            let own: ItemIndexes = assigned.iter().filter(|i| cancelled.contains(*i)).collect();
            (!own.is_empty()).then(|| own.to_string())
        });
        let is_held = holds_new_items && IndexFailures::from_pod(summary.pod).counted == 0;
        let should_drain = has_batches && (has_too_many || is_held);
        let wanted = [
            (ITEM_TIMEOUT_ANNOTATION, timeout.map(|timeout| timeout.as_secs().to_string())),
            (PRIORITY_ANNOTATION, is_outdated(summary).then(|| priority.to_string())),
            (CANCELLED_ITEMS_ANNOTATION, cancelled),
            (BATCH_DRAIN_ANNOTATION, should_drain.then(|| "true".to_owned())),
        ];
        let current = summary.pod.metadata.annotations.as_ref();
        let changes: BTreeMap<_, _> = wanted
            .into_iter()
            .filter_map(|(name, value)| Some((name, value?)))
            .filter(|(name, value)| current.and_then(|all| all.get(*name)) != Some(value))
            .collect();
        (!changes.is_empty()).then(|| (ObjectRef::from_meta(&summary.pod.metadata), changes))
    };
    // If more are left, the changed Pods trigger the next sync.
    let changes = pod_summary::collect_sorted(active()).into_iter().filter_map(list_changes);
    let changes = Vec::from_iter(changes.take(MAX_PODS_PER_SYNC));
    (!changes.is_empty()).then_some(Stage::AnnotatePods(changes))
}
