//! Claims from `volumeClaimTemplates`, and their retention.
//!
//! The reconciler never deletes a claim. It sets an owner, and the garbage collector does the rest.

use std::{collections::BTreeMap, sync::Arc};

use k8s_openapi::{
    api::{
        apps::v1::StatefulSet,
        core::v1::{PersistentVolumeClaim, Pod},
    },
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference},
};
use piecework_api::owner::GroupKind;

use super::{
    Action, Pods,
    identity::{format_claim_prefixes, format_pod_name, ordinals, split_ordinal},
    name,
};
use crate::ownership::{ObjectRef, build_controller_reference, uid};

/// Builds the claims of an ordinal, in the order of the templates.
pub fn build_claims(set: &StatefulSet, ordinal: u32) -> Vec<PersistentVolumeClaim> {
    let build = |(template, prefix): (&PersistentVolumeClaim, String)| {
        let mut labels = template.metadata.labels.clone().unwrap_or_default();
        labels.extend(set.spec.selector.match_labels.clone().unwrap_or_default());
        let metadata = ObjectMeta {
            name: Some(format!("{prefix}-{ordinal}")),
            namespace: set.metadata.namespace.clone(),
            labels: Some(labels),
            annotations: template.metadata.annotations.clone(),
            finalizers: template.metadata.finalizers.clone(),
            owner_references: deletes_with_set(set).then(|| vec![build_controller_reference(set)]),
            ..ObjectMeta::default()
        };
        PersistentVolumeClaim { metadata, spec: template.spec.clone(), status: None }
    };
    format_claim_prefixes(set).map(build).collect()
}

fn deletes_with_set(set: &StatefulSet) -> bool {
    let policy = set.spec.persistent_volume_claim_retention_policy.as_ref();
    policy.is_some_and(|policy| policy.when_deleted.as_deref() == Some("Delete"))
}

fn deletes_on_scale_down(set: &StatefulSet) -> bool {
    let policy = set.spec.persistent_volume_claim_retention_policy.as_ref();
    policy.is_some_and(|policy| policy.when_scaled.as_deref() == Some("Delete"))
}

/// The existing claims of a set.
pub(super) struct Claims<'a> {
    set: &'a StatefulSet,
    by_ordinal: BTreeMap<u32, Vec<&'a ObjectMeta>>,
}

impl<'a> Claims<'a> {
    pub(super) fn new(set: &'a StatefulSet, candidates: &'a [Arc<PersistentVolumeClaim>]) -> Self {
        let prefixes: Vec<String> = format_claim_prefixes(set).map(|(_, prefix)| prefix).collect();
        let mut by_ordinal: BTreeMap<u32, Vec<_>> = BTreeMap::new();
        for claim in candidates {
            if let Some((prefix, ordinal)) = split_ordinal(name(&claim.metadata))
                && prefixes.iter().any(|own| own == prefix)
            {
                by_ordinal.entry(ordinal).or_default().push(&claim.metadata);
            }
        }
        Claims { set, by_ordinal }
    }

    fn get(&self, ordinal: u32) -> impl Iterator<Item = &'a ObjectMeta> {
        self.by_ordinal.get(&ordinal).into_iter().flatten().copied()
    }

    /// Plans the missing claims of an ordinal.
    pub(super) fn plan_creation(&self, ordinal: u32) -> impl Iterator<Item = Action> {
        build_claims(self.set, ordinal)
            .into_iter()
            .filter(move |new| self.get(ordinal).all(|claim| claim.name != new.metadata.name))
            .map(|claim| Action::CreateClaim(Box::new(claim)))
    }

    /// Returns whether a new Pod must wait, because it would get a claim that is about to vanish.
    pub(super) fn blocks_new_pod(&self, ordinal: u32) -> bool {
        self.get(ordinal).any(|claim| self.awaits_deletion(claim, ordinal, None))
    }

    /// Returns whether the claim is terminating, or belongs to a previous Pod or set of this name.
    fn awaits_deletion(&self, claim: &ObjectMeta, ordinal: u32, pod: Option<&Pod>) -> bool {
        claim.deletion_timestamp.is_some()
            || claim.owner_references.iter().flatten().any(|owner| {
                self.is_retention_owner(owner, ordinal)
                    && owner.uid != uid(&self.set.metadata)
                    && pod.is_none_or(|pod| owner.uid != uid(&pod.metadata))
            })
    }

    fn is_retention_owner(&self, owner: &OwnerReference, ordinal: u32) -> bool {
        (GroupKind::STATEFUL_SET.matches(owner) && owner.name == name(&self.set.metadata))
            || (GroupKind::POD.matches(owner) && owner.name == format_pod_name(self.set, ordinal))
    }

    /// Plans the owner references that implement the retention policy.
    pub(super) fn plan_owners(&self, pods: &Pods<'_>) -> Vec<Action> {
        let plan_ordinal = |&ordinal: &u32| {
            let pod = pods.get(&ordinal).copied();
            self.get(ordinal).filter_map(move |claim| self.plan_owner(claim, ordinal, pod))
        };
        self.by_ordinal.keys().flat_map(plan_ordinal).collect()
    }

    fn plan_owner(&self, claim: &ObjectMeta, ordinal: u32, pod: Option<&Pod>) -> Option<Action> {
        let set = self.set;
        let references = claim.owner_references.iter().flatten().cloned();
        let (present, mut others): (Vec<_>, Vec<_>) =
            references.partition(|owner| self.is_retention_owner(owner, ordinal));
        // A matching name alone does not make an unused claim ours to delete.
        if (pod.is_none() && present.is_empty()) || self.awaits_deletion(claim, ordinal, pod) {
            return None;
        }
        let desired = match pod {
            _ if others.iter().any(|owner| owner.controller == Some(true)) => None,
            Some(pod) if deletes_on_scale_down(set) && !ordinals(set).contains(&ordinal) => {
                Some(build_controller_reference(pod))
            }
            _ => deletes_with_set(set).then(|| build_controller_reference(set)),
        };
        if present.iter().map(|owner| &owner.uid).eq(desired.iter().map(|owner| &owner.uid)) {
            return None;
        }
        others.extend(desired);
        Some(Action::SetClaimOwners(ObjectRef::from_meta(claim), others))
    }
}
