//! Whether the storage that a Pod asks for is there or can be had, and on which nodes (upstream's VolumeBinding and VolumeRestrictions).
//!
//! In: claims, volumes and classes; a Pod. Out: ready, waiting, or why not; for a node, the volume of each claim that has none. Never: a
//! volume made, or bound to its claim (that is `reconcile::volumes`).

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use k8s_openapi::api::{
    core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod, Volume},
    storage::v1::StorageClass,
};

use piecework_api::volume_binding::{
    NO_PROVISIONER, PROVISIONER, claim_name, class, is_for, not_made_for, reaches, requested, selected_node, smallest, volume_name,
    waits_for_consumer,
};

use crate::filter::{self, Room};

/// Another Pod has what only one may have.
pub const TAKEN: &str = "node has pod using PersistentVolumeClaim with the same name and ReadWriteOncePod access mode";

const NOT_FOUND: &str = "node(s) didn't find available persistent volumes to bind";

/// A claim without a volume, and the one that it is to get; None: one is to be made for it.
pub type Choice = (Arc<PersistentVolumeClaim>, Option<Arc<PersistentVolume>>);

/// What is known of storage.
#[derive(Debug, Clone, Default)]
pub struct Claims {
    /// By namespace and name.
    claims: BTreeMap<(String, String), Arc<PersistentVolumeClaim>>,
    volumes: BTreeMap<String, Arc<PersistentVolume>>,
    /// Classes whose claims are bound when a node is picked for a Pod that asks for them, and what makes their volumes.
    delayed: BTreeMap<String, String>,
    /// The node where `PROVISIONER` makes volumes.
    host: Option<String>,
}

/// Whether a Pod can be placed, as far as its claims go.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Readiness {
    Ready,
    /// A volume is being bound or made for it.
    Waiting,
    Refused(String),
}

/// Names of the claims of a Pod.
pub fn names(pod: &Pod) -> impl Iterator<Item = String> {
    with_volumes(pod).map(|(name, _)| name)
}

/// The same as "namespace/name".
pub fn keys(pod: &Pod) -> impl Iterator<Item = String> {
    names(pod).map(|name| format!("{}/{name}", pod.metadata.namespace.as_deref().unwrap_or_default()))
}

fn with_volumes(pod: &Pod) -> impl Iterator<Item = (String, &Volume)> {
    let volumes = pod.spec.as_ref().and_then(|spec| spec.volumes.as_deref()).unwrap_or_default();
    volumes.iter().filter_map(move |volume| Some((claim_name(pod, volume)?, volume)))
}

impl Claims {
    /// `host`: the node where `PROVISIONER` makes volumes; None: it makes none now.
    pub fn new(
        claims: Vec<Arc<PersistentVolumeClaim>>,
        volumes: Vec<Arc<PersistentVolume>>,
        classes: &[Arc<StorageClass>],
        host: Option<&str>,
    ) -> Self {
        let id = |claim: &PersistentVolumeClaim| {
            (claim.metadata.namespace.clone().unwrap_or_default(), claim.metadata.name.clone().unwrap_or_default())
        };
        let delayed = classes.iter().filter(|class| waits_for_consumer(class));
        Claims {
            claims: claims.into_iter().map(|claim| (id(&claim), claim)).collect(),
            volumes: volumes.into_iter().map(|volume| (volume.metadata.name.clone().unwrap_or_default(), volume)).collect(),
            delayed: delayed.filter_map(|class| Some((class.metadata.name.clone()?, class.provisioner.clone()))).collect(),
            host: host.map(str::to_owned),
        }
    }

    /// Whether the claim waits for a node to be picked. Nobody has set a volume aside for it: the claim would name it a moment later.
    fn is_open(&self, claim: &PersistentVolumeClaim) -> bool {
        let set_aside = |volume: &Arc<PersistentVolume>| is_for(volume, claim) && volume.metadata.deletion_timestamp.is_none();
        volume_name(claim).is_none()
            && selected_node(claim).is_none()
            && self.delayed.contains_key(class(claim))
            && !self.volumes.values().any(set_aside)
    }

    fn get(&self, pod: &Pod, name: &str) -> Option<&Arc<PersistentVolumeClaim>> {
        self.claims.get(&(pod.metadata.namespace.clone().unwrap_or_default(), name.to_owned()))
    }

    /// The node that was picked for the Pod when its claims had no volumes. One that has its volume by now may be where it likes.
    pub fn selected(&self, pod: &Pod) -> Option<&str> {
        let mut unbound = names(pod).filter_map(|name| self.get(pod, &name)).filter(|claim| phase(claim) != Some("Bound"));
        unbound.find_map(|claim| selected_node(claim))
    }

    pub fn readiness(&self, pod: &Pod) -> Readiness {
        let mut readiness = Readiness::Ready;
        for (name, volume) in with_volumes(pod) {
            let is_own = volume.ephemeral.is_some();
            let claim = match self.get(pod, &name) {
                Some(claim) => claim,
                None if is_own => {
                    return Readiness::Refused(format!(
                        "waiting for ephemeral volume controller to create the persistentvolumeclaim {name:?}"
                    ));
                }
                None => return Readiness::Refused(format!("persistentvolumeclaim {name:?} not found")),
            };
            if is_own && let Some(why) = not_made_for(claim, pod) {
                return Readiness::Refused(why);
            }
            if claim.metadata.deletion_timestamp.is_some() && phase(claim) != Some("Lost") {
                return Readiness::Refused(format!("persistentvolumeclaim {name:?} is being deleted"));
            }
            match phase(claim) {
                Some("Bound") => {}
                Some("Lost") => {
                    let volume = volume_name(claim).unwrap_or_default();
                    return Readiness::Refused(format!("persistentvolumeclaim {name:?} bound to non-existent persistentvolume {volume:?}"));
                }
                // Nor is one awaited here that asks for a certain volume: it may never get it.
                _ if !self.delayed.contains_key(class(claim)) || (volume_name(claim).is_some() && selected_node(claim).is_none()) => {
                    return Readiness::Refused("pod has unbound immediate PersistentVolumeClaims".into());
                }
                // Each node says whether there is one for it.
                _ if self.is_open(claim) => {}
                _ => readiness = Readiness::Waiting,
            }
        }
        readiness
    }

    /// Whether a Pod, on whatever node, has a claim of this one's that only one Pod may use.
    pub fn is_taken(&self, pod: &Pod, rooms: &BTreeMap<&str, Room<'_>>) -> bool {
        let modes = |name: &str| self.get(pod, name).and_then(|claim| claim.spec.as_ref()?.access_modes.as_deref()).unwrap_or_default();
        let alone: Vec<String> = names(pod).filter(|name| modes(name).iter().any(|mode| mode == "ReadWriteOncePod")).collect();
        let uses = |other: &Pod| other.metadata.namespace == pod.metadata.namespace && names(other).any(|used| alone.contains(&used));
        !alone.is_empty() && rooms.values().flat_map(Room::expected).any(|other| uses(other))
    }

    /// What the Pod's claims without volumes would get on the node, where volumes in `taken` are other Pods'.
    ///
    /// # Errors
    /// Why the node cannot be the one.
    pub(crate) fn find(&self, pod: &Pod, node: &Node, taken: &BTreeSet<String>) -> Result<Vec<Choice>, &'static str> {
        let mut open: Vec<&Arc<PersistentVolumeClaim>> = Vec::new();
        for claim in names(pod).filter_map(|name| self.get(pod, &name)) {
            if let Some(name) = volume_name(claim) {
                if self.volumes.get(name).is_some_and(|volume| !reaches(volume, node)) {
                    return Err("node(s) didn't match PersistentVolume's node affinity");
                }
            } else if !self.is_open(claim) {
                // Its volume is being made or bound, for the node that was picked.
                if selected_node(claim).is_some_and(|selected| selected != filter::name(node)) {
                    return Err(NOT_FOUND);
                }
            } else if !open.iter().any(|known| Arc::ptr_eq(known, claim)) {
                open.push(claim);
            }
        }
        // Who asks for least chooses first, as upstream.
        open.sort_by_key(|claim| requested(claim));
        for _ in 0..=open.len() {
            match self.choose(&open, node, taken) {
                Ok(choices) => return Ok(choices),
                Err(0) => break,
                // An earlier one may have taken the only volume that does for this one, and could do with another.
                Err(place) => open[..=place].rotate_right(1),
            }
        }
        Err(NOT_FOUND)
    }

    /// The smallest volume for one claim after the other.
    ///
    /// # Errors
    /// The place of a claim for which there is none, nor can one be made.
    fn choose(&self, claims: &[&Arc<PersistentVolumeClaim>], node: &Node, taken: &BTreeSet<String>) -> Result<Vec<Choice>, usize> {
        let mut choices: Vec<Choice> = Vec::with_capacity(claims.len());
        for (place, claim) in claims.iter().enumerate() {
            let free = |volume: &PersistentVolume| {
                // One that is new is about to change: what was written to it now would meet a conflict.
                volume.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Available")
                    && volume.metadata.name.as_ref().is_some_and(|name| !taken.contains(name))
                    && !choices.iter().any(|(_, chosen)| chosen.as_ref().is_some_and(|chosen| chosen.metadata.name == volume.metadata.name))
            };
            let found = smallest(claim, self.volumes.values(), Some(node), free).cloned();
            if found.is_none() && !self.can_be_made(claim, node) {
                return Err(place);
            }
            choices.push(((*claim).clone(), found));
        }
        Ok(choices)
    }

    fn can_be_made(&self, claim: &PersistentVolumeClaim, node: &Node) -> bool {
        match self.delayed.get(class(claim)).map(String::as_str) {
            None | Some(NO_PROVISIONER) => false,
            // It would refuse for ever, and the Pod would keep its room meanwhile.
            Some(PROVISIONER) if claim.spec.as_ref().is_some_and(|spec| spec.selector.is_some()) => false,
            Some(PROVISIONER) => self.host.as_deref() == Some(filter::name(node)),
            Some(_) => true,
        }
    }
}

fn phase(claim: &PersistentVolumeClaim) -> Option<&str> {
    claim.status.as_ref()?.phase.as_deref()
}

#[cfg(test)]
mod tests;
