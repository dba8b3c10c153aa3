//! Filters and scores nodes by topology spread constraints.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Pod, TopologySpreadConstraint};
use piecework_api::{affinity, label_selector};

use crate::{NodeView, diagnosis::Rejection, filter::NodeInfo, taint};

/// The current distribution of matching Pods for each constraint of one Pod.
#[derive(Default)]
pub struct SpreadState<'a> {
    /// The `DoNotSchedule` constraints.
    hard: Vec<DomainCounts<'a>>,
    /// The `ScheduleAnyway` constraints.
    soft: Vec<DomainCounts<'a>>,
}

struct DomainCounts<'a> {
    key: &'a str,
    max_skew: i64,
    /// The number of matching Pods on eligible nodes, by domain.
    counts: BTreeMap<&'a str, i64>,
    /// The smallest count, or 0 if there are fewer than `minDomains` domains.
    min_count: i64,
    /// 1 when the Pod itself matches.
    self_match: i64,
}

impl<'a> SpreadState<'a> {
    /// Counts the matching Pods for each constraint of `pod`.
    pub fn new(pod: &'a Pod, node_infos: &'a NodeView<'a>) -> Self {
        let mut result = SpreadState::default();
        let constraints = pod
            .spec
            .as_ref()
            .and_then(|spec| spec.topology_spread_constraints.as_deref())
            .unwrap_or_default();
        for hard in [true, false] {
            let group: Vec<&TopologySpreadConstraint> = constraints
                .iter()
                .filter(|c| (c.when_unsatisfiable == "DoNotSchedule") == hard)
                .collect();
            for constraint in &group {
                // A node is eligible only if it has the topology keys of all constraints with the
                // same `whenUnsatisfiable`.
                let has_all_keys = |node_info: &&NodeInfo| {
                    group.iter().all(|other| node_info.label(&other.topology_key).is_some())
                };
                let counts = DomainCounts::new(
                    pod,
                    constraint,
                    node_infos
                        .values()
                        .filter(has_all_keys)
                        .filter(|node_info| is_eligible_node(pod, constraint, node_info)),
                );
                if hard { result.hard.push(counts) } else { result.soft.push(counts) }
            }
        }
        result
    }

    /// Returns the reason why the node violates a `DoNotSchedule` constraint, if it does.
    pub fn check_node(&self, node_info: &NodeInfo) -> Option<Rejection> {
        for counts in &self.hard {
            let Some(value) = node_info.label(counts.key) else {
                return Some(Rejection::MissingTopologyLabel);
            };
            let domain_count = counts.counts.get(value).copied().unwrap_or(0);
            if domain_count + counts.self_match - counts.min_count > counts.max_skew {
                return Some(Rejection::MaxSkew);
            }
        }
        None
    }

    /// Scores the node by the `ScheduleAnyway` constraints. Fewer matching Pods score higher.
    pub fn score_node(&self, node_info: &NodeInfo) -> i64 {
        let domain_count = |counts: &DomainCounts<'_>| {
            node_info
                .label(counts.key)
                .map_or(i64::from(i32::MAX), |value| counts.counts.get(value).copied().unwrap_or(0))
        };
        -self.soft.iter().map(domain_count).sum::<i64>()
    }
}

/// Applies the node inclusion policies. By default, node affinity is honored and taints are
/// ignored.
fn is_eligible_node(
    pod: &Pod,
    constraint: &TopologySpreadConstraint,
    node_info: &NodeInfo,
) -> bool {
    let Some(spec) = pod.spec.as_ref() else { return false };
    let honors_affinity = constraint.node_affinity_policy.as_deref() != Some("Ignore");
    let honors_taints = constraint.node_taints_policy.as_deref() == Some("Honor");
    let blocks_scheduling = |taint: &&k8s_openapi::api::core::v1::Taint| {
        matches!(taint.effect.as_str(), "NoSchedule" | "NoExecute")
    };
    (!honors_affinity || affinity::matches(spec, &node_info.node))
        && (!honors_taints
            || node_info
                .taints
                .iter()
                .filter(blocks_scheduling)
                .all(|taint| taint::is_tolerated(taint, spec)))
}

impl<'a> DomainCounts<'a> {
    fn new(
        pod: &Pod,
        constraint: &'a TopologySpreadConstraint,
        node_infos: impl Iterator<Item = &'a NodeInfo>,
    ) -> Self {
        let key = constraint.topology_key.as_str();
        let mut counts: BTreeMap<&'a str, i64> = BTreeMap::new();
        for node_info in node_infos {
            let matching = node_info
                .placed_and_nominated()
                .filter(|other| is_counted(constraint, pod, other))
                .count();
            if let Some(value) = node_info.label(key) {
                *counts.entry(value).or_default() += i64::try_from(matching).unwrap_or(i64::MAX);
            }
        }
        let has_min_domains = i64::try_from(counts.len()).unwrap_or(i64::MAX)
            >= i64::from(constraint.min_domains.unwrap_or(1));
        let min_count =
            if has_min_domains { counts.values().copied().min().unwrap_or(0) } else { 0 };
        let self_match = i64::from(matches(constraint, pod));
        DomainCounts {
            key,
            max_skew: i64::from(constraint.max_skew),
            counts,
            min_count,
            self_match,
        }
    }
}

/// Returns whether `other` counts towards a spread constraint of `pod`.
pub fn competes(pod: &Pod, other: &Pod) -> bool {
    let mut constraints =
        pod.spec.iter().flat_map(|spec| spec.topology_spread_constraints.iter().flatten());
    constraints.any(|constraint| is_counted(constraint, pod, other))
}

fn is_counted(constraint: &TopologySpreadConstraint, pod: &Pod, other: &Pod) -> bool {
    other.metadata.deletion_timestamp.is_none()
        && other.metadata.namespace == pod.metadata.namespace
        && matches(constraint, other)
}

/// Matches the label selector, into which `api::strategy` merged `matchLabelKeys` when the Pod was
/// created.
fn matches(constraint: &TopologySpreadConstraint, other: &Pod) -> bool {
    label_selector::matches(constraint.label_selector.as_ref(), other.metadata.labels.as_ref())
}
