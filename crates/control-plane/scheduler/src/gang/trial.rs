//! Tries out the placement of several Pods on a copy of the cluster.

use std::{collections::BTreeMap, sync::Arc};

use k8s_openapi::api::core::v1::{Node, Pod};
use piecework_api::volume_binding::is_accessible_from;

use crate::{
    SchedulingDecision, Snapshot,
    claims::{self, ClaimReadiness, VolumeChoice},
    diagnosis::{Diagnosis, FitError, Rejection, RejectionCounts},
    filter,
    placer::{Placer, Preemption},
    pod_affinity::AffinityState,
    preemption::nominated_node,
    requests::Demand,
};

/// Places all `pods`, of which there is at least one. Those that wait for a volume get no decision.
///
/// # Errors
///
/// Returns why one of them does not fit, and leaves `placer` unchanged.
pub(super) fn place_all<'a>(
    pods: &[&'a Arc<Pod>],
    placer: &mut Placer<'a>,
    preemption: Preemption,
) -> Result<Vec<SchedulingDecision>, Diagnosis> {
    let attempt = |first_node: Option<&'a str>| {
        let mut trial = placer.clone();
        place_in_order(pods, &mut trial, preemption, first_node).map(|decisions| (trial, decisions))
    };
    let (trial, decisions) = attempt(None).or_else(|reason| {
        let first = pods[0];
        if !has_pod_affinity(first) && claims::names(first).next().is_none() {
            return Err(reason);
        }
        // The other Pods may have to follow the first, whose best node can be too small for all.
        let nodes = placer.find_feasible_nodes(first, &Demand::from_pod(first));
        nodes.into_iter().find_map(|node| attempt(Some(node)).ok()).ok_or(reason)
    })?;
    *placer = trial;
    Ok(decisions)
}

/// Returns why `pods` would not fit if only the Pods selected by `stays` were left.
///
/// Returns `None` if they would fit, or if they wait for a first node, a claim or an affinity peer.
pub(super) fn find_lasting_obstacle<'a>(
    pods: &[&'a Arc<Pod>],
    snapshot: &Snapshot<'a>,
    stays: impl Fn(&Pod) -> bool,
) -> Option<Diagnosis> {
    let nodes = snapshot.cluster.view().len();
    let has_claims =
        |pod: &&Arc<Pod>| snapshot.claims.check_readiness(pod, nodes) == ClaimReadiness::Ready;
    if nodes == 0 || !pods.iter().all(has_claims) {
        return None;
    }
    let mut drained = Placer::new(snapshot, snapshot.cluster.view_filtered(stays));
    if has_pod_affinity(pods[0]) {
        let affinity = AffinityState::new(pods[0], &drained.node_infos, snapshot.namespaces);
        if drained.node_infos.values().all(|node| affinity.check_node(node).is_some()) {
            return None;
        }
    }
    place_all(pods, &mut drained, Preemption::Forbidden).err()
}

fn has_pod_affinity(pod: &Pod) -> bool {
    pod.spec.as_ref().and_then(|spec| spec.affinity.as_ref()?.pod_affinity.as_ref()).is_some()
}

/// The node and volume that earlier members selected, by claim name.
type Selections = BTreeMap<String, (String, VolumeChoice)>;

fn place_in_order<'a>(
    pods: &[&'a Arc<Pod>],
    placer: &mut Placer<'a>,
    preemption: Preemption,
    mut first_node: Option<&'a str>,
) -> Result<Vec<SchedulingDecision>, Diagnosis> {
    let mut decisions = Vec::new();
    let mut selections = Selections::new();
    for pod in pods.iter().copied() {
        if claims::names(pod).any(|name| selections.contains_key(&name)) {
            place_near_volumes(pod, placer, &selections)?;
            continue;
        }
        placer.only_node = first_node.take();
        let preemption =
            if placer.only_node.is_some() { Preemption::Forbidden } else { preemption };
        let decision = placer.schedule_pod(pod, preemption);
        placer.only_node = None;
        match &decision {
            Some(SchedulingDecision::Unschedulable { diagnosis, keeps_nomination, .. })
                if !keeps_nomination || nominated_node(pod).is_none() =>
            {
                return Err(diagnosis.clone());
            }
            Some(SchedulingDecision::Select { node, claims, .. }) => {
                selections.extend(claims.iter().filter_map(|choice| {
                    Some((choice.0.metadata.name.clone()?, (node.clone(), choice.clone())))
                }));
            }
            _ => {}
        }
        decisions.extend(decision);
    }
    Ok(decisions)
}

/// Takes room for a Pod that shares a claim whose volume has only just been selected.
fn place_near_volumes<'a>(
    pod: &'a Arc<Pod>,
    placer: &mut Placer<'a>,
    selections: &Selections,
) -> Result<(), Diagnosis> {
    let reaches_volumes = |node: &Node| {
        claims::names(pod).all(|name| match selections.get(&name) {
            Some((_, (_, Some(volume)))) => is_accessible_from(volume, node),
            Some((selected, _)) => selected == filter::name(node),
            None => true,
        })
    };
    let demand = Demand::from_pod(pod);
    let mut reasons = RejectionCounts::default();
    let host = placer.node_infos.iter().find_map(|(name, node_info)| {
        if !reaches_volumes(&node_info.node) {
            reasons.add(Rejection::VolumeAffinity);
        } else if let Some(rejection) = filter::check_node(pod, &demand, node_info) {
            rejection.reasons.into_iter().for_each(|reason| reasons.add(reason));
        } else {
            return Some(name);
        }
        None
    });
    let Some(node_info) = host.and_then(|name| placer.node_infos.get_mut(name)) else {
        return Err(FitError::Rejected { nodes: placer.node_infos.len(), reasons }.into());
    };
    node_info.place(pod, &demand);
    Ok(())
}
