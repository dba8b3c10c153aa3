//! Whose room a Pod of higher priority may take (spec/jobs.md 9.9, 11).
//!
//! In: a Pod that fits nowhere, the rooms, the disruption budgets. Out: one node and the Pods that must leave it, against as few budgets as
//! possible, as few and as unimportant as possible, or why none. Never: a Pod of the same or a higher priority.

use crate::{
    Reasons,
    filter::{self, Room},
    pod_affinity::{self, Namespaces},
    requests::Demand,
};
use k8s_openapi::{
    api::{core::v1::Pod, policy::v1::PodDisruptionBudget},
    apimachinery::pkg::apis::meta::v1::Time,
};
use piecework_api::{label_selector, pod::condition};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// Why a Pod left that made room for another, as its condition `DisruptionTarget` says.
pub const REASON: &str = "PreemptionByScheduler";
/// Longest grace period of a deleted Pod that is waited for rather than another one is ended, in seconds.
pub const SOON_GONE_SECONDS: i64 = 60;

/// Where, and at whose expense.
#[derive(Debug)]
pub struct Victims<'a> {
    pub node: &'a str,
    pub pods: Vec<Arc<Pod>>,
}

/// Why nobody leaves.
#[derive(Debug)]
pub struct NoVictims {
    /// In upstream's words.
    pub why: String,
    /// The Pod may not ask now; the room that it was promised before is still its own.
    pub keeps_promise: bool,
}

pub fn priority(pod: &Pod) -> i32 {
    pod.spec.as_ref().and_then(|spec| spec.priority).unwrap_or(0)
}

/// Where the Pod was promised room.
pub fn nominated(pod: &Pod) -> Option<&str> {
    pod.status.as_ref()?.nominated_node_name.as_deref().filter(|node| !node.is_empty())
}

/// Whether the Pod is making room for another.
fn makes_room(pod: &Pod) -> bool {
    let for_another = condition(pod, "DisruptionTarget").is_some_and(|why| why.status == "True" && why.reason.as_deref() == Some(REASON));
    for_another && pod.metadata.deletion_timestamp.is_some()
}

/// Why the Pod may take no room now: its class forbids it, or somebody is leaving for it already. That does not count on a node that it
/// cannot have any more.
fn bar(pod: &Pod, rooms: &BTreeMap<&str, Room<'_>>, curable: &BTreeSet<&str>) -> Option<&'static str> {
    let leaving = |room: &Room<'_>| room.placed.iter().any(|other| priority(other) < priority(pod) && makes_room(other));
    if pod.spec.as_ref().and_then(|spec| spec.preemption_policy.as_deref()) == Some("Never") {
        Some("not eligible due to preemptionPolicy=Never.")
    } else if nominated(pod).filter(|node| curable.contains(node)).and_then(|node| rooms.get(node)).is_some_and(leaving) {
        Some("not eligible due to a terminating pod on the nominated node.")
    } else {
        None
    }
}

/// The search for victims during one round, in which rooms only become fuller.
pub struct Search<'a> {
    budgets: &'a [Arc<PodDisruptionBudget>],
    namespaces: &'a Namespaces,
    /// Victims so far, by namespace and name.
    named: BTreeSet<(Option<&'a str>, Option<&'a str>)>,
    /// By node: the priority and the demand that last asked there in vain, and why. Thousands of a Job's Pods may ask the same.
    in_vain: BTreeMap<&'a str, (i32, Demand, Vec<String>)>,
}

impl<'a> Search<'a> {
    pub fn new(budgets: &'a [Arc<PodDisruptionBudget>], namespaces: &'a Namespaces) -> Self {
        Search { budgets, namespaces, named: BTreeSet::new(), in_vain: BTreeMap::new() }
    }

    /// Chooses among the nodes where it can help that others leave. `find_blockers` returns the Pods that must leave a node
    /// regardless of resources, or why no eviction makes the node suitable.
    ///
    /// # Errors
    /// Nobody leaves.
    pub fn choose(
        &mut self,
        pod: &Pod,
        demand: &Demand,
        rooms: &BTreeMap<&'a str, Room<'a>>,
        curable: &BTreeSet<&str>,
        find_blockers: impl Fn(&Room<'a>) -> Result<Vec<&'a Arc<Pod>>, &'static str>,
    ) -> Result<Victims<'a>, NoVictims> {
        if let Some(why) = bar(pod, rooms, curable) {
            return Err(NoVictims { why: why.to_owned(), keeps_promise: true });
        }
        let (mut reasons, mut possible) = (Reasons::default(), Vec::new());
        for (name, room) in rooms {
            if !curable.contains(name) {
                reasons.add("Preemption is not helpful for scheduling".to_owned());
                continue;
            }
            // `find_blockers` may look at every Pod of the cluster, so it is asked last.
            let leaving = self.on(name, pod, demand, room, rooms, &[]).and_then(|leaving| match find_blockers(room) {
                Ok(blockers) if blockers.is_empty() => Ok(leaving),
                Ok(blockers) => self.on(name, pod, demand, room, rooms, &blockers),
                Err(reason) => Err(vec![reason.to_owned()]),
            });
            match leaving {
                Ok(leaving) => possible.push((*name, leaving)),
                Err(why) => why.into_iter().for_each(|reason| reasons.add(reason)),
            }
        }
        let cost = |(name, Leaving { pods, violations }): &(&'a str, Leaving<'a>)| {
            let pods: Vec<&&Arc<Pod>> = pods.iter().filter(|pod| !leaves_anyway(pod)).collect();
            let highest = pods.iter().map(|pod| priority(pod)).max();
            // Nobody counts for less than nothing: more of them are never the cheaper choice.
            let sum: i64 = pods.iter().map(|pod| i64::from(priority(pod)) + i64::from(i32::MAX) + 1).sum();
            // The first is the most important. The least work is lost where it began last.
            let latest = Reverse(pods.first().map(|pod| begun(pod)));
            (*violations, highest, sum, pods.len(), latest, *name)
        };
        match possible.into_iter().min_by_key(cost) {
            Some((node, leaving)) => {
                let new = leaving
                    .pods
                    .into_iter()
                    .filter(|pod| self.named.insert((pod.metadata.namespace.as_deref(), pod.metadata.name.as_deref())));
                Ok(Victims { node, pods: new.cloned().collect() })
            }
            None => Err(NoVictims { why: reasons.told(rooms.len()), keeps_promise: false }),
        }
    }

    fn on(
        &mut self,
        node: &'a str,
        pod: &Pod,
        demand: &Demand,
        room: &Room<'a>,
        rooms: &BTreeMap<&str, Room<'_>>,
        blockers: &[&Arc<Pod>],
    ) -> Result<Leaving<'a>, Vec<String>> {
        // Thousands may ask in vain in each round: that must not mean a look at every Pod of the node.
        if room.lowest >= priority(pod) {
            return Err(vec!["No preemption victims found for incoming pod".to_owned()]);
        }
        if let Some((.., why)) = self.in_vain.get(node).filter(|(asker, asked, _)| *asker == priority(pod) && asked == demand) {
            return Err(why.clone());
        }
        let stays = |other: &Pod| {
            let name = (other.metadata.namespace.as_deref(), other.metadata.name.as_deref());
            other.metadata.deletion_timestamp.is_none() && !self.named.contains(&name) && !contains(blockers, other)
        };
        let needed = pod_affinity::needed(pod, room, rooms, self.namespaces, stays);
        let found = victims(pod, demand, room, &needed, blockers, self.budgets);
        if let (Err(why), true) = (&found, needed.is_empty()) {
            self.in_vain.insert(node, (priority(pod), demand.clone(), why.clone()));
        }
        found
    }
}

/// Whether this very Pod object is in the list.
pub(crate) fn contains(pods: &[&Arc<Pod>], pod: &Pod) -> bool {
    pods.iter().any(|listed| std::ptr::eq(Arc::as_ptr(listed), pod))
}

/// Who would leave one node.
struct Leaving<'a> {
    pods: Vec<&'a Arc<Pod>>,
    /// How many of them a budget would rather keep.
    violations: usize,
}

/// Ascends from the Pod that began first; true: it has not begun.
pub(crate) type Begun<'a> = (bool, Option<&'a Time>);

fn begun(pod: &Pod) -> Begun<'_> {
    let start = pod.status.as_ref().and_then(|status| status.start_time.as_ref());
    (start.is_none(), start)
}

/// Ascends from the most important Pod. Among equals it is the one that began first: it has done more.
pub(crate) fn rank(pod: &Pod) -> (Reverse<i32>, Begun<'_>, Option<&str>, Option<&str>) {
    (Reverse(priority(pod)), begun(pod), pod.metadata.namespace.as_deref(), pod.metadata.name.as_deref())
}

/// For each Pod whether a budget would rather keep it, if they leave in this order.
fn protected(pods: &[&Arc<Pod>], budgets: &[Arc<PodDisruptionBudget>]) -> Vec<bool> {
    let allowed = |budget: &PodDisruptionBudget| budget.status.as_ref().and_then(|status| status.disruptions_allowed).unwrap_or(0);
    let mut left: Vec<i32> = budgets.iter().map(|budget| allowed(budget)).collect();
    let mut is_protected = |pod: &Pod| {
        let mut protected = false;
        for (_, left) in budgets.iter().zip(&mut left).filter(|(budget, _)| counts(budget, pod)) {
            *left -= 1;
            protected |= *left < 0;
        }
        protected
    };
    pods.iter().map(|pod| is_protected(pod)).collect()
}

fn leaves_anyway(pod: &Pod) -> bool {
    pod.metadata.deletion_timestamp.is_some() && pod.metadata.deletion_grace_period_seconds.unwrap_or(0) <= SOON_GONE_SECONDS
}

/// Whether the budget is less by one when the Pod leaves; it is already when an eviction was granted, or the Pod deleted.
fn counts(budget: &PodDisruptionBudget, pod: &Pod) -> bool {
    let granted = budget.status.as_ref().and_then(|status| status.disrupted_pods.as_ref());
    let selector = budget.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    budget.metadata.namespace == pod.metadata.namespace
        && pod.metadata.deletion_timestamp.is_none()
        && label_selector::matches(selector, pod.metadata.labels.as_ref())
        && !granted.is_some_and(|granted| pod.metadata.name.as_ref().is_some_and(|name| granted.contains_key(name)))
}

/// The fewest Pods of lower priority without which the Pod fits: all of them leave, and as many as possible come back, first those that
/// budgets keep, then the most important, last those that are leaving anyway. Those that it has `needed` stay,
/// and `blockers` leave in any case.
///
/// # Errors
/// What is still in the way when all have left.
fn victims<'a>(
    pod: &Pod,
    demand: &Demand,
    room: &Room<'a>,
    needed: &[&Arc<Pod>],
    blockers: &[&Arc<Pod>],
    budgets: &[Arc<PodDisruptionBudget>],
) -> Result<Leaving<'a>, Vec<String>> {
    let may_leave = |other: &&Arc<Pod>| priority(other) < priority(pod) && (contains(blockers, other) || !contains(needed, other));
    let mut lower: Vec<&'a Arc<Pod>> = room.placed.iter().copied().filter(may_leave).collect();
    let mut without = room.clone();
    lower.iter().for_each(|other| without.give_back(&Demand::of(other)));
    let short = filter::shortages(demand, &without);
    if !short.is_empty() {
        return Err(short);
    }
    lower.sort_by(|one, other| rank(one).cmp(&rank(other)));
    let protected = protected(&lower, budgets);
    let mut lower: Vec<(bool, &Arc<Pod>)> = protected.into_iter().zip(lower).collect();
    lower.sort_by_key(|(protected, other)| (!protected, leaves_anyway(other)));
    let mut leaving = Leaving { pods: Vec::new(), violations: 0 };
    for (protected, other) in lower {
        let its = Demand::of(other);
        without.take(&its);
        if contains(blockers, other) || !filter::shortages(demand, &without).is_empty() {
            without.give_back(&its);
            leaving.pods.push(other);
            leaving.violations += usize::from(protected);
        }
    }
    leaving.pods.sort_by(|one, other| rank(one).cmp(&rank(other)));
    Ok(leaving)
}
