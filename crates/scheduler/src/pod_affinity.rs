//! Affinity and anti-affinity between Pods.
//!
//! In: a Pod, all rooms with the Pods in them, the labels of namespaces. Out: which nodes it may not have, and which it likes. Never: a
//! rule about one node alone (that is `filter`).

use crate::{filter::Room, preemption::priority};
use k8s_openapi::api::core::v1::{Namespace, Pod, PodAffinityTerm, WeightedPodAffinityTerm};
use piecework_api::label_selector;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// The Pod keeps away from others that are there.
pub const AWAY: &str = "node(s) didn't match pod anti-affinity rules";
/// Others that are there keep it away.
pub const REPELLED: &str = "node(s) didn't satisfy existing pods anti-affinity rules";

/// All namespaces, in the order of their names.
pub type Namespaces = [Arc<Namespace>];

fn labels_of<'a>(namespaces: &'a Namespaces, name: &str) -> Option<&'a BTreeMap<String, String>> {
    let place = namespaces.binary_search_by_key(&Some(name), |namespace| namespace.metadata.name.as_deref()).ok()?;
    namespaces[place].metadata.labels.as_ref()
}

/// A place: label of nodes and its value.
type Domain<'a> = (&'a str, &'a str);

/// What the other Pods mean for one Pod.
#[derive(Default)]
pub struct Neighbours<'a> {
    /// For each required term, where such Pods are; None: the Pod is the first of its own group, so anywhere with the label will do.
    near: Vec<(&'a str, Option<BTreeSet<&'a str>>)>,
    /// Where Pods are that this one keeps away from.
    away: BTreeSet<Domain<'a>>,
    /// Where Pods are that keep this one away.
    repelled: BTreeSet<Domain<'a>>,
    weights: BTreeMap<Domain<'a>, i64>,
}

fn terms(pod: &Pod, near: bool) -> (&[PodAffinityTerm], &[WeightedPodAffinityTerm]) {
    let affinity = pod.spec.as_ref().and_then(|spec| spec.affinity.as_ref());
    let (required, preferred) = if near {
        let affinity = affinity.and_then(|affinity| affinity.pod_affinity.as_ref());
        (
            affinity.and_then(|affinity| affinity.required_during_scheduling_ignored_during_execution.as_deref()),
            affinity.and_then(|affinity| affinity.preferred_during_scheduling_ignored_during_execution.as_deref()),
        )
    } else {
        let affinity = affinity.and_then(|affinity| affinity.pod_anti_affinity.as_ref());
        (
            affinity.and_then(|affinity| affinity.required_during_scheduling_ignored_during_execution.as_deref()),
            affinity.and_then(|affinity| affinity.preferred_during_scheduling_ignored_during_execution.as_deref()),
        )
    };
    (required.unwrap_or_default(), preferred.unwrap_or_default())
}

/// Whether the Pod keeps others away; only such Pods are asked about each newcomer.
pub fn repels(pod: &Pod) -> bool {
    !terms(pod, false).0.is_empty()
}

/// Whether a required anti-affinity term of either Pod selects the other.
pub fn conflicts(pod: &Pod, other: &Pod, namespaces: &Namespaces) -> bool {
    let avoids = |owner: &Pod, target: &Pod| terms(owner, false).0.iter().any(|term| speaks_of(term, owner, target, namespaces));
    avoids(pod, other) || avoids(other, pod)
}

/// Whether `other` is one of the Pods that the term of `owner` speaks of.
fn speaks_of(term: &PodAffinityTerm, owner: &Pod, other: &Pod, namespaces: &Namespaces) -> bool {
    let namespace = other.metadata.namespace.as_deref().unwrap_or_default();
    let named = term.namespaces.iter().flatten().any(|name| name == namespace);
    let own = term.namespaces.as_deref().unwrap_or_default().is_empty() && term.namespace_selector.is_none();
    let selected =
        term.namespace_selector.as_ref().is_some_and(|selector| label_selector::matches(Some(selector), labels_of(namespaces, namespace)));
    if !(named || selected || (own && owner.metadata.namespace.as_deref().unwrap_or_default() == namespace)) {
        return false;
    }
    // `matchLabelKeys` and `mismatchLabelKeys` are part of the selector since the Pod was made (`api::strategy`).
    label_selector::matches(term.label_selector.as_ref(), other.metadata.labels.as_ref())
}

/// For each kind of Pod that this one must be near to, the most important one of the node. It can do without those of which one `stays` on
/// another node nearby, and without its own kind if none stays anywhere else: then it is the first of its group.
pub fn needed<'a>(
    pod: &Pod,
    room: &Room<'a>,
    rooms: &BTreeMap<&str, Room<'_>>,
    namespaces: &Namespaces,
    stays: impl Fn(&Pod) -> bool,
) -> Vec<&'a Arc<Pod>> {
    let mut kept = Vec::new();
    for term in terms(pod, true).0 {
        let here = room.placed.iter().copied().filter(|other| speaks_of(term, pod, other, namespaces));
        let Some(one) = here.max_by_key(|other| (stays(other), priority(other))) else { continue };
        let key = term.topology_key.as_str();
        let others = || rooms.values().filter(|other| !std::ptr::eq(other.node, room.node) && other.label(key).is_some());
        let has_one = |other: &Room<'_>| other.placed.iter().any(|there| speaks_of(term, pod, there, namespaces) && stays(there));
        let nearby = others().filter(|other| other.label(key) == room.label(key)).any(has_one);
        let is_first = || speaks_of(term, pod, pod, namespaces) && !others().any(has_one);
        if !nearby && !is_first() {
            kept.push(one);
        }
    }
    kept
}

impl<'a> Neighbours<'a> {
    pub fn of(pod: &'a Pod, rooms: &BTreeMap<&'a str, Room<'a>>, namespaces: &Namespaces) -> Self {
        let ((near, near_soft), (away, away_soft)) = (terms(pod, true), terms(pod, false));
        let mut result = Neighbours::default();
        for room in rooms.values() {
            for existing in &room.repelling {
                for term in terms(existing, false).0.iter().filter(|term| speaks_of(term, existing, pod, namespaces)) {
                    result.repelled.extend(room.label(&term.topology_key).map(|value| (term.topology_key.as_str(), value)));
                }
            }
        }
        for term in near {
            let mut found = BTreeSet::new();
            for room in rooms.values().filter(|room| room.placed.iter().any(|other| speaks_of(term, pod, other, namespaces))) {
                found.extend(room.label(&term.topology_key));
            }
            let first = found.is_empty() && speaks_of(term, pod, pod, namespaces);
            result.near.push((&term.topology_key, (!first).then_some(found)));
        }
        for term in away {
            for room in rooms.values().filter(|room| room.expected().any(|other| speaks_of(term, pod, other, namespaces))) {
                result.away.extend(room.label(&term.topology_key).map(|value| (term.topology_key.as_str(), value)));
            }
        }
        for (soft, sign) in [(near_soft, 1), (away_soft, -1)] {
            for weighted in soft {
                let term = &weighted.pod_affinity_term;
                for room in rooms.values() {
                    let count = room.placed.iter().filter(|other| speaks_of(term, pod, other, namespaces)).count();
                    if let Some(value) = room.label(&term.topology_key) {
                        let weight = i64::from(weighted.weight) * sign * i64::try_from(count).unwrap_or(i64::MAX);
                        *result.weights.entry((&term.topology_key, value)).or_default() += weight;
                    }
                }
            }
        }
        result
    }

    /// Why the node is not for this Pod.
    pub fn refusal(&self, room: &Room<'_>) -> Option<&'static str> {
        let in_any = |domains: &BTreeSet<Domain<'_>>| domains.iter().any(|(key, value)| room.label(key) == Some(value));
        let near = |(key, places): &(&str, Option<BTreeSet<&str>>)| {
            room.label(key).is_some_and(|value| places.as_ref().is_none_or(|places| places.contains(value)))
        };
        if !self.near.iter().all(near) {
            Some("node(s) didn't match pod affinity rules")
        } else if in_any(&self.away) {
            Some(AWAY)
        } else if in_any(&self.repelled) {
            Some(REPELLED)
        } else {
            None
        }
    }

    /// Sum of the weights of preferred terms.
    pub fn preference(&self, room: &Room<'_>) -> i64 {
        self.weights.iter().filter(|((key, value), _)| room.label(key) == Some(value)).map(|(_, weight)| weight).sum()
    }
}
