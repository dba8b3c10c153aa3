//! The life of nodes: silence makes a node unknown, its state becomes taints, taints move Pods away (spec/jobs.md 9.7).
//!
//! In: all nodes, for how long each has been silent, the Pods on them, when a node was last given up. Out: steps for each node. Never: a
//! clock, a look-up; the end of a Pod (its agent, or the Pod garbage collector, does that).

use crate::{job::pods, ownership::ObjectRef};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::{
    api::core::v1::{Node, NodeCondition, Pod, Taint},
    apimachinery::pkg::apis::meta::v1::Time,
};
use piecework_api::{pod::condition as pod_condition, time::whole_seconds, toleration};
use std::sync::Arc;

/// A node that was not heard of for so long is unknown, unless something else is said.
pub const SILENCE: SignedDuration = SignedDuration::from_secs(50);
/// At most one node is given up in this time: an outage of the network looks like the loss of all nodes.
pub const BETWEEN_LOSSES: SignedDuration = SignedDuration::from_secs(10);
/// The same while most nodes of a large cluster are lost.
pub const BETWEEN_LOSSES_IN_AN_OUTAGE: SignedDuration = SignedDuration::from_secs(100);
/// From so many nodes on a cluster is large: in an outage smaller ones give up none.
pub const LARGE: usize = 51;
/// Hundredths of the nodes that are lost in an outage.
pub const OUTAGE_PERCENT: usize = 55;
/// By how much the clocks of servers may differ.
const CLOCK_DIFFERENCE: SignedDuration = SignedDuration::from_secs(60);

pub const NOT_READY: &str = "node.kubernetes.io/not-ready";
pub const UNREACHABLE: &str = "node.kubernetes.io/unreachable";
/// Of a node that somebody cordoned, as `spec.unschedulable` says.
pub const CORDONED: &str = "node.kubernetes.io/unschedulable";
/// Set by an administrator who knows that the machine is off (9.8).
pub const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";
/// Message of DisruptionTarget/DeletionByTaintManager.
pub const EVICTION_MESSAGE: &str = "Taint manager: deleting due to NoExecute taint";

const NO_SCHEDULE: &str = "NoSchedule";
const NO_EXECUTE: &str = "NoExecute";

/// What the agent of a node reports, by its Ready condition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    Ready,
    NotReady,
    Unknown,
}

/// One node and what is known about it.
#[derive(Debug, Clone)]
pub struct Seen {
    pub node: Arc<Node>,
    /// Since its Lease or its status was last seen to change, by a clock that does not jump.
    pub silent: SignedDuration,
    /// Since this controller first saw it, by the same clock.
    pub known: SignedDuration,
    /// The Pods bound to it.
    pub pods: Vec<Arc<Pod>>,
}

/// What to do about one node.
#[derive(Debug, Clone, PartialEq)]
pub enum Step {
    /// Strategic patch of `nodes/status`: these conditions (merged by type). The node goes from Ready to something else: `lost` tells it
    /// so.
    Conditions { node: ObjectRef, conditions: Vec<NodeCondition>, lost: bool },
    /// The whole list of taints, on the resourceVersion of the node that was seen. `given_up`: it gains the one that moves Pods away.
    Taints { node: ObjectRef, taints: Vec<Taint>, given_up: bool },
    /// Condition DisruptionTarget/DeletionByTaintManager, then DELETE.
    Evict(ObjectRef),
}

#[derive(Debug, Clone, Default, PartialEq)]
pub struct Plan {
    pub steps: Vec<Step>,
    /// Look again then, if nothing happens before.
    pub again: Option<Timestamp>,
}

/// What the Ready condition says; a node that never reported is unknown.
pub fn state(node: &Node) -> State {
    match ready(node).map(|ready| ready.status.as_str()) {
        Some("True") => State::Ready,
        Some("False") => State::NotReady,
        _ => State::Unknown,
    }
}

fn ready(node: &Node) -> Option<&NodeCondition> {
    condition(node, "Ready")
}

fn condition<'a>(node: &'a Node, type_: &str) -> Option<&'a NodeCondition> {
    node.status.as_ref()?.conditions.iter().flatten().find(|condition| condition.type_ == type_)
}

/// Keys of the taints that keep further Pods away: the node's pressures ask for them, or who cordoned it.
pub fn closed(node: &Node) -> Vec<&'static str> {
    let cordoned = node.spec.as_ref().and_then(|spec| spec.unschedulable) == Some(true);
    toleration::pressures(node).chain(cordoned.then_some(CORDONED)).collect()
}

/// `silence`: how long a node may be silent. `given_up`: when a node was last given up.
pub fn reconcile(seen: &[Seen], silence: SignedDuration, given_up: Option<Timestamp>, now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    let mut budget = Budget::of(seen, silence, given_up, now);
    for seen in seen {
        let node = ObjectRef::of(&seen.node.metadata);
        let known = state(&seen.node) != State::Unknown || ready(&seen.node).is_none();
        if known && seen.silent >= silence {
            let lost = state(&seen.node) == State::Ready;
            plan.steps.push(Step::Conditions { node: node.clone(), conditions: unknown(&seen.node, now), lost });
        }
        let current = current(&seen.node);
        // One that has just been registered is about to report for the first time.
        let new = ready(&seen.node).is_none() && seen.silent < silence;
        let taints = if new { current.clone() } else { taints(&seen.node, state_by_now(seen, silence), &mut budget, now) };
        if taints != current {
            let given_up = taints.iter().any(|taint| moves(taint) && !current.contains(taint));
            plan.steps.push(Step::Taints { node, taints: taints.clone(), given_up });
        }
        // Only by taints that are there and stay: one that is written now counts from the next look on.
        let standing = current.into_iter().filter(|taint| taint.effect == NO_EXECUTE && taints.contains(taint));
        // A controller that has just begun does not know for how long nobody listened: the node has its time to be heard.
        let standing: Vec<Taint> = standing.filter(|taint| !moves(taint) || seen.known >= silence).collect();
        evict(&seen.pods, &standing, &taints, now, &mut plan);
    }
    plan.again = plan.again.into_iter().chain(budget.again).min();
    plan
}

/// Silence counts before the condition that says so is seen to be written.
fn state_by_now(seen: &Seen, silence: SignedDuration) -> State {
    if seen.silent >= silence { State::Unknown } else { state(&seen.node) }
}

/// What the agent reported, as unknown. Conditions that are so already keep their times.
fn unknown(node: &Node, now: Timestamp) -> Vec<NodeCondition> {
    let known = node.status.as_ref().and_then(|status| status.conditions.as_deref()).unwrap_or_default();
    let time = Some(Time(whole_seconds(now)));
    ["Ready", "MemoryPressure", "DiskPressure", "PIDPressure"]
        .into_iter()
        .filter_map(|type_| {
            let old = known.iter().find(|condition| condition.type_ == type_);
            let (reason, message) = match old {
                Some(_) => ("NodeStatusUnknown", "Kubelet stopped posting node status."),
                None => ("NodeStatusNeverUpdated", "Kubelet never posted node status."),
            };
            let heartbeat = old.map_or(node.metadata.creation_timestamp.clone(), |old| old.last_heartbeat_time.clone());
            (old.is_none_or(|old| old.status != "Unknown")).then(|| NodeCondition {
                type_: type_.into(),
                status: "Unknown".into(),
                reason: Some(reason.into()),
                message: Some(message.into()),
                last_heartbeat_time: heartbeat,
                last_transition_time: time.clone(),
            })
        })
        .collect()
}

fn current(node: &Node) -> Vec<Taint> {
    node.spec.as_ref().and_then(|spec| spec.taints.clone()).unwrap_or_default()
}

/// A taint of this controller by which Pods leave a node.
fn moves(taint: &Taint) -> bool {
    taint.effect == NO_EXECUTE && [NOT_READY, UNREACHABLE].contains(&taint.key.as_str())
}

/// Whether the clock was set back since then. What counts from there would wait for hours.
fn is_ahead(then: Timestamp, now: Timestamp) -> bool {
    then.duration_since(now) > CLOCK_DIFFERENCE
}

/// The taints that the node's state asks for; those of others stay as they are.
fn taints(node: &Node, state: State, budget: &mut Budget, now: Timestamp) -> Vec<Taint> {
    let mut taints = current(node);
    let wanted = match state {
        State::Ready => None,
        State::NotReady => Some(NOT_READY),
        State::Unknown => Some(UNREACHABLE),
    };
    let ours = |taint: &Taint| {
        [NOT_READY, UNREACHABLE].contains(&taint.key.as_str()) && [NO_SCHEDULE, NO_EXECUTE].contains(&taint.effect.as_str())
    };
    let time = Some(Time(whole_seconds(now)));
    for taint in taints.iter_mut().filter(|taint| ours(taint) && taint.time_added.as_ref().is_some_and(|added| is_ahead(added.0, now))) {
        taint.time_added = time.clone();
    }
    let given_up = taints.iter().find(|taint| moves(taint)).cloned();
    taints.retain(|taint| !ours(taint) || wanted == Some(taint.key.as_str()) && !(taint.effect == NO_EXECUTE && budget.outage));
    let closed = closed(node);
    let closes = |taint: &Taint| {
        taint.effect == NO_SCHEDULE && (taint.key == CORDONED || toleration::PRESSURES.iter().any(|(_, key)| *key == taint.key))
    };
    taints.retain(|taint| !closes(taint) || closed.contains(&taint.key.as_str()));
    for key in closed {
        if !taints.iter().any(|taint| closes(taint) && taint.key == key) {
            taints.push(Taint { key: key.into(), effect: NO_SCHEDULE.into(), time_added: time.clone(), value: None });
        }
    }
    // One that a user set does not say since when it holds; tolerations are counted from when it is first seen.
    taints
        .iter_mut()
        .filter(|taint| taint.effect == NO_EXECUTE && taint.time_added.is_none())
        .for_each(|taint| taint.time_added = time.clone());
    let Some(key) = wanted else { return taints };
    let has = |taints: &[Taint], effect: &str| taints.iter().any(|taint| taint.key == key && taint.effect == effect);
    let taint = |effect: &str| Taint { key: key.into(), effect: effect.into(), time_added: time.clone(), value: None };
    if !has(&taints, NO_SCHEDULE) {
        taints.push(taint(NO_SCHEDULE));
    }
    // One kind in place of the other is no further loss, and tolerations do not begin again.
    if !has(&taints, NO_EXECUTE) && !budget.outage && (given_up.is_some() || budget.take(now)) {
        taints.push(Taint { time_added: given_up.and_then(|earlier| earlier.time_added).or_else(|| time.clone()), ..taint(NO_EXECUTE) });
    }
    taints
}

/// How many nodes may still be given up (9.7, "Mass failure protection").
struct Budget {
    between: Option<SignedDuration>,
    last: Option<Timestamp>,
    /// All nodes are lost: it is this controller that is cut off, and nobody is given up.
    outage: bool,
    /// When one more may be given up that had to wait.
    again: Option<Timestamp>,
}

impl Budget {
    fn of(seen: &[Seen], silence: SignedDuration, last: Option<Timestamp>, now: Timestamp) -> Self {
        let lost = seen.iter().filter(|seen| state_by_now(seen, silence) != State::Ready).count();
        let mostly = lost > 2 && lost * 100 >= seen.len() * OUTAGE_PERCENT;
        let between = match (mostly, seen.len() >= LARGE) {
            (false, _) => Some(BETWEEN_LOSSES),
            (true, true) => Some(BETWEEN_LOSSES_IN_AN_OUTAGE),
            (true, false) => None,
        };
        // A clock that was set back must not stop it.
        Budget { between, last: last.filter(|last| *last <= now), outage: lost == seen.len(), again: None }
    }

    fn take(&mut self, now: Timestamp) -> bool {
        let Some(between) = self.between else { return false };
        if let Some(next) = self.last.and_then(|last| last.checked_add(between).ok()).filter(|next| *next > now) {
            self.again = Some(next);
            return false;
        }
        self.last = Some(now);
        true
    }
}

/// Pods that have ended stay; the others leave when their tolerations do not cover the taints, or no longer.
fn evict(all: &[Arc<Pod>], standing: &[Taint], of_node: &[Taint], now: Timestamp, plan: &mut Plan) {
    if standing.is_empty() {
        return;
    }
    for pod in all.iter().filter(|pod| pods::active(pod)) {
        match leaves(pod, standing, of_node, now) {
            Some(at) if at <= now => plan.steps.push(Step::Evict(ObjectRef::of(&pod.metadata))),
            Some(at) => plan.again = Some(plan.again.map_or(at, |again| again.min(at))),
            None => {}
        }
    }
}

/// When the Pod has to leave: at once by a taint that it does not tolerate, else at the first end of its tolerations, which begin when both
/// the taint and the Pod are there. None: never.
fn leaves(pod: &Pod, standing: &[Taint], of_node: &[Taint], now: Timestamp) -> Option<Timestamp> {
    let tolerations = pod.spec.as_ref().and_then(|spec| spec.tolerations.as_deref()).unwrap_or_default();
    let covering = |taint: &Taint| tolerations.iter().find(|toleration| toleration::tolerates(toleration, taint));
    let added = |taint: &Taint| taint.time_added.as_ref().map_or(Timestamp::MIN, |time| time.0);
    let came = came(pod);
    let end = |taint: &Taint| {
        // No Pod comes to a node that is lost.
        let mut since = if moves(taint) && is_ahead(came, now) { added(taint) } else { added(taint).max(came) };
        // The taint may have the time of the one that it has replaced. Under that no time ran for a Pod that tolerates it for ever.
        let other = Taint { key: if taint.key == NOT_READY { UNREACHABLE } else { NOT_READY }.into(), ..taint.clone() };
        if moves(taint) && covering(&other).is_some_and(|toleration| toleration.toleration_seconds.is_none()) {
            since = of_node.iter().filter(|twin| twin.key == taint.key).map(added).fold(since, Timestamp::max);
        }
        let Some(covering) = covering(taint) else { return Some(Timestamp::MIN) };
        let seconds = covering.toleration_seconds?;
        Some(since.checked_add(SignedDuration::from_secs(seconds.max(0))).unwrap_or(Timestamp::MAX))
    };
    standing.iter().filter_map(end).min()
}

/// Since when the Pod is on its node.
fn came(pod: &Pod) -> Timestamp {
    let bound = pod_condition(pod, "PodScheduled").filter(|condition| condition.status == "True");
    bound.and_then(|condition| condition.last_transition_time.as_ref()).map_or_else(|| pods::created(pod), |time| time.0)
}

#[cfg(test)]
mod tests;
