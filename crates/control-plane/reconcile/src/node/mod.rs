//! Node lifecycle decisions (spec/jobs.md 9.7).
//!
//! A node that misses its heartbeats becomes `Unknown`, its conditions are mapped to taints, and
//! `NoExecute` taints evict Pods. The node agent or the Pod garbage collector then terminates them.
//! A temporary node never returns, so it is removed instead.

use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::{
    api::core::v1::{Node, NodeCondition, Pod, Taint},
    apimachinery::pkg::apis::meta::v1::Time,
};
use piecework_api::{
    node_labels::{has_departed, is_temporary},
    pod::condition as pod_condition,
    time::truncate_to_seconds,
    toleration,
};

use crate::{job::pods, ownership::ObjectRef};

/// The default time without a heartbeat after which a node becomes `Unknown`.
pub const DEFAULT_GRACE_PERIOD: SignedDuration = SignedDuration::from_secs(50);
/// Minimum interval between tainting nodes `NoExecute`, since a network outage looks like every
/// node failing.
pub const EVICTION_INTERVAL: SignedDuration = SignedDuration::from_secs(10);
/// The interval used while most nodes of a large cluster are unhealthy.
pub const OUTAGE_EVICTION_INTERVAL: SignedDuration = SignedDuration::from_secs(100);
/// Clusters with fewer nodes stop adding `NoExecute` taints during a partial outage.
pub const LARGE_CLUSTER_NODES: usize = 51;
/// The percentage of unhealthy nodes that counts as a partial outage.
pub const OUTAGE_PERCENT: usize = 55;
/// The tolerated clock skew between servers.
const MAX_CLOCK_SKEW: SignedDuration = SignedDuration::from_secs(60);

/// The taint key for a node whose Ready condition is `False`.
pub const NOT_READY: &str = "node.kubernetes.io/not-ready";
/// The taint key for a node whose Ready condition is `Unknown`.
pub const UNREACHABLE: &str = "node.kubernetes.io/unreachable";
/// The taint key that mirrors `spec.unschedulable`.
pub const CORDONED: &str = "node.kubernetes.io/unschedulable";
/// The taint key with which an administrator declares a node shut down (9.8).
pub const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";
/// Message of DisruptionTarget/DeletionByTaintManager.
pub const EVICTION_MESSAGE: &str = "Taint manager: deleting due to NoExecute taint";

const NO_SCHEDULE: &str = "NoSchedule";
const NO_EXECUTE: &str = "NoExecute";

/// The status of a node's Ready condition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Readiness {
    Ready,
    NotReady,
    Unknown,
}

/// A node as observed by the controller.
#[derive(Debug, Clone)]
pub struct ObservedNode {
    pub node: Arc<Node>,
    /// Monotonic time since its Lease or status was last seen to change.
    pub since_heartbeat: SignedDuration,
    /// Monotonic time since this controller first saw it.
    pub observed_for: SignedDuration,
    /// The Pods bound to it.
    pub pods: Vec<Arc<Pod>>,
}

/// An action on a node or one of its Pods.
#[derive(Debug, Clone, PartialEq)]
pub enum NodeStep {
    /// Merges these conditions into `nodes/status` with a strategic patch. `was_ready` marks a
    /// transition away from Ready.
    Conditions { node: ObjectRef, conditions: Vec<NodeCondition>, was_ready: bool },
    /// Replaces the taints, conditional on the observed resourceVersion. `starts_eviction` is true
    /// if a not-ready or unreachable `NoExecute` taint is added.
    Taints { node: ObjectRef, taints: Vec<Taint>, starts_eviction: bool },
    /// Sets `DisruptionTarget` with reason `DeletionByTaintManager`, then deletes the Pod.
    Evict(ObjectRef),
    /// Fails and deletes the unfinished Pods of a temporary node as the Pod garbage collector
    /// would, but without its delay. Then deletes the Node.
    Remove { node: ObjectRef, pods: Vec<Arc<Pod>> },
}

/// The actions computed for all nodes.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Plan {
    pub steps: Vec<NodeStep>,
    /// When to reconcile again if nothing changes.
    pub requeue_at: Option<Timestamp>,
}

/// Returns the node's readiness. A node that never reported is `Unknown`.
pub fn readiness(node: &Node) -> Readiness {
    match find_ready_condition(node).map(|ready| ready.status.as_str()) {
        Some("True") => Readiness::Ready,
        Some("False") => Readiness::NotReady,
        _ => Readiness::Unknown,
    }
}

fn find_ready_condition(node: &Node) -> Option<&NodeCondition> {
    find_condition(node, "Ready")
}

fn find_condition<'a>(node: &'a Node, type_: &str) -> Option<&'a NodeCondition> {
    node.status.as_ref()?.conditions.iter().flatten().find(|condition| condition.type_ == type_)
}

/// Returns the `NoSchedule` taint keys required by the node's pressure conditions and cordon.
pub fn compute_no_schedule_keys(node: &Node) -> Vec<&'static str> {
    let cordoned = node.spec.as_ref().and_then(|spec| spec.unschedulable) == Some(true);
    toleration::pressure_taints(node).chain(cordoned.then_some(CORDONED)).collect()
}

/// Plans condition updates, taints and evictions for all nodes.
///
/// `grace_period` is the heartbeat timeout. `last_eviction` is when a step with `starts_eviction`
/// was last applied.
pub fn reconcile(
    observed: &[ObservedNode],
    grace_period: SignedDuration,
    last_eviction: Option<Timestamp>,
    now: Timestamp,
) -> Plan {
    let mut plan = Plan::default();
    let mut limiter = EvictionLimiter::new(observed, grace_period, last_eviction, now);
    for observed in observed {
        let node = ObjectRef::from_meta(&observed.node.metadata);
        let is_silent = observed.since_heartbeat >= grace_period;
        if has_departed(&observed.node) || (is_temporary(&observed.node) && is_silent) {
            let unfinished = observed.pods.iter().filter(|pod| !pods::has_terminated(pod));
            plan.steps.push(NodeStep::Remove { node, pods: unfinished.cloned().collect() });
            continue;
        }
        let can_become_unknown = readiness(&observed.node) != Readiness::Unknown
            || find_ready_condition(&observed.node).is_none();
        if can_become_unknown && is_silent {
            let was_ready = readiness(&observed.node) == Readiness::Ready;
            plan.steps.push(NodeStep::Conditions {
                node: node.clone(),
                conditions: build_unknown_conditions(&observed.node, now),
                was_ready,
            });
        }
        let current = current_taints(&observed.node);
        // Give a newly registered node time to report.
        let is_new = find_ready_condition(&observed.node).is_none()
            && observed.since_heartbeat < grace_period;
        let taints = if is_new {
            current.clone()
        } else {
            compute_desired_taints(
                &observed.node,
                compute_effective_readiness(observed, grace_period),
                &mut limiter,
                now,
            )
        };
        if taints != current {
            let starts_eviction =
                taints.iter().any(|taint| is_eviction_taint(taint) && !current.contains(taint));
            plan.steps.push(NodeStep::Taints { node, taints: taints.clone(), starts_eviction });
        }
        // Only stored taints that remain cause evictions. New ones take effect in the next
        // reconciliation.
        let effective = current
            .into_iter()
            .filter(|taint| taint.effect == NO_EXECUTE && taints.contains(taint));
        // After a controller start, give the node a full grace period to send a heartbeat.
        let effective: Vec<Taint> = effective
            .filter(|taint| !is_eviction_taint(taint) || observed.observed_for >= grace_period)
            .collect();
        plan_evictions(&observed.pods, &effective, &taints, now, &mut plan);
    }
    plan.requeue_at = plan.requeue_at.into_iter().chain(limiter.requeue_at).min();
    plan
}

/// Treats an expired heartbeat as `Unknown` even before the cached condition says so.
fn compute_effective_readiness(observed: &ObservedNode, grace_period: SignedDuration) -> Readiness {
    if observed.since_heartbeat >= grace_period {
        Readiness::Unknown
    } else {
        readiness(&observed.node)
    }
}

/// Returns the agent-reported conditions set to `Unknown`, omitting those that already are.
fn build_unknown_conditions(node: &Node, now: Timestamp) -> Vec<NodeCondition> {
    let existing =
        node.status.as_ref().and_then(|status| status.conditions.as_deref()).unwrap_or_default();
    let time = Some(Time(truncate_to_seconds(now)));
    ["Ready", "MemoryPressure", "DiskPressure", "PIDPressure"]
        .into_iter()
        .filter_map(|type_| {
            let old = existing.iter().find(|condition| condition.type_ == type_);
            let (reason, message) = match old {
                Some(_) => ("NodeStatusUnknown", "Kubelet stopped posting node status."),
                None => ("NodeStatusNeverUpdated", "Kubelet never posted node status."),
            };
            let heartbeat = old.map_or(node.metadata.creation_timestamp.clone(), |old| {
                old.last_heartbeat_time.clone()
            });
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

fn current_taints(node: &Node) -> Vec<Taint> {
    node.spec.as_ref().and_then(|spec| spec.taints.clone()).unwrap_or_default()
}

/// Returns whether this is a not-ready or unreachable `NoExecute` taint.
fn is_eviction_taint(taint: &Taint) -> bool {
    taint.effect == NO_EXECUTE && [NOT_READY, UNREACHABLE].contains(&taint.key.as_str())
}

/// Detects a timestamp from before the clock was set back, which could otherwise delay eviction for
/// hours.
fn is_in_future(time: Timestamp, now: Timestamp) -> bool {
    time.duration_since(now) > MAX_CLOCK_SKEW
}

/// Returns the taints that the node should have, preserving those managed by others.
fn compute_desired_taints(
    node: &Node,
    state: Readiness,
    limiter: &mut EvictionLimiter,
    now: Timestamp,
) -> Vec<Taint> {
    let mut taints = current_taints(node);
    let desired_key = match state {
        Readiness::Ready => None,
        Readiness::NotReady => Some(NOT_READY),
        Readiness::Unknown => Some(UNREACHABLE),
    };
    let is_readiness_taint = |taint: &Taint| {
        [NOT_READY, UNREACHABLE].contains(&taint.key.as_str())
            && [NO_SCHEDULE, NO_EXECUTE].contains(&taint.effect.as_str())
    };
    let time = Some(Time(truncate_to_seconds(now)));
    for taint in taints.iter_mut().filter(|taint| {
        is_readiness_taint(taint)
            && taint.time_added.as_ref().is_some_and(|added| is_in_future(added.0, now))
    }) {
        taint.time_added = time.clone();
    }
    let previous = taints.iter().find(|taint| is_eviction_taint(taint)).cloned();
    taints.retain(|taint| {
        !is_readiness_taint(taint)
            || desired_key == Some(taint.key.as_str())
                && !(taint.effect == NO_EXECUTE && limiter.full_outage)
    });
    let no_schedule_keys = compute_no_schedule_keys(node);
    let is_scheduling_taint = |taint: &Taint| {
        taint.effect == NO_SCHEDULE
            && (taint.key == CORDONED
                || toleration::PRESSURE_TAINTS.iter().any(|(_, key)| *key == taint.key))
    };
    taints.retain(|taint| {
        !is_scheduling_taint(taint) || no_schedule_keys.contains(&taint.key.as_str())
    });
    for key in no_schedule_keys {
        if !taints.iter().any(|taint| is_scheduling_taint(taint) && taint.key == key) {
            taints.push(Taint {
                key: key.into(),
                effect: NO_SCHEDULE.into(),
                time_added: time.clone(),
                value: None,
            });
        }
    }
    // User taints may lack `timeAdded`. Start their toleration period when they are first seen.
    taints
        .iter_mut()
        .filter(|taint| taint.effect == NO_EXECUTE && taint.time_added.is_none())
        .for_each(|taint| taint.time_added = time.clone());
    let Some(key) = desired_key else { return taints };
    let has_taint = |taints: &[Taint], effect: &str| {
        taints.iter().any(|taint| taint.key == key && taint.effect == effect)
    };
    let taint = |effect: &str| Taint {
        key: key.into(),
        effect: effect.into(),
        time_added: time.clone(),
        value: None,
    };
    if !has_taint(&taints, NO_SCHEDULE) {
        taints.push(taint(NO_SCHEDULE));
    }
    // Swapping not-ready and unreachable is not rate-limited and does not restart tolerations.
    if !has_taint(&taints, NO_EXECUTE)
        && !limiter.full_outage
        && (previous.is_some() || limiter.try_acquire(now))
    {
        taints.push(Taint {
            time_added: previous.and_then(|earlier| earlier.time_added).or_else(|| time.clone()),
            ..taint(NO_EXECUTE)
        });
    }
    taints
}

/// Rate-limits adding `NoExecute` taints to nodes (9.7, "Mass failure protection").
struct EvictionLimiter {
    interval: Option<SignedDuration>,
    last: Option<Timestamp>,
    /// Every node is unhealthy. The controller is probably partitioned, so nothing is evicted.
    full_outage: bool,
    /// When the next throttled node can be tainted.
    requeue_at: Option<Timestamp>,
}

impl EvictionLimiter {
    fn new(
        observed: &[ObservedNode],
        grace_period: SignedDuration,
        last: Option<Timestamp>,
        now: Timestamp,
    ) -> Self {
        let unhealthy = observed
            .iter()
            .filter(|observed| {
                compute_effective_readiness(observed, grace_period) != Readiness::Ready
            })
            .count();
        let partial_outage = unhealthy > 2 && unhealthy * 100 >= observed.len() * OUTAGE_PERCENT;
        let interval = match (partial_outage, observed.len() >= LARGE_CLUSTER_NODES) {
            (false, _) => Some(EVICTION_INTERVAL),
            (true, true) => Some(OUTAGE_EVICTION_INTERVAL),
            (true, false) => None,
        };
        // Ignore a future timestamp left by a clock step.
        EvictionLimiter {
            interval,
            last: last.filter(|last| *last <= now),
            full_outage: unhealthy == observed.len(),
            requeue_at: None,
        }
    }

    fn try_acquire(&mut self, now: Timestamp) -> bool {
        let Some(interval) = self.interval else { return false };
        if let Some(next) =
            self.last.and_then(|last| last.checked_add(interval).ok()).filter(|next| *next > now)
        {
            self.requeue_at = Some(next);
            return false;
        }
        self.last = Some(now);
        true
    }
}

/// Evicts active Pods whose tolerations are missing or expired.
fn plan_evictions(
    node_pods: &[Arc<Pod>],
    effective: &[Taint],
    node_taints: &[Taint],
    now: Timestamp,
    plan: &mut Plan,
) {
    if effective.is_empty() {
        return;
    }
    for pod in node_pods.iter().filter(|pod| pods::is_active(pod)) {
        match compute_eviction_time(pod, effective, node_taints, now) {
            Some(at) if at <= now => {
                plan.steps.push(NodeStep::Evict(ObjectRef::from_meta(&pod.metadata)))
            }
            Some(at) => {
                plan.requeue_at = Some(plan.requeue_at.map_or(at, |requeue_at| requeue_at.min(at)))
            }
            None => {}
        }
    }
}

/// Returns when the Pod must be evicted, or `None` for never.
///
/// An untolerated taint evicts immediately. A toleration period starts once both the taint and the
/// Pod are on the node.
fn compute_eviction_time(
    pod: &Pod,
    effective: &[Taint],
    node_taints: &[Taint],
    now: Timestamp,
) -> Option<Timestamp> {
    let tolerations =
        pod.spec.as_ref().and_then(|spec| spec.tolerations.as_deref()).unwrap_or_default();
    let covering = |taint: &Taint| {
        tolerations.iter().find(|toleration| toleration::tolerates(toleration, taint))
    };
    let time_added =
        |taint: &Taint| taint.time_added.as_ref().map_or(Timestamp::MIN, |time| time.0);
    let scheduled_at = scheduled_at(pod);
    let expiry = |taint: &Taint| {
        // Pods are not scheduled to unhealthy nodes, so a future time means the clock was set back.
        let mut since = if is_eviction_taint(taint) && is_in_future(scheduled_at, now) {
            time_added(taint)
        } else {
            time_added(taint).max(scheduled_at)
        };
        // A swapped taint inherits `timeAdded`. Exclude time spent under a taint that the Pod
        // tolerates indefinitely.
        let counterpart = Taint {
            key: if taint.key == NOT_READY { UNREACHABLE } else { NOT_READY }.into(),
            ..taint.clone()
        };
        if is_eviction_taint(taint)
            && covering(&counterpart)
                .is_some_and(|toleration| toleration.toleration_seconds.is_none())
        {
            since = node_taints
                .iter()
                .filter(|sibling| sibling.key == taint.key)
                .map(time_added)
                .fold(since, Timestamp::max);
        }
        let Some(covering) = covering(taint) else { return Some(Timestamp::MIN) };
        let seconds = covering.toleration_seconds?;
        Some(since.checked_add(SignedDuration::from_secs(seconds.max(0))).unwrap_or(Timestamp::MAX))
    };
    effective.iter().filter_map(expiry).min()
}

/// Returns when the Pod was bound to its node.
fn scheduled_at(pod: &Pod) -> Timestamp {
    let bound = pod_condition(pod, "PodScheduled").filter(|condition| condition.status == "True");
    bound
        .and_then(|condition| condition.last_transition_time.as_ref())
        .map_or_else(|| pods::creation_time(pod), |time| time.0)
}

#[cfg(test)]
mod tests;
