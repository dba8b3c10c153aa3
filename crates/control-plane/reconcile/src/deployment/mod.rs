//! Rolls out a Deployment by creating and scaling ReplicaSets (spec/workloads.md 3).

mod revision;
mod scaling;
mod status;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
pub use revision::{REVISION, TEMPLATE_HASH_LABEL, is_current};
pub use status::{CREATE_ERROR, record_create_error};

use crate::{
    label_selector,
    ownership::{self, ObjectRef},
    workload,
};

/// The writes of one reconciliation, in the order in which they are applied.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Plan {
    /// ReplicaSets to adopt. A plan that adopts or releases does nothing else.
    pub adopt: Vec<ObjectRef>,
    pub release: Vec<ObjectRef>,
    /// The ReplicaSet for a new template.
    pub create: Option<ReplicaSet>,
    /// Changed ReplicaSets. Those that shrink come first.
    pub update: Vec<ReplicaSetUpdate>,
    /// ReplicaSets beyond the history limit.
    pub delete: Vec<ObjectRef>,
    /// The Deployment with its new status and revision annotation, unless both are up to date.
    pub status: Option<Deployment>,
    /// When the progress deadline expires.
    pub requeue_at: Option<Timestamp>,
}

impl Plan {
    /// Returns whether the plan writes nothing.
    pub fn is_empty(&self) -> bool {
        *self == Plan { requeue_at: self.requeue_at, ..Plan::default() }
    }
}

/// A replacement for a ReplicaSet, conditional on its resourceVersion.
#[derive(Debug, Clone, PartialEq)]
pub struct ReplicaSetUpdate {
    pub set: ReplicaSet,
    /// `spec.replicas` before the update.
    pub previous_replicas: i32,
}

/// Working copies of a Deployment's ReplicaSets.
struct Rollout<'a> {
    deployment: &'a Deployment,
    /// The ReplicaSet that has the Deployment's template.
    new: Option<ReplicaSet>,
    /// The others, by ascending revision.
    old: Vec<ReplicaSet>,
}

/// Plans the next step of the rollout.
///
/// `sets` includes all ReplicaSets that the Deployment controls or may adopt.
pub fn reconcile(deployment: &Deployment, sets: &[Arc<ReplicaSet>], now: Timestamp) -> Plan {
    let claimed = workload::claim(&deployment.metadata, sets, |set| {
        label_selector::matches(Some(&deployment.spec.selector), set.labels.as_ref())
    });
    let mut plan = Plan { adopt: claimed.adopt, release: claimed.release, ..Plan::default() };
    if !plan.is_empty() {
        return plan;
    }
    let mut rollout = Rollout::new(deployment, &claimed.owned);
    if deployment.metadata.deletion_timestamp.is_none() {
        if rollout.is_complete() || rollout.is_paused() {
            plan.delete = rollout.select_expired();
        }
        rollout.scale();
        rollout.update_revision();
    }
    for set in rollout.sets() {
        match claimed.owned.iter().find(|stored| stored.metadata.uid == set.metadata.uid) {
            None => plan.create = Some(set.clone()),
            Some(stored) if *stored == set => {}
            Some(stored) => {
                let previous_replicas = stored.spec.replicas.unwrap_or(1);
                plan.update.push(ReplicaSetUpdate { set: set.clone(), previous_replicas });
                plan.delete.retain(|expired| expired.uid != ownership::uid(&set.metadata));
            }
        }
    }
    plan.update.sort_by_key(|update| size(&update.set) > update.previous_replicas.into());
    let updated = rollout.compute_status(now);
    plan.requeue_at = status::compute_progress_deadline(&updated);
    plan.status = (updated != *deployment).then_some(updated);
    plan
}

impl<'a> Rollout<'a> {
    fn new(deployment: &'a Deployment, sets: &[&ReplicaSet]) -> Self {
        let mut old: Vec<ReplicaSet> = sets.iter().copied().cloned().collect();
        old.sort_by_key(|set| revision::parse_revision(&set.metadata));
        let position = old.iter().rposition(|set| is_current(deployment, set));
        Rollout { deployment, new: position.map(|index| old.remove(index)), old }
    }

    /// Returns all ReplicaSets, with the new one last.
    fn sets(&self) -> impl Iterator<Item = &ReplicaSet> {
        self.old.iter().chain(&self.new)
    }

    fn desired(&self) -> i64 {
        self.deployment.spec.replicas.unwrap_or(1).into()
    }

    fn is_paused(&self) -> bool {
        self.deployment.spec.paused == Some(true)
    }

    /// Returns whether all replicas are updated and available, and no others are left.
    fn is_complete(&self) -> bool {
        let is_exact = |new| [count_available(new), count_possible(new)] == [self.desired(); 2];
        self.new.as_ref().is_some_and(is_exact)
            && self.old.iter().all(|set| count_possible(set) == 0)
    }

    fn select_expired(&self) -> Vec<ObjectRef> {
        let limit = self.deployment.spec.revision_history_limit.unwrap_or(i32::MAX);
        let history = self.old.iter().rev().filter(|set| set.metadata.deletion_timestamp.is_none());
        history
            .skip(usize::try_from(limit).unwrap_or(0))
            .filter(|set| is_drained(set))
            .map(|set| ObjectRef::from_meta(&set.metadata))
            .collect()
    }
}

fn size(set: &ReplicaSet) -> i64 {
    set.spec.replicas.unwrap_or(1).into()
}

/// Counts the available Pods that will remain once the ReplicaSet has its requested size.
fn count_available(set: &ReplicaSet) -> i64 {
    let available = set.status.as_ref().and_then(|status| status.available_replicas);
    size(set).min(available.unwrap_or(0).into())
}

/// Counts the active Pods that the ReplicaSet still has or is about to have.
fn count_possible(set: &ReplicaSet) -> i64 {
    size(set).max(set.status.as_ref().map_or(0, |status| status.replicas.into()))
}

/// Returns whether the status reflects the stored spec.
fn is_observed(set: &ReplicaSet) -> bool {
    set.status.as_ref().and_then(|status| status.observed_generation) >= set.metadata.generation
}

/// Returns whether the ReplicaSet is scaled to zero and all its Pods have stopped.
fn is_drained(set: &ReplicaSet) -> bool {
    let terminating = set.status.as_ref().and_then(|status| status.terminating_replicas);
    count_possible(set) == 0 && is_observed(set) && terminating.unwrap_or(0) == 0
}
