//! Pod garbage collection (spec/jobs.md 9.8).
//!
//! Selects Pods that no node agent will clean up, terminated Pods above a threshold, and stale
//! `DisruptionTarget` conditions.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Node, Pod};

use crate::{
    job::pods,
    node,
    ownership::{self, ObjectRef},
};

/// The collection interval (spec/jobs.md appendix B).
pub const INTERVAL: SignedDuration = SignedDuration::from_secs(20);
/// How long a node must be missing before its Pods are deleted.
pub const QUARANTINE: SignedDuration = SignedDuration::from_secs(40);
/// The number of terminated Pods to keep.
pub const TERMINATED_THRESHOLD: usize = 12_500;
/// How long a Pod may have the condition DisruptionTarget without being deleted (as in upstream's
/// disruption controller).
pub const DISRUPTION_TIMEOUT: SignedDuration = SignedDuration::from_secs(120);

/// A Pod to force-delete.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodRemoval {
    pub pod: ObjectRef,
    pub cause: RemovalCause,
    /// Set the phase to `Failed` first so that its Job can count it, since no agent will.
    pub fail_first: bool,
}

/// Why a Pod is collected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RemovalCause {
    /// It is among the terminated Pods above the threshold.
    Threshold,
    /// Its node does not exist. The applier confirms this with a live read and sets
    /// `DisruptionTarget` (`DeletionByPodGC`) along with the phase.
    NodeGone,
    /// Being deleted on a node that is not ready and that an administrator has marked as out of
    /// service.
    OutOfService,
    /// Being deleted and never scheduled.
    Unscheduled,
}

/// Message of the DisruptionTarget condition for `NodeGone`.
pub const NODE_GONE_MESSAGE: &str = "PodGC: node no longer exists";

/// Returns the names of nodes that are not ready and have the out-of-service taint.
pub fn find_out_of_service_nodes<'a>(
    nodes: impl IntoIterator<Item = &'a Node>,
) -> BTreeSet<String> {
    let is_out_of_service = |node: &&Node| {
        let taints = node.spec.as_ref().and_then(|spec| spec.taints.as_deref()).unwrap_or_default();
        node::readiness(node) != node::Readiness::Ready
            && taints.iter().any(|taint| taint.key == node::OUT_OF_SERVICE)
    };
    nodes
        .into_iter()
        .filter(is_out_of_service)
        .filter_map(|node| node.metadata.name.clone())
        .collect()
}

/// Returns the Pods to delete now.
///
/// Excess terminated Pods are taken from the largest Jobs first. `missing_since` comes from
/// [`track_missing_nodes`].
pub fn collect(
    all_pods: &[Arc<Pod>],
    nodes: &BTreeSet<String>,
    out_of_service: &BTreeSet<String>,
    missing_since: &BTreeMap<String, Timestamp>,
    threshold: usize,
    now: Timestamp,
) -> Vec<PodRemoval> {
    let mut removals = Vec::new();
    let mut uids = BTreeSet::new();
    let mut add = |pod: &Pod, cause| {
        let removal = PodRemoval {
            pod: ObjectRef::from_meta(&pod.metadata),
            cause,
            fail_first: cause != RemovalCause::Threshold && !pods::has_terminated(pod),
        };
        removals.extend(uids.insert(removal.pod.uid.clone()).then_some(removal));
    };
    let quarantine_expired = |node: &str| {
        missing_since.get(node).is_some_and(|since| now.duration_since(*since) >= QUARANTINE)
    };
    for pod in all_pods {
        match piecework_api::pod::node(pod) {
            None if pods::is_deleting(pod) && !pods::has_terminated(pod) => {
                add(pod, RemovalCause::Unscheduled)
            }
            Some(node) if !nodes.contains(node) && quarantine_expired(node) => {
                add(pod, RemovalCause::NodeGone)
            }
            Some(node) if out_of_service.contains(node) && pods::is_deleting(pod) => {
                add(pod, RemovalCause::OutOfService)
            }
            _ => {}
        }
    }
    for index in select_surplus(all_pods, threshold) {
        add(&all_pods[index], RemovalCause::Threshold);
    }
    removals
}

/// Returns the positions of the terminated Pods above `threshold`.
///
/// Each comes from the controller that has the most left, so that a large Job cannot displace the
/// Pods of a small one. A namespace's Pods without a controller count as one group. Within a group,
/// and between groups of equal size, succeeded Pods go first, then evicted ones, then other
/// failures, each oldest first.
fn select_surplus(all_pods: &[Arc<Pod>], threshold: usize) -> Vec<usize> {
    let terminated = all_pods
        .iter()
        .enumerate()
        .filter(|(_, pod)| pods::has_terminated(pod) && !pods::is_deleting(pod));
    let surplus = terminated.clone().count().saturating_sub(threshold);
    if surplus == 0 {
        return Vec::new();
    }
    let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (index, pod) in terminated {
        let owner = ownership::controller(&pod.metadata).map(|owner| &owner.uid);
        let has_failed = piecework_api::pod::phase(pod) == "Failed";
        let order = (has_failed, !is_evicted(pod), pods::creation_time(pod), index);
        groups.entry((&pod.metadata.namespace, owner)).or_default().push(order);
    }
    let mut ranked = Vec::new();
    for mut group in groups.into_values() {
        group.sort_unstable();
        ranked.extend(group.into_iter().rev().enumerate());
    }
    ranked.sort_unstable_by_key(|(remaining, order)| (Reverse(*remaining), *order));
    ranked.truncate(surplus);
    // Pods created together are cheapest to delete together.
    ranked.sort_unstable_by_key(|(_, order)| *order);
    ranked.into_iter().map(|(_, (.., index))| index).collect()
}

/// Maps each nonexistent node referenced by a Pod to when it was first noticed missing. Future
/// times, left by a clock step, are reset to `now`.
pub fn track_missing_nodes(
    all_pods: &[Arc<Pod>],
    nodes: &BTreeSet<String>,
    before: &BTreeMap<String, Timestamp>,
    now: Timestamp,
) -> BTreeMap<String, Timestamp> {
    let missing: BTreeSet<&str> = all_pods
        .iter()
        .filter_map(|pod| piecework_api::pod::node(pod))
        .filter(|node| !nodes.contains(*node))
        .collect();
    missing
        .into_iter()
        .map(|node| {
            (
                node.to_owned(),
                before.get(node).copied().filter(|since| *since <= now).unwrap_or(now),
            )
        })
        .collect()
}

fn is_evicted(pod: &Pod) -> bool {
    pod.status.as_ref().is_some_and(|status| status.reason.as_deref() == Some("Evicted"))
}

/// Returns whether the Pod was marked `DisruptionTarget` but not deleted in time.
///
/// The condition must then be reset, or a later failure would count as a disruption. Pods marked by
/// their node are exempt, because the node terminates them itself.
pub fn has_stale_disruption(pod: &Pod, now: Timestamp) -> bool {
    let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let Some(target) = conditions
        .find(|condition| condition.type_ == "DisruptionTarget" && condition.status == "True")
    else {
        return false;
    };
    pod.metadata.deletion_timestamp.is_none()
        && !piecework_api::pod::has_terminated(pod)
        && target.reason.as_deref() != Some("TerminationByKubelet")
        && target
            .last_transition_time
            .as_ref()
            .is_some_and(|since| now.duration_since(since.0) >= DISRUPTION_TIMEOUT)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use k8s_openapi::{
        api::core::v1::{PodCondition, PodSpec, PodStatus},
        apimachinery::pkg::apis::meta::v1::{OwnerReference, Time},
    };

    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    fn pod(
        uid: &str,
        node: &str,
        phase: &str,
        deleting: bool,
        created: i64,
        reason: &str,
    ) -> Arc<Pod> {
        let mut pod = Pod::default();
        pod.metadata.uid = Some(uid.into());
        pod.metadata.creation_timestamp = Some(Time(at(created)));
        pod.metadata.deletion_timestamp = deleting.then(|| Time(at(created)));
        pod.spec = Some(PodSpec { node_name: Some(node.into()), ..PodSpec::default() });
        pod.status = Some(PodStatus {
            phase: Some(phase.into()),
            reason: Some(reason.into()),
            ..PodStatus::default()
        });
        Arc::new(pod)
    }

    #[test]
    fn detects_stale_disruptions() {
        for (phase, deleting, reason, now, stale) in [
            ("Running", false, "PreemptionByScheduler", 120, true),
            ("Running", false, "PreemptionByScheduler", 119, false),
            ("Running", true, "PreemptionByScheduler", 120, false),
            ("Failed", false, "PreemptionByScheduler", 120, false),
            ("Running", false, "TerminationByKubelet", 120, false),
        ] {
            let mut pod = Arc::unwrap_or_clone(pod("p", "n", phase, deleting, 0, ""));
            let type_ = "DisruptionTarget".into();
            let status = "True".into();
            let reason = Some(reason.into());
            let target = PodCondition {
                type_,
                status,
                reason,
                last_transition_time: Some(Time(at(0))),
                ..PodCondition::default()
            };
            pod.status.as_mut().unwrap().conditions = Some(vec![target]);
            assert_eq!(has_stale_disruption(&pod, at(now)), stale, "{pod:?} {now}");
        }
    }

    #[test]
    fn selects_pods_to_delete() {
        let all_pods = [
            pod("fine", "n", "Running", false, 1, ""),
            pod("lost", "gone", "Running", false, 1, ""),
            pod("lost-ended", "gone", "Succeeded", false, 9, ""),
            pod("recent", "just-gone", "Running", false, 1, ""),
            pod("unbound", "", "Pending", true, 1, ""),
            pod("waiting", "", "Pending", false, 1, ""),
            pod("stopping", "n", "Running", true, 1, ""),
            pod("off", "off", "Running", true, 1, ""),
            pod("off-not-deleted", "off", "Running", false, 1, ""),
            pod("old", "n", "Succeeded", false, 3, ""),
            pod("older", "n", "Failed", false, 2, ""),
            pod("evicted", "n", "Failed", false, 8, "Evicted"),
        ];
        let nodes: BTreeSet<String> = ["n".to_owned(), "off".to_owned()].into();
        let off = ["off".to_owned()].into();
        let set_back = track_missing_nodes(
            &all_pods,
            &nodes,
            &track_missing_nodes(&all_pods, &nodes, &BTreeMap::new(), at(40)),
            at(20),
        );
        assert!(!set_back.is_empty() && set_back.values().all(|since| *since == at(20)));
        let mut since = track_missing_nodes(&all_pods, &nodes, &BTreeMap::new(), at(0));
        since.insert("just-gone".into(), at(1));
        let since = track_missing_nodes(&all_pods, &nodes, &since, at(40));
        let removed: Vec<(String, RemovalCause, bool)> =
            collect(&all_pods, &nodes, &off, &since, 1, at(40))
                .into_iter()
                .map(|r| (r.pod.uid, r.cause, r.fail_first))
                .collect();
        let expected = [
            ("lost", RemovalCause::NodeGone, true),
            ("lost-ended", RemovalCause::NodeGone, false),
            ("unbound", RemovalCause::Unscheduled, true),
            ("off", RemovalCause::OutOfService, true),
            ("old", RemovalCause::Threshold, false),
            ("evicted", RemovalCause::Threshold, false),
        ];
        assert_eq!(removed, expected.map(|(uid, cause, fail)| (uid.to_owned(), cause, fail)));
    }

    #[test]
    fn takes_from_the_largest_job_first() {
        let all_pods = [
            ("small", "Succeeded", 0),
            ("medium", "Succeeded", 1),
            ("medium", "Succeeded", 2),
            ("large", "Failed", 3),
            ("large", "Succeeded", 4),
            ("large", "Succeeded", 5),
            ("large", "Succeeded", 6),
        ]
        .map(|(job, phase, created)| {
            let mut pod = pod("p", "n", phase, false, created, "");
            let owner =
                OwnerReference { uid: job.into(), controller: Some(true), ..Default::default() };
            Arc::make_mut(&mut pod).metadata.owner_references = Some(vec![owner]);
            pod
        });
        assert!(select_surplus(&all_pods, 7).is_empty());
        assert_eq!(select_surplus(&all_pods, 5), [4, 5]);
        assert_eq!(select_surplus(&all_pods, 3), [1, 4, 5, 6]);
    }

    #[test]
    fn out_of_service_requires_taint_and_not_ready() {
        let node = |name: &str, ready: &str, key: &str| -> Node {
            let ready = serde_json::json!({"type": "Ready", "status": ready});
            let taints =
                serde_json::json!([{"key": key, "effect": "NoExecute", "value": "nodeshutdown"}]);
            piecework_codec::from_value(serde_json::json!({
                "metadata": {"name": name},
                "spec": {"taints": taints},
                "status": {"conditions": [ready]},
            }))
            .unwrap()
        };
        let nodes = [
            node("healthy", "True", node::OUT_OF_SERVICE),
            node("off", "Unknown", node::OUT_OF_SERVICE),
            node("lost", "Unknown", node::UNREACHABLE),
        ];
        assert_eq!(find_out_of_service_nodes(&nodes), ["off".to_owned()].into());
    }
}
