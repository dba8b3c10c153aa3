//! Test assertions for the status writes and Pod creations of Indexed Jobs.
//!
//! They avoid `CompletionIndexes` to stay independent of the code under test.

#![allow(clippy::unwrap_used)]

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::{
    batch::v1::{Job, JobStatus},
    core::v1::Pod,
};
use piecework_batch_api::{extensions::JobExtensions, items::COMPLETION_INDEX_ANNOTATION};

use super::{count, pods};
use crate::batch::steering;

/// Naively expands an index list.
pub fn parse_indexes(text: Option<&str>) -> BTreeSet<i32> {
    let mut indexes = BTreeSet::new();
    for item in text.unwrap_or_default().split(',').filter(|item| !item.is_empty()) {
        let bounds: Vec<i32> = item.split('-').map(|number| number.parse().unwrap()).collect();
        for index in bounds[0]..=*bounds.last().unwrap() {
            assert!(indexes.insert(index), "{text:?} names {index} twice");
        }
    }
    indexes
}

/// Parses the Pod's completion index annotation.
pub fn parse_pod_index(pod: &Pod) -> Option<i32> {
    pod.metadata.annotations.as_ref()?.get(COMPLETION_INDEX_ANNOTATION)?.parse().ok()
}

/// Asserts that `new` keeps all recorded indexes and adds only those that `pods` justify.
pub fn check_status_write(job: &Job, pods: &BTreeMap<String, Pod>, new: &JobStatus) {
    let spec = job.spec.as_ref().unwrap();
    let completions = spec.completions.unwrap();
    let old = job.status.clone().unwrap_or_default();
    let in_range = |indexes: BTreeSet<i32>| -> BTreeSet<i32> {
        indexes.into_iter().filter(|index| *index < completions).collect()
    };
    let before = in_range(parse_indexes(old.completed_indexes.as_deref()));
    let after = parse_indexes(new.completed_indexes.as_deref());
    let failed_before = in_range(parse_indexes(old.failed_indexes.as_deref()));
    let failed = parse_indexes(new.failed_indexes.as_deref());
    assert_eq!(
        new.succeeded.unwrap_or(0),
        after.len() as i32,
        "succeeded is the number of completed indexes"
    );
    assert!(
        after.is_superset(&before) && failed.is_superset(&failed_before),
        "an index was dropped from the status"
    );
    assert!(after.is_disjoint(&failed), "an index is completed and failed");
    assert!(after.union(&failed).all(|index| *index < completions), "an index is out of range");
    assert_eq!(new.failed_indexes.is_some(), spec.backoff_limit_per_index.is_some());
    let lists = new.uncounted_terminated_pods.clone().unwrap_or_default();
    assert!(lists.succeeded.is_none(), "successes are counted by index");
    let entries = after.difference(&before).count() + lists.failed.map_or(0, |list| list.len());
    assert!(entries <= count::UNCOUNTED_LIMIT);
    for index in after.difference(&before) {
        assert!(
            pods.values()
                .any(|pod| pods::has_succeeded(pod) && parse_pod_index(pod) == Some(*index)),
            "completed index {index} has no succeeded Pod"
        );
    }
    let cancelled = steering::find_cancelled(&JobExtensions::from_job(job));
    for index in failed.difference(&failed_before).filter(|index| !cancelled.contains(**index)) {
        let is_failed = |pod: &Pod| pods::phase(pod) == "Failed" || pods::is_deleting(pod);
        assert!(
            pods.values().any(|pod| is_failed(pod) && parse_pod_index(pod) == Some(*index)),
            "failed index {index} has no failed Pod"
        );
    }
}

/// Asserts that the new Pod's index is unfinished and has no active Pod.
pub fn check_creation(
    job: &Job,
    completions: Option<i32>,
    pods: &BTreeMap<String, Pod>,
    new: &Pod,
) {
    let status = job.status.clone().unwrap_or_default();
    let index = parse_pod_index(new).unwrap();
    let done = [status.completed_indexes, status.failed_indexes]
        .iter()
        .any(|text| parse_indexes(text.as_deref()).contains(&index));
    assert!(!done && index < completions.unwrap(), "index {index} needs no Pod");
    assert!(
        !pods.values().any(|pod| pods::is_active(pod) && parse_pod_index(pod) == Some(index)),
        "index {index} already has an active Pod"
    );
}
