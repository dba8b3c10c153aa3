//! The StatefulSet reconciler (spec/workloads.md 4).
//!
//! Pods and claims have fixed names, so a stale snapshot cannot cause a duplicate.

mod claims;
mod identity;
mod replicas;
mod revisions;
mod status;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, sync::Arc};

pub use claims::build_claims;
pub use identity::{format_claim_prefixes, ordinals};
use jiff::Timestamp;
use k8s_openapi::{
    api::{
        apps::v1::{ControllerRevision, StatefulSet, StatefulSetStatus},
        core::v1::{PersistentVolumeClaim, Pod},
    },
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference},
};

use self::{claims::Claims, replicas::Replicas, revisions::History};
use crate::{label_selector, ownership::ObjectRef, workload};

/// Objects from the StatefulSet's namespace. Unrelated ones are ignored.
#[derive(Debug, Default)]
pub struct Snapshot {
    /// At least the Pods that the set controls and those without a controller.
    pub pods: Vec<Arc<Pod>>,
    /// At least the claims that are named after the set's claim templates.
    pub claims: Vec<Arc<PersistentVolumeClaim>>,
    /// All revisions, so that name collisions are visible.
    pub revisions: Vec<Arc<ControllerRevision>>,
}

/// One API write.
#[derive(Debug, Clone, PartialEq)]
pub enum Action {
    AdoptRevision(ObjectRef),
    ReleaseRevision(ObjectRef),
    CreateRevision(Box<ControllerRevision>),
    /// Gives a revision this number, which makes it the latest.
    RenumberRevision(ObjectRef, i64),
    DeleteRevision(ObjectRef),
    CreateClaim(Box<PersistentVolumeClaim>),
    /// Replaces the owner references of a claim.
    SetClaimOwners(ObjectRef, Vec<OwnerReference>),
    AdoptPod(ObjectRef),
    ReleasePod(ObjectRef),
    CreatePod(Box<Pod>),
    /// Restores the labels that identify a Pod.
    LabelPod(ObjectRef, BTreeMap<String, String>),
    DeletePod(ObjectRef),
}

/// The writes of one sync.
#[derive(Debug, Default, PartialEq)]
pub struct Plan {
    /// To be applied in order, up to the first failure.
    pub actions: Vec<Action>,
    /// The new status, if it has changed. It describes the snapshot, not the actions' results.
    pub status: Option<StatefulSetStatus>,
    /// Names an unready Pod that holds up an update or a scale-down.
    pub warning: Option<String>,
    /// When to sync again if nothing changes.
    pub requeue_at: Option<Timestamp>,
}

/// The set's Pods by ordinal.
type Pods<'a> = BTreeMap<u32, &'a Pod>;

/// Plans the next step towards the StatefulSet's spec.
pub fn reconcile(set: &StatefulSet, snapshot: &Snapshot, now: Timestamp) -> Plan {
    let selects =
        |meta: &ObjectMeta| label_selector::matches(Some(&set.spec.selector), meta.labels.as_ref());
    let revisions = workload::claim(&set.metadata, &snapshot.revisions, selects);
    let pods = workload::claim(&set.metadata, &snapshot.pods, |meta| {
        selects(meta) && identity::parse_ordinal(set, meta).is_some()
    });
    let mut plan = Plan::default();
    plan.actions.extend(revisions.adopt.into_iter().map(Action::AdoptRevision));
    plan.actions.extend(revisions.release.into_iter().map(Action::ReleaseRevision));
    plan.actions.extend(pods.adopt.into_iter().map(Action::AdoptPod));
    plan.actions.extend(pods.release.into_iter().map(Action::ReleasePod));
    if !plan.actions.is_empty() {
        return plan;
    }

    let is_deleting = set.metadata.deletion_timestamp.is_some();
    let Some(history) = History::find(set, revisions.owned, &snapshot.revisions) else {
        return if is_deleting { plan } else { revisions::plan_creation(set, &snapshot.revisions) };
    };
    let pods: Pods<'_> = pods
        .owned
        .into_iter()
        .filter_map(|pod| Some((identity::parse_ordinal(set, &pod.metadata)?, pod)))
        .collect();
    let status = status::compute(set, &pods, &history, now);
    plan.status = (set.status.as_ref() != Some(&status)).then_some(status);
    if is_deleting {
        return plan;
    }

    let claims = Claims::new(set, &snapshot.claims);
    plan.actions.extend(history.plan_renumbering());
    // A claim must have its final owner before its Pod is deleted.
    plan.actions.extend(claims.plan_owners(&pods));
    let replicas = Replicas { set, pods: &pods, claims: &claims, history: &history, now };
    let (actions, warning) = replicas.plan();
    plan.actions.extend(actions);
    plan.warning = warning;
    plan.actions.extend(history.plan_pruning(set, &pods));
    plan.requeue_at = replicas.find_next_deadline();
    plan
}

fn name(meta: &ObjectMeta) -> &str {
    meta.name.as_deref().unwrap_or_default()
}

/// Builds the Pod of an ordinal from the set's present template.
pub fn build_pod(set: &StatefulSet, ordinal: u32) -> Pod {
    identity::build_pod_at_revision(set, ordinal, &revisions::format_name(set), &set.spec.template)
}
