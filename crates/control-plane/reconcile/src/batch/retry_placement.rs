//! Tells the Pods of a command's retries where their items have failed before.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
use piecework_batch_api::{
    attempts::{FailedPlacement, is_command},
    items::batch::{Assignment, Progress},
};

use crate::job::{
    pod_summary::{self, PodState, PodSummary},
    pods,
};

/// Annotates those `creations` that have an item which has failed in one of the `owned` Pods.
pub(crate) fn annotate(job: &Job, owned: &[PodSummary<'_>], creations: &mut [Pod]) {
    if creations.is_empty() || !is_command(&job.metadata) {
        return;
    }
    let mut positions = BTreeMap::new();
    for (position, pod) in creations.iter().enumerate() {
        match Assignment::read_indexes(pod) {
            Some(items) => positions.extend(items.iter().map(|item| (item, position))),
            None => positions.extend([(read_only_item(pod), position)]),
        }
    }
    let mut failures = vec![Vec::new(); creations.len()];
    for summary in owned {
        let items = list_failed_items(summary);
        for position in BTreeSet::from_iter(items.iter().filter_map(|item| positions.get(item))) {
            failures[*position].push(*summary);
        }
    }
    for (pod, failed) in creations.iter_mut().zip(failures) {
        let failed = pod_summary::collect_sorted(failed.into_iter());
        FailedPlacement::annotate(pod, failed.iter().rev().map(|summary| summary.pod));
    }
}

/// Includes an item that met a node fault, but not one that a deletion has stopped.
fn list_failed_items(summary: &PodSummary<'_>) -> Vec<u32> {
    let pod = summary.pod;
    let has_failed = summary.state == PodState::Failed && !pods::is_deleting(pod);
    let Some(assigned) = Assignment::read_indexes(pod) else {
        return Vec::from_iter(has_failed.then(|| read_only_item(pod)));
    };
    let progress = Progress::from_pod(pod).unwrap_or_default();
    let last = progress.find_interrupted(&assigned).filter(|_| has_failed);
    progress.failed.iter().take(assigned.len() as usize).chain(last).collect()
}

fn read_only_item(pod: &Pod) -> u32 {
    pods::parse_pod_index(pod, i32::MAX).unwrap_or(0).unsigned_abs()
}
