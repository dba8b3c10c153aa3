//! Checks a Pod's PersistentVolumeClaims and selects volumes per node, like kube-scheduler's
//! VolumeBinding and VolumeRestrictions plugins.
//!
//! Provisioning and binding happen in `reconcile::volumes`.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use k8s_openapi::api::{
    core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod, Volume},
    storage::v1::StorageClass,
};
use piecework_api::volume_binding::{
    NO_PROVISIONER, PROVISIONER, check_ownership, claim_name, class, find_best_match,
    is_accessible_from, is_reserved_for, requested_storage, selected_node, volume_name,
    waits_for_consumer,
};

use crate::{
    NodeView,
    diagnosis::{ClaimProblem, FitError, Rejection},
    filter::{self, NodeInfo},
};

/// An unbound claim and its chosen volume, or `None` if one must be provisioned.
pub type VolumeChoice = (Arc<PersistentVolumeClaim>, Option<Arc<PersistentVolume>>);

/// A snapshot of claims, volumes and storage classes.
#[derive(Debug, Clone, Default)]
pub struct Claims {
    /// By namespace and name.
    claims: BTreeMap<(String, String), Arc<PersistentVolumeClaim>>,
    volumes: BTreeMap<String, Arc<PersistentVolume>>,
    /// The provisioner of each `WaitForFirstConsumer` class, by class name.
    delayed_provisioners: BTreeMap<String, String>,
    /// The node on which `PROVISIONER` creates volumes.
    provisioner_node: Option<String>,
}

/// Whether a Pod's claims allow it to be scheduled.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClaimReadiness {
    /// Every claim is bound or is waiting for the scheduler to select a node.
    Ready,
    /// A volume is being bound or provisioned.
    Waiting,
    /// A claim is unusable on every node, for the given reason.
    Unschedulable(FitError),
}

/// Returns the names of a Pod's claims.
pub fn names(pod: &Pod) -> impl Iterator<Item = String> {
    list_claim_volumes(pod).map(|(name, _)| name)
}

/// Returns a Pod's claims as `namespace/name`.
pub fn keys(pod: &Pod) -> impl Iterator<Item = String> {
    names(pod)
        .map(|name| format!("{}/{name}", pod.metadata.namespace.as_deref().unwrap_or_default()))
}

fn list_claim_volumes(pod: &Pod) -> impl Iterator<Item = (String, &Volume)> {
    let volumes = pod.spec.as_ref().and_then(|spec| spec.volumes.as_deref()).unwrap_or_default();
    volumes.iter().filter_map(move |volume| Some((claim_name(pod, volume)?, volume)))
}

impl Claims {
    /// Creates a snapshot. `provisioner_node` is the node on which `PROVISIONER` creates volumes,
    /// if it is active.
    pub fn new(
        claims: Vec<Arc<PersistentVolumeClaim>>,
        volumes: Vec<Arc<PersistentVolume>>,
        classes: &[Arc<StorageClass>],
        provisioner_node: Option<&str>,
    ) -> Self {
        let id = |claim: &PersistentVolumeClaim| {
            (
                claim.metadata.namespace.clone().unwrap_or_default(),
                claim.metadata.name.clone().unwrap_or_default(),
            )
        };
        let delayed = classes.iter().filter(|class| waits_for_consumer(class));
        Claims {
            claims: claims.into_iter().map(|claim| (id(&claim), claim)).collect(),
            volumes: volumes
                .into_iter()
                .map(|volume| (volume.metadata.name.clone().unwrap_or_default(), volume))
                .collect(),
            delayed_provisioners: delayed
                .filter_map(|class| Some((class.metadata.name.clone()?, class.provisioner.clone())))
                .collect(),
            provisioner_node: provisioner_node.map(str::to_owned),
        }
    }

    /// Returns whether the claim is waiting for a node. A claim with a pre-bound volume is not,
    /// since it is about to be bound.
    fn awaits_node_selection(&self, claim: &PersistentVolumeClaim) -> bool {
        let is_prebound = |volume: &Arc<PersistentVolume>| {
            is_reserved_for(volume, claim) && volume.metadata.deletion_timestamp.is_none()
        };
        volume_name(claim).is_none()
            && selected_node(claim).is_none()
            && self.delayed_provisioners.contains_key(class(claim))
            && !self.volumes.values().any(is_prebound)
    }

    fn get(&self, pod: &Pod, name: &str) -> Option<&Arc<PersistentVolumeClaim>> {
        self.claims.get(&(pod.metadata.namespace.clone().unwrap_or_default(), name.to_owned()))
    }

    /// Returns the node selected for the Pod's unbound claims. Bound claims no longer pin it.
    pub fn selected_node(&self, pod: &Pod) -> Option<&str> {
        let mut unbound = names(pod)
            .filter_map(|name| self.get(pod, &name))
            .filter(|claim| phase(claim) != Some("Bound"));
        unbound.find_map(|claim| selected_node(claim))
    }

    /// Checks the Pod's claims, independently of any node. `nodes` is the size of the cluster.
    pub fn check_readiness(&self, pod: &Pod, nodes: usize) -> ClaimReadiness {
        let unusable = |problem| ClaimReadiness::Unschedulable(FitError::Claim { nodes, problem });
        let mut readiness = ClaimReadiness::Ready;
        for (name, volume) in list_claim_volumes(pod) {
            let is_ephemeral = volume.ephemeral.is_some();
            let claim = match self.get(pod, &name) {
                Some(claim) => claim,
                None if is_ephemeral => return unusable(ClaimProblem::NotCreated(name)),
                None => return unusable(ClaimProblem::Missing(name)),
            };
            if is_ephemeral && let Some(cause) = check_ownership(claim, pod) {
                return ClaimReadiness::Unschedulable(FitError::Other { nodes, cause });
            }
            if claim.metadata.deletion_timestamp.is_some() && phase(claim) != Some("Lost") {
                return unusable(ClaimProblem::Deleting(name));
            }
            match phase(claim) {
                Some("Bound") => {}
                Some("Lost") => {
                    let volume = volume_name(claim).unwrap_or_default().to_owned();
                    return unusable(ClaimProblem::Lost { claim: name, volume });
                }
                // A claim that names a specific volume counts as immediate, since it may never get
                // it.
                _ if !self.delayed_provisioners.contains_key(class(claim))
                    || (volume_name(claim).is_some() && selected_node(claim).is_none()) =>
                {
                    return unusable(ClaimProblem::Unbound);
                }
                // Checked per node in `find_volumes`.
                _ if self.awaits_node_selection(claim) => {}
                _ => readiness = ClaimReadiness::Waiting,
            }
        }
        readiness
    }

    /// Returns whether a Pod on any node uses one of this Pod's ReadWriteOncePod claims.
    pub fn has_exclusive_conflict(&self, pod: &Pod, nodes: &NodeView<'_>) -> bool {
        let modes = |name: &str| {
            self.get(pod, name)
                .and_then(|claim| claim.spec.as_ref()?.access_modes.as_deref())
                .unwrap_or_default()
        };
        let exclusive: Vec<String> = names(pod)
            .filter(|name| modes(name).iter().any(|mode| mode == "ReadWriteOncePod"))
            .collect();
        let uses_exclusive_claim = |other: &Pod| {
            other.metadata.namespace == pod.metadata.namespace
                && names(other).any(|used| exclusive.contains(&used))
        };
        !exclusive.is_empty()
            && nodes
                .values()
                .flat_map(NodeInfo::placed_and_nominated)
                .any(|other| uses_exclusive_claim(other))
    }

    /// Chooses volumes on `node` for the Pod's unbound claims, excluding those `reserved` for other
    /// Pods.
    ///
    /// # Errors
    ///
    /// Returns the reason why the node is unsuitable.
    pub(crate) fn find_volumes(
        &self,
        pod: &Pod,
        node: &Node,
        reserved: &BTreeSet<String>,
    ) -> Result<Vec<VolumeChoice>, Rejection> {
        let mut unbound: Vec<&Arc<PersistentVolumeClaim>> = Vec::new();
        for claim in names(pod).filter_map(|name| self.get(pod, &name)) {
            if let Some(name) = volume_name(claim) {
                if self.volumes.get(name).is_some_and(|volume| !is_accessible_from(volume, node)) {
                    return Err(Rejection::VolumeAffinity);
                }
            } else if !self.awaits_node_selection(claim) {
                // Its volume is being provisioned or bound for the selected node.
                if selected_node(claim).is_some_and(|selected| selected != filter::name(node)) {
                    return Err(Rejection::NoMatchingVolume);
                }
            } else if !unbound.iter().any(|other| Arc::ptr_eq(other, claim)) {
                unbound.push(claim);
            }
        }
        // Match the smallest request first, like kube-scheduler.
        unbound.sort_by_key(|claim| requested_storage(claim));
        for _ in 0..=unbound.len() {
            match self.assign_volumes(&unbound, node, reserved) {
                Ok(choices) => return Ok(choices),
                Err(0) => break,
                // An earlier claim may have taken the only match, so retry with this one first.
                Err(index) => unbound[..=index].rotate_right(1),
            }
        }
        Err(Rejection::NoMatchingVolume)
    }

    /// Assigns each claim, in order, the smallest matching volume.
    ///
    /// # Errors
    ///
    /// Returns the index of a claim that has no match and cannot be provisioned.
    fn assign_volumes(
        &self,
        claims: &[&Arc<PersistentVolumeClaim>],
        node: &Node,
        reserved: &BTreeSet<String>,
    ) -> Result<Vec<VolumeChoice>, usize> {
        let mut choices: Vec<VolumeChoice> = Vec::with_capacity(claims.len());
        for (index, claim) in claims.iter().enumerate() {
            let is_available = |volume: &PersistentVolume| {
                // Skip new volumes, whose pending status update would conflict with the binding.
                volume.status.as_ref().and_then(|status| status.phase.as_deref())
                    == Some("Available")
                    && volume.metadata.name.as_ref().is_some_and(|name| !reserved.contains(name))
                    && !choices.iter().any(|(_, chosen)| {
                        chosen
                            .as_ref()
                            .is_some_and(|chosen| chosen.metadata.name == volume.metadata.name)
                    })
            };
            let best =
                find_best_match(claim, self.volumes.values(), Some(node), is_available).cloned();
            if best.is_none() && !self.can_provision(claim, node) {
                return Err(index);
            }
            choices.push(((*claim).clone(), best));
        }
        Ok(choices)
    }

    fn can_provision(&self, claim: &PersistentVolumeClaim, node: &Node) -> bool {
        match self.delayed_provisioners.get(class(claim)).map(String::as_str) {
            None | Some(NO_PROVISIONER) => false,
            // The built-in provisioner rejects selectors, so the Pod would hold its node's capacity
            // forever.
            Some(PROVISIONER)
                if claim.spec.as_ref().is_some_and(|spec| spec.selector.is_some()) =>
            {
                false
            }
            Some(PROVISIONER) => self.provisioner_node.as_deref() == Some(filter::name(node)),
            Some(_) => true,
        }
    }
}

fn phase(claim: &PersistentVolumeClaim) -> Option<&str> {
    claim.status.as_ref()?.phase.as_deref()
}

#[cfg(test)]
mod tests;
