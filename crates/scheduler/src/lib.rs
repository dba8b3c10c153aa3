//! Assigns pending Pods to nodes (spec/jobs.md 11).
//!
//! [`schedule`] is a pure function of a cluster snapshot. It filters the nodes, picks the one with
//! the best score, breaks ties by name, and considers preemption if no node fits. An unsupported
//! constraint makes the Pod unschedulable with a message that names the field.
//!
//! | Step | Modules |
//! |---|---|
//! | Tracking and ordering Pods | [`pods`], [`queue`], [`requests`] |
//! | Filtering | [`filter`], [`taint`], [`pod_affinity`], [`spread`], [`claims`] |
//! | Scoring | [`score`] |
//! | Preemption | [`preemption`] |
//!
//! # Examples
//!
//! ```
//! use piecework_scheduler::{Decision, claims::Claims, schedule};
//! use serde_json::{from_value, json};
//! use std::sync::Arc;
//!
//! let node = Arc::new(from_value(json!({
//!     "metadata": {"name": "worker"},
//!     "spec": {},
//!     "status": {
//!         "conditions": [{"type": "Ready", "status": "True"}],
//!         "allocatable": {"cpu": "2", "memory": "4Gi", "pods": "10"}
//!     }
//! }))?);
//! let pod = Arc::new(from_value(json!({
//!     "metadata": {"name": "pi", "namespace": "default"},
//!     "spec": {"containers": [{"name": "pi"}]}
//! }))?);
//!
//! let decisions = schedule(&[node], &[], &[pod], &[], &Claims::default(), &[]);
//! assert!(matches!(&decisions[..], [Decision::Bind { node, .. }] if node == "worker"));
//! # Ok::<(), serde_json::Error>(())
//! ```

mod blockers;
pub mod claims;
pub mod filter;
pub mod pod_affinity;
pub mod pods;
pub mod preemption;
pub mod queue;
pub mod requests;
pub mod score;
pub mod spread;
pub mod taint;

use claims::{Choice, Claims, Readiness};
use filter::{Refusal, Room};
use k8s_openapi::api::{
    core::v1::{Node, Pod},
    policy::v1::PodDisruptionBudget,
};
use piecework_api::pod::{has_ended, node};
use pod_affinity::{Namespaces, Neighbours};
use pods::Placed;
use requests::Demand;
use spread::Spread;
use std::{
    cell::LazyCell,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

#[derive(Debug, Clone)]
pub enum Decision {
    Bind {
        pod: Arc<Pod>,
        node: String,
    },
    /// `node` is the one, but the claims have no volumes yet. They are to get these, or new ones for this node; then the Pod is bound.
    Select {
        pod: Arc<Pod>,
        node: String,
        claims: Vec<Choice>,
    },
    /// There will be room on `node` when the victims, all of lower priority, have left. Until then the Pod waits as if it were
    /// unschedulable. Who leaves for a Pod before this one is not named again.
    Preempt {
        pod: Arc<Pod>,
        node: String,
        victims: Vec<Arc<Pod>>,
        message: String,
    },
    /// `message` is what the condition and the event say.
    Unschedulable {
        pod: Arc<Pod>,
        message: String,
        /// Whether room that it was promised on some node is still to come.
        keeps_promise: bool,
    },
}

impl Decision {
    /// Whom it is about.
    pub fn pod(&self) -> &Arc<Pod> {
        let (Self::Bind { pod, .. } | Self::Select { pod, .. } | Self::Preempt { pod, .. } | Self::Unschedulable { pod, .. }) = self;
        pod
    }
}

/// Decides all `pending` Pods (no nodeName, not ended), each seeing the room and the volumes that the ones before it took. Pods with
/// scheduling gates, of another scheduler, or being deleted get no decision, nor do those whose volume is being bound.
pub fn schedule(
    nodes: &[Arc<Node>],
    placed: &[Arc<Placed>],
    pending: &[Arc<Pod>],
    namespaces: &Namespaces,
    claims: &Claims,
    budgets: &[Arc<PodDisruptionBudget>],
) -> Vec<Decision> {
    let mut rooms: BTreeMap<&str, Room<'_>> = nodes.iter().map(|node| (filter::name(node), Room::of(node))).collect();
    for placed in placed {
        if let Some(room) = rooms.get_mut(placed.node.as_str()) {
            room.place(&placed.pod, &placed.demand);
        }
    }
    let mut queue: Vec<&Arc<Pod>> = pending.iter().filter(|pod| waits(pod)).collect();
    queue.sort_by_cached_key(|pod| queue::Position::of(pod));
    let (mut volumes, mut chosen) = (BTreeSet::new(), BTreeSet::new());
    let mut search = preemption::Search::new(budgets, namespaces);
    let decisions = queue.into_iter().filter_map(|pod| {
        let namespace = pod.metadata.namespace.as_deref();
        // A Pod before this one chooses for a claim of both; the claim's change brings this one back.
        if claims::names(pod).any(|name| chosen.contains(&(namespace, name))) {
            return None;
        }
        let decision = decide(pod, &mut rooms, namespaces, claims, &mut volumes, &mut search);
        if let Some(Decision::Select { claims, .. }) = &decision {
            chosen.extend(claims.iter().filter_map(|(claim, _)| Some((namespace, claim.metadata.name.clone()?))));
        }
        decision
    });
    decisions.collect()
}

/// The name of the scheduler that Pods ask for by default.
pub const SCHEDULER_NAME: &str = "default-scheduler";

/// Whether the Pod is waiting for this scheduler.
pub fn waits(pod: &Pod) -> bool {
    let Some(spec) = pod.spec.as_ref() else { return false };
    node(pod).is_none()
        && !has_ended(pod)
        && pod.metadata.deletion_timestamp.is_none()
        && spec.scheduling_gates.iter().flatten().next().is_none()
        && spec.scheduler_name.as_deref().is_none_or(|name| name == SCHEDULER_NAME)
}

/// What keeps a Pod from a node and can pass when others leave.
const PASSING: [&str; 4] = [claims::TAKEN, spread::UNEVEN, pod_affinity::AWAY, pod_affinity::REPELLED];

/// `volumes`: those that Pods before this one get.
fn decide<'a>(
    pod: &'a Arc<Pod>,
    rooms: &mut BTreeMap<&'a str, Room<'a>>,
    namespaces: &Namespaces,
    claims: &Claims,
    volumes: &mut BTreeSet<String>,
    search: &mut preemption::Search<'a>,
) -> Option<Decision> {
    let unschedulable = |message, keeps_promise| Some(Decision::Unschedulable { pod: pod.clone(), message, keeps_promise });
    if rooms.is_empty() {
        return unschedulable("no nodes available to schedule pods".into(), false);
    }
    if let Some(field) = filter::not_built(pod) {
        return unschedulable(format!("0/{} nodes are available: {field} is not supported by this scheduler.", rooms.len()), false);
    }
    let demand = Demand::of(pod);
    match claims.readiness(pod) {
        Readiness::Ready => {}
        Readiness::Waiting => {
            let room = claims.selected(pod).and_then(|node| rooms.get_mut(node))?;
            // Otherwise it waits in vain, and is told why.
            if filter::refusal(pod, &demand, room).is_none() && claims.find(pod, room.node, volumes).is_ok() {
                // The Pods behind this one in the queue must not take its room meanwhile.
                room.place(pod, &demand);
                return None;
            }
        }
        Readiness::Refused(why) => {
            let message = format!("0/{} nodes are available: {why}.", rooms.len());
            return match search.choose(pod, &demand, rooms, &BTreeSet::new(), |_| Ok(Vec::new())) {
                Ok(_) => unschedulable(message, false),
                Err(none) => unschedulable(format!("{message} preemption: {}", none.why), none.keeps_promise),
            };
        }
    }
    // Each looks at every Pod that is there. Where there is no room nobody asks them, so a crowd that waits for room costs little.
    let neighbours = LazyCell::new(|| Neighbours::of(pod, rooms, namespaces));
    let spread = LazyCell::new(|| Spread::of(pod, rooms));
    let taken = claims.is_taken(pod, rooms).then_some(claims::TAKEN);
    let placement = |room: &Room<'_>| {
        let storage = || claims.find(pod, room.node, volumes).err();
        taken.or_else(storage).or_else(|| spread.refusal(room)).or_else(|| neighbours.refusal(room))
    };
    let (mut refusals, mut curable) = (Reasons::default(), BTreeSet::new());
    let mut best: Option<(score::Score, &str)> = None;
    for (name, room) in rooms.iter() {
        let refusal = filter::refusal(pod, &demand, room)
            .or_else(|| placement(room).map(|reason| Refusal { reasons: vec![reason.to_owned()], curable: PASSING.contains(&reason) }));
        let Some(refusal) = refusal else {
            let candidate = (score::score(pod, &demand, room, &neighbours, &spread), *name);
            // Names ascend, so the first of equal scores stays.
            if best.as_ref().is_none_or(|best| candidate.0 > best.0) {
                best = Some(candidate);
            }
            continue;
        };
        if refusal.curable {
            curable.insert(*name);
        }
        refusal.reasons.into_iter().for_each(|reason| refusals.add(reason));
    }
    if let Some(name) = best.map(|(_, name)| name) {
        let mut choices = Vec::new();
        if let Some(room) = rooms.get_mut(name) {
            room.place(pod, &demand);
            // As a moment ago, when the node was looked at.
            choices = claims.find(pod, room.node, volumes).unwrap_or_default();
        }
        volumes.extend(choices.iter().filter_map(|(_, volume)| volume.as_ref()?.metadata.name.clone()));
        let (pod, node) = (pod.clone(), name.to_owned());
        return Some(if choices.is_empty() { Decision::Bind { pod, node } } else { Decision::Select { pod, node, claims: choices } });
    }
    let message = refusals.told(rooms.len());
    let find_blockers = |room: &Room<'a>| match placement(room) {
        None => Ok(Vec::new()),
        Some(reason) if PASSING.contains(&reason) && claims.find(pod, room.node, volumes).is_ok() => {
            blockers::find(pod, room, rooms, namespaces, claims).ok_or(reason)
        }
        Some(reason) => Err(reason),
    };
    let victims = search.choose(pod, &demand, rooms, &curable, find_blockers);
    // The Pods behind this one in the queue must not take the room that becomes free for it.
    let promised = match &victims {
        Ok(victims) => Some(victims.node),
        Err(none) => preemption::nominated(pod).filter(|_| none.keeps_promise),
    };
    if let Some(room) = promised.and_then(|node| rooms.get_mut(node)) {
        room.promise(pod, &demand);
    }
    match victims {
        Ok(victims) => Some(Decision::Preempt { pod: pod.clone(), node: victims.node.to_owned(), victims: victims.pods, message }),
        Err(none) => unschedulable(format!("{message} preemption: {}", none.why), none.keeps_promise),
    }
}

/// Why nodes are not the one, with the number of nodes for each reason.
#[derive(Default)]
pub(crate) struct Reasons(BTreeMap<String, usize>);

impl Reasons {
    pub(crate) fn add(&mut self, reason: String) {
        *self.0.entry(reason).or_default() += 1;
    }

    /// Sorted as texts, numbers first, as upstream does it.
    pub(crate) fn told(self, nodes: usize) -> String {
        let mut reasons: Vec<String> = self.0.into_iter().map(|(reason, count)| format!("{count} {reason}")).collect();
        reasons.sort();
        format!("0/{nodes} nodes are available: {}.", reasons.join(", "))
    }
}

#[cfg(test)]
mod tests;
