//! Tells the Pods of a command's retries where their items have failed before.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::{
    batch::v1::{Job, JobSpec},
    core::v1::Pod,
};
use piecework_batch_api::{
    attempts::{FailedPlacement, LAST_RETRY_ANNOTATION, is_command},
    items::batch::{Assignment, Progress},
};

use crate::job::{
    per_index::IndexFailures,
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
        let failures = IndexFailures::from_pod(pod).counted;
        if job.spec.as_ref().is_some_and(|spec| is_last_on_devices(spec, failures)) {
            let annotations = pod.metadata.annotations.get_or_insert_default();
            annotations.insert(LAST_RETRY_ANNOTATION.into(), "true".into());
        }
    }
}

/// Returns whether an item with this many `failures` has its last retry, and needs devices. The
/// members of a gang do not count, because they cannot wait for each other to end.
pub(crate) fn is_last_on_devices(spec: &JobSpec, failures: i32) -> bool {
    let containers = spec.template.spec.iter().flat_map(|pod| &pod.containers);
    let mut limits = containers.filter_map(|found| found.resources.as_ref()?.limits.as_ref());
    failures > 0
        && spec.backoff_limit_per_index == Some(failures)
        && spec.scheduling.is_none()
        && limits.any(|limits| limits.keys().any(|resource| resource.contains('/')))
}

/// Includes an item that met a node fault, but not one that a deletion has stopped.
fn list_failed_items(summary: &PodSummary<'_>) -> Vec<u32> {
    let pod = summary.pod;
    let has_failed = summary.state == PodState::Failed && !pods::is_deleting(pod);
    let Some(assigned) = Assignment::read_indexes(pod) else {
        return Vec::from_iter(has_failed.then(|| read_only_item(pod)));
    };
    let progress = Progress::from_pod(pod).unwrap_or_default();
    let last = progress.find_interrupted(&assigned);
    progress
        .failed
        .iter()
        .take(assigned.len() as usize)
        .chain(last.iter().filter(|_| has_failed))
        .collect()
}

fn read_only_item(pod: &Pod) -> u32 {
    pods::parse_pod_index(pod, i32::MAX).unwrap_or(0).unsigned_abs()
}
