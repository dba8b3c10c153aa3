//! Scores the nodes that passed filtering.

use std::cmp::Reverse;

use k8s_openapi::api::core::v1::Pod;
use piecework_api::affinity;

use crate::{
    filter::NodeInfo, pod_affinity::AffinityState, requests::Demand, spread::SpreadState, taint,
};

/// A node's score; higher is better. In order: fewer untolerated `PreferNoSchedule` taints, more
/// preferred affinity weight, a more even spread, more free CPU and memory (in thousandths), fewer
/// Pods.
pub type Score = (Reverse<usize>, i64, i64, i128, Reverse<i64>);

/// Scores a node for `pod`.
pub fn score_node(
    pod: &Pod,
    demand: &Demand,
    node_info: &NodeInfo<'_>,
    affinity_state: &AffinityState<'_>,
    spread: &SpreadState<'_>,
) -> Score {
    let spec = pod.spec.as_ref();
    let tolerations = spec.and_then(|spec| spec.tolerations.as_deref()).unwrap_or_default();
    let soft_taints = node_info
        .taints
        .iter()
        .filter(|taint| {
            taint.effect == "PreferNoSchedule" && !taint::is_tolerated(taint, tolerations)
        })
        .count();
    let preference = spec.map_or(0, |spec| affinity::score_preferred_terms(spec, node_info.node));
    let free: i128 = ["cpu", "memory"]
        .iter()
        .map(|resource| compute_free_share(demand, node_info, resource))
        .sum();
    (
        Reverse(soft_taints),
        preference.saturating_add(affinity_state.score_node(node_info)),
        spread.score_node(node_info),
        free,
        Reverse(node_info.pod_count),
    )
}

/// Returns the fraction of a resource that remains free after placing the Pod, in thousandths.
fn compute_free_share(demand: &Demand, node_info: &NodeInfo<'_>, resource: &str) -> i128 {
    let allocatable = node_info.allocatable.get(resource).copied().unwrap_or_default().nano;
    let used = node_info
        .scoring_usage
        .get(resource)
        .copied()
        .unwrap_or_default()
        .saturating_add(demand.scoring_request(resource))
        .nano;
    if allocatable <= 0 {
        0
    } else {
        (allocatable - used).max(0).saturating_mul(1000) / allocatable
    }
}
