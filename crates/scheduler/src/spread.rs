//! Topology spread constraints.
//!
//! In: a Pod, all rooms with the Pods in them. Out: which nodes would make the spread too uneven, and which even it out. Never: a rule
//! about one node alone.

use crate::{filter::Room, taint};
use k8s_openapi::api::core::v1::{Pod, TopologySpreadConstraint};
use piecework_api::{affinity, label_selector};
use std::collections::BTreeMap;

/// There are too many matching Pods where the node is.
pub const UNEVEN: &str = "node(s) didn't match pod topology spread constraints";

/// How the matching Pods are spread now, for each constraint of one Pod.
#[derive(Default)]
pub struct Spread<'a> {
    hard: Vec<Counts<'a>>,
    soft: Vec<Counts<'a>>,
}

struct Counts<'a> {
    key: &'a str,
    max_skew: i64,
    /// Matching Pods by value of the label, only of nodes that count.
    counts: BTreeMap<&'a str, i64>,
    /// The least of them; 0 when there are fewer places than asked for.
    least: i64,
    /// 1 when the Pod itself matches.
    own: i64,
}

impl<'a> Spread<'a> {
    pub fn of(pod: &'a Pod, rooms: &BTreeMap<&'a str, Room<'a>>) -> Self {
        let mut result = Spread::default();
        let constraints = pod.spec.as_ref().and_then(|spec| spec.topology_spread_constraints.as_deref()).unwrap_or_default();
        for hard in [true, false] {
            let same: Vec<&TopologySpreadConstraint> =
                constraints.iter().filter(|c| (c.when_unsatisfiable == "DoNotSchedule") == hard).collect();
            for constraint in &same {
                // A node counts when it has the labels of all constraints of the same strength.
                let complete = |room: &&Room<'a>| same.iter().all(|other| room.label(&other.topology_key).is_some());
                let counts = Counts::of(pod, constraint, rooms.values().filter(complete).filter(|room| counts_node(pod, constraint, room)));
                if hard { result.hard.push(counts) } else { result.soft.push(counts) }
            }
        }
        result
    }

    /// Why the node is not for this Pod.
    pub fn refusal(&self, room: &Room<'_>) -> Option<&'static str> {
        for counts in &self.hard {
            let Some(value) = room.label(counts.key) else {
                return Some("node(s) didn't match pod topology spread constraints (missing required label)");
            };
            let here = counts.counts.get(value).copied().unwrap_or(0);
            if here + counts.own - counts.least > counts.max_skew {
                return Some(UNEVEN);
            }
        }
        None
    }

    /// Fewer matching Pods are better.
    pub fn preference(&self, room: &Room<'_>) -> i64 {
        let here = |counts: &Counts<'_>| {
            room.label(counts.key).map_or(i64::from(i32::MAX), |value| counts.counts.get(value).copied().unwrap_or(0))
        };
        -self.soft.iter().map(here).sum::<i64>()
    }
}

/// By default nodes that the Pod's own node selector excludes do not count; taints do not matter.
fn counts_node(pod: &Pod, constraint: &TopologySpreadConstraint, room: &Room<'_>) -> bool {
    let Some(spec) = pod.spec.as_ref() else { return false };
    let honours_affinity = constraint.node_affinity_policy.as_deref() != Some("Ignore");
    let honours_taints = constraint.node_taints_policy.as_deref() == Some("Honor");
    let tolerations = spec.tolerations.as_deref().unwrap_or_default();
    let hard = |taint: &&k8s_openapi::api::core::v1::Taint| matches!(taint.effect.as_str(), "NoSchedule" | "NoExecute");
    (!honours_affinity || affinity::matches(spec, room.node))
        && (!honours_taints || room.taints.iter().filter(hard).all(|taint| taint::tolerated(taint, tolerations)))
}

impl<'a> Counts<'a> {
    fn of<'r>(pod: &Pod, constraint: &'a TopologySpreadConstraint, rooms: impl Iterator<Item = &'r Room<'a>>) -> Self
    where
        'a: 'r,
    {
        let key = constraint.topology_key.as_str();
        let mut counts: BTreeMap<&'a str, i64> = BTreeMap::new();
        for room in rooms {
            let matching = room.expected().filter(|other| counted(constraint, pod, other)).count();
            if let Some(value) = room.label(key) {
                *counts.entry(value).or_default() += i64::try_from(matching).unwrap_or(i64::MAX);
            }
        }
        let enough = i64::try_from(counts.len()).unwrap_or(i64::MAX) >= i64::from(constraint.min_domains.unwrap_or(1));
        let least = if enough { counts.values().copied().min().unwrap_or(0) } else { 0 };
        let own = i64::from(matches(constraint, pod));
        Counts { key, max_skew: i64::from(constraint.max_skew), counts, least, own }
    }
}

/// Whether `other` counts towards a spread constraint of `pod`.
pub fn competes(pod: &Pod, other: &Pod) -> bool {
    let mut constraints = pod.spec.iter().flat_map(|spec| spec.topology_spread_constraints.iter().flatten());
    constraints.any(|constraint| counted(constraint, pod, other))
}

fn counted(constraint: &TopologySpreadConstraint, pod: &Pod, other: &Pod) -> bool {
    other.metadata.deletion_timestamp.is_none() && other.metadata.namespace == pod.metadata.namespace && matches(constraint, other)
}

/// `matchLabelKeys` are part of the selector since the Pod was made (`api::strategy`).
fn matches(constraint: &TopologySpreadConstraint, other: &Pod) -> bool {
    label_selector::matches(constraint.label_selector.as_ref(), other.metadata.labels.as_ref())
}
