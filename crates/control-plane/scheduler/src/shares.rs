//! Each namespace's dominant resource share (spec/scheduling.md).

use std::{borrow::Borrow, collections::BTreeMap};

use k8s_openapi::api::core::v1::{Namespace, Node, Pod};
use piecework_api::{
    pod::{has_terminated, node},
    share_weight,
};

use crate::{
    requests::{self, Amounts, Demand},
    unit,
};

/// What a namespace holds of the cluster.
#[derive(Debug, Clone, PartialEq)]
pub struct NamespaceShare {
    /// The requests of its Pods on nodes, and their number as [`requests::POD_SLOTS`].
    pub usage: Amounts,
    /// The resource of which it holds the largest fraction, or `None` if it holds nothing.
    pub dominant_resource: Option<String>,
    /// That fraction, from 0 to 1.
    pub share: f64,
    pub weight: f64,
}

/// Returns the share of every namespace that has a pending or running Pod, by name.
pub fn compute(
    nodes: &[impl Borrow<Node>],
    pods: &[impl Borrow<Pod>],
    namespaces: &[impl Borrow<Namespace>],
) -> BTreeMap<String, NamespaceShare> {
    let capacity = sum_capacity(nodes);
    let weights = collect_weights(namespaces);
    let mut usages: BTreeMap<&str, Amounts> = BTreeMap::new();
    for pod in pods.iter().map(Borrow::<Pod>::borrow).filter(|pod| !has_terminated(pod)) {
        let usage = usages.entry(unit::namespace(pod)).or_default();
        if node(pod).is_some() {
            Demand::from_pod(pod).add_to(usage);
        }
    }
    let shares = usages.into_iter().map(|(name, usage)| {
        let dominant = find_dominant(&usage, &capacity);
        let share = NamespaceShare {
            dominant_resource: dominant.map(|(resource, _)| resource.to_owned()),
            share: dominant.map_or(0.0, |(_, share)| share),
            weight: weights.get(name).copied().unwrap_or(share_weight::DEFAULT),
            usage,
        };
        (name.to_owned(), share)
    });
    shares.collect()
}

/// Returns the allocatable resources of all nodes together.
pub fn sum_capacity(nodes: &[impl Borrow<Node>]) -> Amounts {
    let mut capacity = Amounts::new();
    for status in nodes.iter().map(Borrow::<Node>::borrow).filter_map(|node| node.status.as_ref()) {
        requests::add(&mut capacity, &requests::parse_amounts(status.allocatable.as_ref()));
    }
    capacity
}

pub(crate) fn collect_weights(namespaces: &[impl Borrow<Namespace>]) -> BTreeMap<&str, f64> {
    let weights = namespaces.iter().map(Borrow::<Namespace>::borrow).filter_map(|namespace| {
        Some((namespace.metadata.name.as_deref()?, share_weight::from_namespace(namespace)))
    });
    weights.collect()
}

/// Returns the resource of which `usage` is the largest fraction of `capacity`, and the fraction.
pub(crate) fn find_dominant<'a>(usage: &'a Amounts, capacity: &Amounts) -> Option<(&'a str, f64)> {
    let fractions = usage.iter().filter_map(|(resource, used)| {
        let total = capacity.get(resource).filter(|total| total.nano > 0)?;
        Some((resource.as_str(), (used.nano as f64 / total.nano as f64).min(1.0)))
    });
    // Reversed, so that ties go to the first name.
    fractions.rev().max_by(|one, other| one.1.total_cmp(&other.1))
}
