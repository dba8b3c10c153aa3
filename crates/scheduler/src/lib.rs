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
//! use piecework_scheduler::{SchedulingDecision, claims::Claims, schedule};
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
//! assert!(matches!(&decisions[..], [SchedulingDecision::Bind { node, .. }] if node == "worker"));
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

use std::{
    cell::LazyCell,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use claims::{ClaimReadiness, Claims, VolumeChoice};
use filter::{NodeInfo, NodeRejection};
use k8s_openapi::api::{
    core::v1::{Node, Pod},
    policy::v1::PodDisruptionBudget,
};
use piecework_api::pod::{has_terminated, node};
use pod_affinity::{AffinityState, Namespaces};
use pods::PlacedPod;
use requests::Demand;
use spread::SpreadState;

/// The outcome of scheduling one Pod.
#[derive(Debug, Clone)]
pub enum SchedulingDecision {
    /// Bind the Pod to `node`.
    Bind { pod: Arc<Pod>, node: String },
    /// The Pod fits on `node`, but has unbound claims. Each claim gets the chosen volume, or a new
    /// one provisioned for this node, before the Pod is bound.
    Select { pod: Arc<Pod>, node: String, claims: Vec<VolumeChoice> },
    /// The Pod fits on `node` once the lower-priority `victims` have terminated, and is
    /// unschedulable until then. Victims already chosen for an earlier Pod are not listed again.
    Preempt { pod: Arc<Pod>, node: String, victims: Vec<Arc<Pod>>, message: String },
    /// No node fits. `message` goes into the Pod's condition and Event.
    Unschedulable {
        pod: Arc<Pod>,
        message: String,
        /// Whether the Pod keeps its nominated node, if it has one.
        keeps_nomination: bool,
    },
}

impl SchedulingDecision {
    /// Returns the Pod that the decision applies to.
    pub fn pod(&self) -> &Arc<Pod> {
        let (Self::Bind { pod, .. }
        | Self::Select { pod, .. }
        | Self::Preempt { pod, .. }
        | Self::Unschedulable { pod, .. }) = self;
        pod
    }
}

/// Schedules the `pending` Pods in queue order, accounting for the resources and volumes assigned
/// to earlier ones.
///
/// Returns no decision for Pods that are gated, terminating, assigned to another scheduler, or
/// waiting for a volume to be bound.
pub fn schedule(
    nodes: &[Arc<Node>],
    placed: &[Arc<PlacedPod>],
    pending: &[Arc<Pod>],
    namespaces: &Namespaces,
    claims: &Claims,
    budgets: &[Arc<PodDisruptionBudget>],
) -> Vec<SchedulingDecision> {
    let mut node_infos: BTreeMap<&str, NodeInfo<'_>> =
        nodes.iter().map(|node| (filter::name(node), NodeInfo::new(node))).collect();
    for placed in placed {
        if let Some(node_info) = node_infos.get_mut(placed.node.as_str()) {
            node_info.place(&placed.pod, &placed.demand);
        }
    }
    let mut queue: Vec<&Arc<Pod>> = pending.iter().filter(|pod| needs_scheduling(pod)).collect();
    queue.sort_by_cached_key(|pod| queue::QueuePosition::from_pod(pod));
    let (mut reserved_volumes, mut selected_claims) = (BTreeSet::new(), BTreeSet::new());
    let mut search = preemption::VictimSearch::new(budgets, namespaces);
    let decisions = queue.into_iter().filter_map(|pod| {
        let namespace = pod.metadata.namespace.as_deref();
        // An earlier Pod is selecting a volume for a shared claim. The claim update requeues this
        // Pod.
        if claims::names(pod).any(|name| selected_claims.contains(&(namespace, name))) {
            return None;
        }
        let decision = schedule_pod(
            pod,
            &mut node_infos,
            namespaces,
            claims,
            &mut reserved_volumes,
            &mut search,
        );
        if let Some(SchedulingDecision::Select { claims, .. }) = &decision {
            selected_claims.extend(
                claims
                    .iter()
                    .filter_map(|(claim, _)| Some((namespace, claim.metadata.name.clone()?))),
            );
        }
        decision
    });
    decisions.collect()
}

/// The default value of a Pod's `spec.schedulerName`.
pub const SCHEDULER_NAME: &str = "default-scheduler";

/// Returns whether the Pod is waiting for this scheduler to assign it a node.
pub fn needs_scheduling(pod: &Pod) -> bool {
    let Some(spec) = pod.spec.as_ref() else { return false };
    node(pod).is_none()
        && !has_terminated(pod)
        && pod.metadata.deletion_timestamp.is_none()
        && spec.scheduling_gates.iter().flatten().next().is_none()
        && spec.scheduler_name.as_deref().is_none_or(|name| name == SCHEDULER_NAME)
}

/// Rejection reasons that preemption can resolve.
const RESOLVABLE_REASONS: [&str; 4] = [
    claims::READ_WRITE_ONCE_POD_CONFLICT,
    spread::MAX_SKEW_EXCEEDED,
    pod_affinity::ANTI_AFFINITY_CONFLICT,
    pod_affinity::EXISTING_ANTI_AFFINITY_CONFLICT,
];

/// Schedules one Pod. `reserved_volumes` holds the volumes assigned to earlier Pods in this round.
fn schedule_pod<'a>(
    pod: &'a Arc<Pod>,
    node_infos: &mut BTreeMap<&'a str, NodeInfo<'a>>,
    namespaces: &Namespaces,
    claims: &Claims,
    reserved_volumes: &mut BTreeSet<String>,
    search: &mut preemption::VictimSearch<'a>,
) -> Option<SchedulingDecision> {
    let unschedulable = |message, keeps_nomination| {
        Some(SchedulingDecision::Unschedulable { pod: pod.clone(), message, keeps_nomination })
    };
    if node_infos.is_empty() {
        return unschedulable("no nodes available to schedule pods".into(), false);
    }
    if let Some(field) = filter::find_unsupported_field(pod) {
        return unschedulable(
            format!(
                "0/{} nodes are available: {field} is not supported by this scheduler.",
                node_infos.len()
            ),
            false,
        );
    }
    let demand = Demand::from_pod(pod);
    match claims.check_readiness(pod) {
        ClaimReadiness::Ready => {}
        ClaimReadiness::Waiting => {
            let node_info = claims.selected_node(pod).and_then(|node| node_infos.get_mut(node))?;
            // If the selected node no longer fits, fall through to report the reason.
            if filter::check_node(pod, &demand, node_info).is_none()
                && claims.find_volumes(pod, node_info.node, reserved_volumes).is_ok()
            {
                // Reserve the capacity so that later Pods in the queue cannot take it.
                node_info.place(pod, &demand);
                return None;
            }
        }
        ClaimReadiness::Unschedulable(reason) => {
            let message = format!("0/{} nodes are available: {reason}.", node_infos.len());
            return match search
                .choose(pod, &demand, node_infos, &BTreeSet::new(), |_| Ok(Vec::new()))
            {
                Ok(_) => unschedulable(message, false),
                Err(failure) => unschedulable(
                    format!("{message} preemption: {}", failure.reason),
                    failure.keeps_nomination,
                ),
            };
        }
    }
    // Both scan every placed Pod. Computing them lazily keeps a large backlog cheap when all nodes
    // are full.
    let affinity = LazyCell::new(|| AffinityState::new(pod, node_infos, namespaces));
    let spread = LazyCell::new(|| SpreadState::new(pod, node_infos));
    let claim_in_use = claims
        .has_exclusive_conflict(pod, node_infos)
        .then_some(claims::READ_WRITE_ONCE_POD_CONFLICT);
    let check_placement = |node_info: &NodeInfo<'_>| {
        let check_storage = || claims.find_volumes(pod, node_info.node, reserved_volumes).err();
        claim_in_use
            .or_else(check_storage)
            .or_else(|| spread.check_node(node_info))
            .or_else(|| affinity.check_node(node_info))
    };
    let (mut rejections, mut resolvable) = (ReasonCounts::default(), BTreeSet::new());
    let mut best: Option<(score::Score, &str)> = None;
    for (name, node_info) in node_infos.iter() {
        let rejection = filter::check_node(pod, &demand, node_info).or_else(|| {
            check_placement(node_info).map(|reason| NodeRejection {
                reasons: vec![reason.to_owned()],
                resolvable: RESOLVABLE_REASONS.contains(&reason),
            })
        });
        let Some(rejection) = rejection else {
            let candidate = (score::score_node(pod, &demand, node_info, &affinity, &spread), *name);
            // Nodes are visited in name order, so ties go to the first name.
            if best.as_ref().is_none_or(|best| candidate.0 > best.0) {
                best = Some(candidate);
            }
            continue;
        };
        if rejection.resolvable {
            resolvable.insert(*name);
        }
        rejection.reasons.into_iter().for_each(|reason| rejections.add(reason));
    }
    if let Some(name) = best.map(|(_, name)| name) {
        let mut choices = Vec::new();
        if let Some(node_info) = node_infos.get_mut(name) {
            node_info.place(pod, &demand);
            // The same lookup succeeded during filtering.
            choices =
                claims.find_volumes(pod, node_info.node, reserved_volumes).unwrap_or_default();
        }
        reserved_volumes.extend(
            choices.iter().filter_map(|(_, volume)| volume.as_ref()?.metadata.name.clone()),
        );
        let (pod, node) = (pod.clone(), name.to_owned());
        return Some(if choices.is_empty() {
            SchedulingDecision::Bind { pod, node }
        } else {
            SchedulingDecision::Select { pod, node, claims: choices }
        });
    }
    let message = rejections.into_message(node_infos.len());
    let find_blockers = |node_info: &NodeInfo<'a>| match check_placement(node_info) {
        None => Ok(Vec::new()),
        Some(reason)
            if RESOLVABLE_REASONS.contains(&reason)
                && claims.find_volumes(pod, node_info.node, reserved_volumes).is_ok() =>
        {
            blockers::find(pod, node_info, node_infos, namespaces, claims).ok_or(reason)
        }
        Some(reason) => Err(reason),
    };
    let victims = search.choose(pod, &demand, node_infos, &resolvable, find_blockers);
    // Reserve the capacity being freed so that later Pods in the queue cannot take it.
    let nominated_node = match &victims {
        Ok(victims) => Some(victims.node),
        Err(failure) => preemption::nominated_node(pod).filter(|_| failure.keeps_nomination),
    };
    if let Some(node_info) = nominated_node.and_then(|node| node_infos.get_mut(node)) {
        node_info.nominate(pod, &demand);
    }
    match victims {
        Ok(victims) => Some(SchedulingDecision::Preempt {
            pod: pod.clone(),
            node: victims.node.to_owned(),
            victims: victims.pods,
            message,
        }),
        Err(failure) => unschedulable(
            format!("{message} preemption: {}", failure.reason),
            failure.keeps_nomination,
        ),
    }
}

/// The number of rejected nodes per reason.
#[derive(Default)]
pub(crate) struct ReasonCounts(BTreeMap<String, usize>);

impl ReasonCounts {
    pub(crate) fn add(&mut self, reason: String) {
        *self.0.entry(reason).or_default() += 1;
    }

    /// Formats the unschedulable message. Like upstream, sorts the entries as strings, including
    /// the leading count.
    pub(crate) fn into_message(self, nodes: usize) -> String {
        let mut reasons: Vec<String> =
            self.0.into_iter().map(|(reason, count)| format!("{count} {reason}")).collect();
        reasons.sort();
        format!("0/{nodes} nodes are available: {}.", reasons.join(", "))
    }
}

#[cfg(test)]
mod tests;
