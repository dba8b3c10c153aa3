//! Pods that nobody else will clean up (spec/jobs.md 9.8).
//!
//! In: all Pods, the nodes that exist and which of them are out of service, since when a node is missing, a threshold. Out: Pods to delete
//! at once, and how to fail them before; Pods that were to leave and did not. Never: a look-up.

use crate::{job::pods, node, ownership::ObjectRef};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Node, Pod};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// How often to look (spec/jobs.md appendix B).
pub const INTERVAL: SignedDuration = SignedDuration::from_secs(20);
/// How long a node must be missing before its Pods are taken for lost.
pub const QUARANTINE: SignedDuration = SignedDuration::from_secs(40);
/// How many ended Pods are kept.
pub const TERMINATED_THRESHOLD: usize = 12_500;
/// How long a Pod may have the condition DisruptionTarget without being deleted (as in upstream's disruption controller).
pub const DISRUPTION_TIMEOUT: SignedDuration = SignedDuration::from_secs(120);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Removal {
    pub pod: ObjectRef,
    pub cause: Cause,
    /// Set phase Failed first: nobody else will end this Pod (so that its Job can count it).
    pub fail_first: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    /// Too many ended Pods; this is one of the oldest.
    Threshold,
    /// Its node does not exist: the applier checks that live, and sets DisruptionTarget/DeletionByPodGC together with the phase.
    NodeGone,
    /// Being deleted on a node that is not ready and that an administrator has marked as out of service.
    OutOfService,
    /// Being deleted and never given to a node.
    Unscheduled,
}

/// Message of the DisruptionTarget condition for `NodeGone`.
pub const NODE_GONE_MESSAGE: &str = "PodGC: node no longer exists";

/// Names of the nodes that are not ready and marked as out of service: their machines are off.
pub fn out_of_service<'a>(nodes: impl IntoIterator<Item = &'a Node>) -> BTreeSet<String> {
    let marked = |node: &&Node| {
        let taints = node.spec.as_ref().and_then(|spec| spec.taints.as_deref()).unwrap_or_default();
        node::state(node) != node::State::Ready && taints.iter().any(|taint| taint.key == node::OUT_OF_SERVICE)
    };
    nodes.into_iter().filter(marked).filter_map(|node| node.metadata.name.clone()).collect()
}

/// Which Pods to remove now: of those that are too many the oldest first, and of one age in the order of `all`, because what was made
/// together is cheapest to delete together. `missing_since` holds, per node name that Pods refer to and that does not exist, when that was
/// first noticed.
pub fn collect(
    all: &[Arc<Pod>],
    nodes: &BTreeSet<String>,
    out_of_service: &BTreeSet<String>,
    missing_since: &BTreeMap<String, Timestamp>,
    threshold: usize,
    now: Timestamp,
) -> Vec<Removal> {
    let (mut removals, mut uids) = (Vec::new(), BTreeSet::new());
    let mut add = |pod: &Pod, cause| {
        let removal = Removal { pod: ObjectRef::of(&pod.metadata), cause, fail_first: cause != Cause::Threshold && !pods::has_ended(pod) };
        removals.extend(uids.insert(removal.pod.uid.clone()).then_some(removal));
    };
    let lost = |node: &str| missing_since.get(node).is_some_and(|since| now.duration_since(*since) >= QUARANTINE);
    for pod in all {
        match piecework_api::pod::node(pod) {
            None if pods::deleting(pod) && !pods::has_ended(pod) => add(pod, Cause::Unscheduled),
            Some(node) if !nodes.contains(node) && lost(node) => add(pod, Cause::NodeGone),
            Some(node) if out_of_service.contains(node) && pods::deleting(pod) => add(pod, Cause::OutOfService),
            _ => {}
        }
    }
    let ended = all.iter().enumerate().filter(|(_, pod)| pods::has_ended(pod) && !pods::deleting(pod));
    let mut ended: Vec<_> = ended.map(|(place, pod)| (!evicted(pod), pods::created(pod), place)).collect();
    let surplus = ended.len().saturating_sub(threshold);
    if surplus > 0 {
        ended.sort_unstable();
    }
    for (_, _, place) in &ended[..surplus] {
        add(&all[*place], Cause::Threshold);
    }
    removals
}

/// The next `missing_since`: nodes that Pods refer to and that do not exist, each with the time it was first noticed. One that lies ahead
/// is from before the clock was set back.
pub fn missing(
    all: &[Arc<Pod>],
    nodes: &BTreeSet<String>,
    before: &BTreeMap<String, Timestamp>,
    now: Timestamp,
) -> BTreeMap<String, Timestamp> {
    let wanted: BTreeSet<&str> = all.iter().filter_map(|pod| piecework_api::pod::node(pod)).filter(|node| !nodes.contains(*node)).collect();
    wanted.into_iter().map(|node| (node.to_owned(), before.get(node).copied().filter(|since| *since <= now).unwrap_or(now))).collect()
}

fn evicted(pod: &Pod) -> bool {
    pod.status.as_ref().is_some_and(|status| status.reason.as_deref() == Some("Evicted"))
}

/// Whether somebody has marked it to leave, and did not come to delete it. The mark is taken back: or a later failure of its own would
/// count as a disruption. A node ends those that it marks itself.
pub fn is_spared(pod: &Pod, now: Timestamp) -> bool {
    let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let Some(mark) = conditions.find(|condition| condition.type_ == "DisruptionTarget" && condition.status == "True") else { return false };
    pod.metadata.deletion_timestamp.is_none()
        && !piecework_api::pod::has_ended(pod)
        && mark.reason.as_deref() != Some("TerminationByKubelet")
        && mark.last_transition_time.as_ref().is_some_and(|since| now.duration_since(since.0) >= DISRUPTION_TIMEOUT)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use k8s_openapi::{
        api::core::v1::{PodCondition, PodSpec, PodStatus},
        apimachinery::pkg::apis::meta::v1::Time,
    };

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    fn pod(uid: &str, node: &str, phase: &str, deleting: bool, created: i64, reason: &str) -> Arc<Pod> {
        let mut pod = Pod::default();
        pod.metadata.uid = Some(uid.into());
        pod.metadata.creation_timestamp = Some(Time(at(created)));
        pod.metadata.deletion_timestamp = deleting.then(|| Time(at(created)));
        pod.spec = Some(PodSpec { node_name: Some(node.into()), ..PodSpec::default() });
        pod.status = Some(PodStatus { phase: Some(phase.into()), reason: Some(reason.into()), ..PodStatus::default() });
        Arc::new(pod)
    }

    #[test]
    fn who_is_spared() {
        for (phase, deleting, reason, now, spared) in [
            ("Running", false, "PreemptionByScheduler", 120, true),
            ("Running", false, "PreemptionByScheduler", 119, false),
            ("Running", true, "PreemptionByScheduler", 120, false),
            ("Failed", false, "PreemptionByScheduler", 120, false),
            ("Running", false, "TerminationByKubelet", 120, false),
        ] {
            let mut pod = Arc::unwrap_or_clone(pod("p", "n", phase, deleting, 0, ""));
            let (type_, status, reason) = ("DisruptionTarget".into(), "True".into(), Some(reason.into()));
            let mark = PodCondition { type_, status, reason, last_transition_time: Some(Time(at(0))), ..PodCondition::default() };
            pod.status.as_mut().unwrap().conditions = Some(vec![mark]);
            assert_eq!(is_spared(&pod, at(now)), spared, "{pod:?} {now}");
        }
    }

    #[test]
    fn who_is_removed() {
        let all = [
            pod("fine", "n", "Running", false, 1, ""),
            pod("lost", "gone", "Running", false, 1, ""),
            pod("lost-ended", "gone", "Succeeded", false, 9, ""),
            pod("recent", "just-gone", "Running", false, 1, ""),
            pod("unbound", "", "Pending", true, 1, ""),
            pod("waiting", "", "Pending", false, 1, ""),
            pod("stopping", "n", "Running", true, 1, ""),
            pod("off", "off", "Running", true, 1, ""),
            pod("off-not-told", "off", "Running", false, 1, ""),
            pod("old", "n", "Succeeded", false, 3, ""),
            pod("older", "n", "Failed", false, 2, ""),
            pod("evicted", "n", "Failed", false, 8, "Evicted"),
        ];
        let nodes: BTreeSet<String> = ["n".to_owned(), "off".to_owned()].into();
        let off = ["off".to_owned()].into();
        let set_back = missing(&all, &nodes, &missing(&all, &nodes, &BTreeMap::new(), at(40)), at(20));
        assert!(!set_back.is_empty() && set_back.values().all(|since| *since == at(20)));
        let mut since = missing(&all, &nodes, &BTreeMap::new(), at(0));
        since.insert("just-gone".into(), at(1));
        let since = missing(&all, &nodes, &since, at(40));
        let removed: Vec<(String, Cause, bool)> =
            collect(&all, &nodes, &off, &since, 2, at(40)).into_iter().map(|r| (r.pod.uid, r.cause, r.fail_first)).collect();
        let expected = [
            ("lost", Cause::NodeGone, true),
            ("lost-ended", Cause::NodeGone, false),
            ("unbound", Cause::Unscheduled, true),
            ("off", Cause::OutOfService, true),
            ("evicted", Cause::Threshold, false),
            ("older", Cause::Threshold, false),
        ];
        assert_eq!(removed, expected.map(|(uid, cause, fail)| (uid.to_owned(), cause, fail)));
    }

    #[test]
    fn out_of_service_takes_a_taint_and_a_node_that_is_not_ready() {
        let node = |name: &str, ready: &str, key: &str| -> Node {
            let ready = serde_json::json!({"type": "Ready", "status": ready});
            let taints = serde_json::json!([{"key": key, "effect": "NoExecute", "value": "nodeshutdown"}]);
            piecework_codec::from_value(
                serde_json::json!({"metadata": {"name": name}, "spec": {"taints": taints}, "status": {"conditions": [ready]}}),
            )
            .unwrap()
        };
        let nodes = [
            node("well", "True", node::OUT_OF_SERVICE),
            node("off", "Unknown", node::OUT_OF_SERVICE),
            node("lost", "Unknown", node::UNREACHABLE),
        ];
        assert_eq!(out_of_service(&nodes), ["off".to_owned()].into());
    }
}
