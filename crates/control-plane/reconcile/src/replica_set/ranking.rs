//! Chooses the Pods to delete when scaling down (spec/workloads.md 2).

use std::{cmp::Reverse, collections::BTreeMap};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use piecework_api::pod::{is_ready, node, phase};

use crate::{ownership::ObjectRef, workload::is_available};

/// Pods with a lower value of this annotation are deleted first.
const DELETION_COST: &str = "controller.kubernetes.io/pod-deletion-cost";

/// Returns the `surplus` Pods whose loss matters least.
pub fn select_for_deletion(
    pods: &[&Pod],
    surplus: usize,
    min_ready_seconds: i32,
    now: Timestamp,
) -> Vec<ObjectRef> {
    if surplus == 0 {
        return Vec::new();
    }
    let rank = |pod: &Pod| {
        (
            node(pod).is_some(),
            phase(pod) == "Running",
            is_ready(pod),
            is_available(pod, min_ready_seconds, now),
            parse_deletion_cost(pod),
        )
    };
    // Sort from most to least valuable, so that each node's best Pod gets the first position there.
    let mut pods = pods.to_vec();
    pods.sort_by_cached_key(|pod| {
        let created = pod.metadata.creation_timestamp.as_ref().map(|time| time.0);
        (Reverse(rank(pod)), count_restarts(pod), created)
    });
    let mut pods_per_node: BTreeMap<Option<&str>, usize> = BTreeMap::new();
    let mut ranked = Vec::new();
    for pod in pods {
        let position = pods_per_node.entry(node(pod)).or_default();
        *position += 1;
        ranked.push(((Reverse(rank(pod)), *position), pod));
    }
    ranked.sort_by_key(|(key, _)| *key);
    ranked.iter().rev().take(surplus).map(|(_, pod)| ObjectRef::from_meta(&pod.metadata)).collect()
}

fn parse_deletion_cost(pod: &Pod) -> i32 {
    let annotations = pod.metadata.annotations.as_ref();
    annotations.and_then(|all| all.get(DELETION_COST)?.parse().ok()).unwrap_or(0)
}

fn count_restarts(pod: &Pod) -> i32 {
    let containers =
        pod.status.iter().flat_map(|status| status.container_statuses.iter().flatten());
    containers.map(|container| container.restart_count).max().unwrap_or(0)
}
