//! Inter-Pod affinity and anti-affinity.
//!
//! Rules that depend on a single node are in [`crate::filter`].

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use k8s_openapi::api::core::v1::{Namespace, Pod, PodAffinityTerm, WeightedPodAffinityTerm};
use piecework_api::label_selector;

use crate::{NodeView, diagnosis::Rejection, filter::NodeInfo, unit::priority};

/// All namespaces, sorted by name.
pub type Namespaces = [Arc<Namespace>];

fn namespace_labels<'a>(
    namespaces: &'a Namespaces,
    name: &str,
) -> Option<&'a BTreeMap<String, String>> {
    let index = namespaces
        .binary_search_by_key(&Some(name), |namespace| namespace.metadata.name.as_deref())
        .ok()?;
    namespaces[index].metadata.labels.as_ref()
}

/// A topology domain: a node label key and value.
type Domain<'a> = (&'a str, &'a str);

/// Precomputed inter-Pod affinity state for the Pod being scheduled.
#[derive(Default)]
pub struct AffinityState<'a> {
    /// For each required term, the topology key and the domains with matching Pods. `None` means
    /// that the Pod is the first of its group, so any node with the label qualifies.
    affinity: Vec<(&'a str, Option<BTreeSet<&'a str>>)>,
    /// Domains excluded by this Pod's anti-affinity.
    anti_affinity: BTreeSet<Domain<'a>>,
    /// Domains excluded by the anti-affinity of existing Pods.
    existing_anti_affinity: BTreeSet<Domain<'a>>,
    weights: BTreeMap<Domain<'a>, i64>,
}

fn terms(pod: &Pod, is_affinity: bool) -> (&[PodAffinityTerm], &[WeightedPodAffinityTerm]) {
    let affinity = pod.spec.as_ref().and_then(|spec| spec.affinity.as_ref());
    let (required, preferred) = if is_affinity {
        let affinity = affinity.and_then(|affinity| affinity.pod_affinity.as_ref());
        (
            affinity.and_then(|affinity| {
                affinity.required_during_scheduling_ignored_during_execution.as_deref()
            }),
            affinity.and_then(|affinity| {
                affinity.preferred_during_scheduling_ignored_during_execution.as_deref()
            }),
        )
    } else {
        let affinity = affinity.and_then(|affinity| affinity.pod_anti_affinity.as_ref());
        (
            affinity.and_then(|affinity| {
                affinity.required_during_scheduling_ignored_during_execution.as_deref()
            }),
            affinity.and_then(|affinity| {
                affinity.preferred_during_scheduling_ignored_during_execution.as_deref()
            }),
        )
    };
    (required.unwrap_or_default(), preferred.unwrap_or_default())
}

/// Returns whether the Pod has inter-Pod affinity, anti-affinity or spread constraints.
pub(crate) fn selects_pods(pod: &Pod) -> bool {
    let Some(spec) = &pod.spec else { return false };
    let affinity = spec.affinity.as_ref();
    affinity.is_some_and(|rules| rules.pod_affinity.is_some() || rules.pod_anti_affinity.is_some())
        || spec.topology_spread_constraints.is_some()
}

/// Returns whether a required anti-affinity term of either Pod selects the other.
pub fn conflicts(pod: &Pod, other: &Pod, namespaces: &Namespaces) -> bool {
    let avoids = |owner: &Pod, target: &Pod| {
        terms(owner, false).0.iter().any(|term| term_matches(term, owner, target, namespaces))
    };
    avoids(pod, other) || avoids(other, pod)
}

/// Returns whether `term`, which belongs to `owner`, selects `other`.
fn term_matches(term: &PodAffinityTerm, owner: &Pod, other: &Pod, namespaces: &Namespaces) -> bool {
    let namespace = other.metadata.namespace.as_deref().unwrap_or_default();
    let named = term.namespaces.iter().flatten().any(|name| name == namespace);
    let same_namespace_only = term.namespaces.as_deref().unwrap_or_default().is_empty()
        && term.namespace_selector.is_none();
    let selected = term.namespace_selector.as_ref().is_some_and(|selector| {
        label_selector::matches(Some(selector), namespace_labels(namespaces, namespace))
    });
    if !(named
        || selected
        || (same_namespace_only
            && owner.metadata.namespace.as_deref().unwrap_or_default() == namespace))
    {
        return false;
    }
    // `api::strategy` merges `matchLabelKeys` and `mismatchLabelKeys` into the selector when the
    // Pod is created.
    label_selector::matches(term.label_selector.as_ref(), other.metadata.labels.as_ref())
}

/// Returns the Pods on the node that preemption must spare: the highest-priority match for each
/// required affinity term of `pod`.
///
/// A term needs no peer on this node if a match `stays` on another node in the same domain, or if
/// `pod` matches the term itself and no match stays on any other node, which makes it the first of
/// its group.
pub fn find_required_peers<'a>(
    pod: &Pod,
    node_info: &'a NodeInfo,
    node_infos: &NodeView<'_>,
    namespaces: &Namespaces,
    stays: impl Fn(&Pod) -> bool,
) -> Vec<&'a Arc<Pod>> {
    let mut peers = Vec::new();
    for term in terms(pod, true).0 {
        let matching =
            node_info.placed.iter().filter(|other| term_matches(term, pod, other, namespaces));
        let Some(peer) = matching.max_by_key(|other| (stays(other), priority(other))) else {
            continue;
        };
        let key = term.topology_key.as_str();
        let others = || {
            node_infos.values().filter(|other| {
                !Arc::ptr_eq(&other.node, &node_info.node) && other.label(key).is_some()
            })
        };
        let has_peer = |other: &NodeInfo| {
            other
                .placed
                .iter()
                .any(|candidate| term_matches(term, pod, candidate, namespaces) && stays(candidate))
        };
        let has_peer_in_domain =
            others().filter(|other| other.label(key) == node_info.label(key)).any(has_peer);
        let is_first = || term_matches(term, pod, pod, namespaces) && !others().any(has_peer);
        if !has_peer_in_domain && !is_first() {
            peers.push(peer);
        }
    }
    peers
}

impl<'a> AffinityState<'a> {
    /// Evaluates the affinity terms of `pod` and of the existing Pods.
    pub fn new(pod: &'a Pod, node_infos: &'a NodeView<'a>, namespaces: &Namespaces) -> Self {
        let ((affinity, preferred_affinity), (anti_affinity, preferred_anti_affinity)) =
            (terms(pod, true), terms(pod, false));
        let mut result = AffinityState::default();
        for node_info in node_infos.iter_with_anti_affinity() {
            for existing in &node_info.anti_affinity_pods {
                for term in terms(existing, false)
                    .0
                    .iter()
                    .filter(|term| term_matches(term, existing, pod, namespaces))
                {
                    result.existing_anti_affinity.extend(
                        node_info
                            .label(&term.topology_key)
                            .map(|value| (term.topology_key.as_str(), value)),
                    );
                }
            }
        }
        for term in affinity {
            let mut domains = BTreeSet::new();
            for node_info in node_infos.values().filter(|node_info| {
                node_info.placed.iter().any(|other| term_matches(term, pod, other, namespaces))
            }) {
                domains.extend(node_info.label(&term.topology_key));
            }
            let is_first_of_group = domains.is_empty() && term_matches(term, pod, pod, namespaces);
            result.affinity.push((&term.topology_key, (!is_first_of_group).then_some(domains)));
        }
        for term in anti_affinity {
            for node_info in node_infos.values().filter(|node_info| {
                node_info
                    .placed_and_nominated()
                    .any(|other| term_matches(term, pod, other, namespaces))
            }) {
                result.anti_affinity.extend(
                    node_info
                        .label(&term.topology_key)
                        .map(|value| (term.topology_key.as_str(), value)),
                );
            }
        }
        for (preferred_terms, sign) in [(preferred_affinity, 1), (preferred_anti_affinity, -1)] {
            for weighted in preferred_terms {
                let term = &weighted.pod_affinity_term;
                for node_info in node_infos.values() {
                    let count = node_info
                        .placed
                        .iter()
                        .filter(|other| term_matches(term, pod, other, namespaces))
                        .count();
                    if let Some(value) = node_info.label(&term.topology_key) {
                        let weight = i64::from(weighted.weight)
                            * sign
                            * i64::try_from(count).unwrap_or(i64::MAX);
                        *result.weights.entry((&term.topology_key, value)).or_default() += weight;
                    }
                }
            }
        }
        result
    }

    /// Returns the reason why the node violates a required term, if it does.
    pub fn check_node(&self, node_info: &NodeInfo) -> Option<Rejection> {
        let in_any = |domains: &BTreeSet<Domain<'_>>| {
            domains.iter().any(|(key, value)| node_info.label(key) == Some(value))
        };
        let satisfies_term = |(key, domains): &(&str, Option<BTreeSet<&str>>)| {
            node_info
                .label(key)
                .is_some_and(|value| domains.as_ref().is_none_or(|domains| domains.contains(value)))
        };
        if !self.affinity.iter().all(satisfies_term) {
            Some(Rejection::PodAffinity)
        } else if in_any(&self.anti_affinity) {
            Some(Rejection::AntiAffinity)
        } else if in_any(&self.existing_anti_affinity) {
            Some(Rejection::ExistingAntiAffinity)
        } else {
            None
        }
    }

    /// Returns the sum of the preferred terms' weights in the node's topology domains.
    /// Anti-affinity counts as negative.
    pub fn score_node(&self, node_info: &NodeInfo) -> i64 {
        self.weights
            .iter()
            .filter(|((key, value), _)| node_info.label(key) == Some(value))
            .map(|(_, weight)| weight)
            .sum()
    }
}
