//! Keeps the requested number of Pods for a ReplicaSet or ReplicationController
//! (spec/workloads.md 2).

mod owner;
mod ranking;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::{
    api::{
        apps::v1::{ReplicaSet, ReplicaSetCondition, ReplicaSetStatus},
        core::v1::Pod,
    },
    apimachinery::pkg::apis::meta::v1::Time,
};
pub use owner::ReplicaOwner;
use piecework_api::pod::{has_terminated, is_ready};

use crate::{
    label_selector,
    ownership::ObjectRef,
    workload::{self, count, is_active, is_available, omit_zero},
};

/// The condition type that reports a rejected Pod creation or deletion.
pub const REPLICA_FAILURE: &str = "ReplicaFailure";
/// The most Pods that one plan creates or deletes.
pub const MAX_PODS_PER_SYNC: usize = 500;
/// The longest wait before replacing Pods that fail right after their creation, in seconds.
pub const REPLACEMENT_BACKOFF_CAP_SECONDS: i64 = 60;

/// The writes of one reconciliation, in the order in which they are applied.
#[derive(Debug, Clone, PartialEq)]
pub struct Plan {
    pub adopt: Vec<ObjectRef>,
    pub release: Vec<ObjectRef>,
    /// How many Pods to create from the template.
    pub create: usize,
    pub delete: Vec<ObjectRef>,
    /// The status if all of the above succeeds. It describes the Pods before these writes.
    pub status: ReplicaSetStatus,
    /// When to reconcile again. `None` waits for a change.
    pub requeue_at: Option<Timestamp>,
}

impl Plan {
    /// Returns whether the plan writes any Pod.
    pub fn changes_pods(&self) -> bool {
        self.create > 0 || [&self.adopt, &self.release, &self.delete].iter().any(|p| !p.is_empty())
    }
}

/// Plans the next writes for `set`. `pods` includes all Pods that it controls or may adopt.
pub fn reconcile(set: &ReplicaSet, pods: &[Arc<Pod>], now: Timestamp) -> Plan {
    let claimed = workload::claim(&set.metadata, pods, |pod| {
        label_selector::matches(Some(&set.spec.selector), pod.labels.as_ref())
    });
    let active: Vec<&Pod> = claimed.owned.iter().copied().filter(|pod| is_active(pod)).collect();
    let min_ready = set.spec.min_ready_seconds.unwrap_or(0);
    let desired = match set.metadata.deletion_timestamp {
        Some(_) => active.len(),
        None => usize::try_from(set.spec.replicas.unwrap_or(1)).unwrap_or(0),
    };
    let missing = desired.saturating_sub(active.len()).min(MAX_PODS_PER_SYNC);
    let surplus = active.len().saturating_sub(desired).min(MAX_PODS_PER_SYNC);
    let backoff_end = compute_backoff_end(&claimed.owned, now).filter(|_| missing > 0);
    let next_available = workload::find_next_available_time(active.iter().copied(), min_ready, now);
    Plan {
        status: compute_status(set, &claimed.owned, now),
        adopt: claimed.adopt,
        release: claimed.release,
        create: if backoff_end.is_some() { 0 } else { missing },
        delete: ranking::select_for_deletion(&active, surplus, min_ready, now),
        requeue_at: backoff_end.into_iter().chain(next_available).min(),
    }
}

/// Returns until when creations must wait. Without this, a node that rejects every Pod would cause
/// replacements as fast as the store can write.
fn compute_backoff_end(pods: &[&Pod], now: Timestamp) -> Option<Timestamp> {
    let failed =
        pods.iter().filter(|pod| has_terminated(pod) && pod.metadata.deletion_timestamp.is_none());
    let creation_times = failed
        .filter_map(|pod| Some(pod.metadata.creation_timestamp.as_ref()?.0))
        .filter(|time| *time <= now);
    let newest = creation_times.clone().max()?;
    let doublings = count(creation_times.skip(1)).unsigned_abs();
    let seconds = 2_i64.saturating_pow(doublings).min(REPLACEMENT_BACKOFF_CAP_SECONDS);
    newest.checked_add(SignedDuration::from_secs(seconds)).ok().filter(|end| *end > now)
}

fn compute_status(set: &ReplicaSet, pods: &[&Pod], now: Timestamp) -> ReplicaSetStatus {
    let active = || pods.iter().filter(|pod| is_active(pod));
    let min_ready = set.spec.min_ready_seconds.unwrap_or(0);
    let template_labels =
        set.spec.template.as_ref().and_then(|template| template.metadata.as_ref()?.labels.as_ref());
    let is_fully_labeled = |pod: &Pod| {
        template_labels.into_iter().flatten().all(|(key, value)| {
            pod.metadata.labels.as_ref().and_then(|labels| labels.get(key)) == Some(value)
        })
    };
    let mut conditions =
        set.status.as_ref().and_then(|status| status.conditions.clone()).unwrap_or_default();
    conditions.retain(|condition| condition.type_.as_deref() != Some(REPLICA_FAILURE));
    let available = active().filter(|pod| is_available(pod, min_ready, now));
    let terminating = pods.iter().filter(|pod| !is_active(pod) && !has_terminated(pod));
    ReplicaSetStatus {
        replicas: count(active()),
        fully_labeled_replicas: omit_zero(count(active().filter(|pod| is_fully_labeled(pod)))),
        ready_replicas: omit_zero(count(active().filter(|pod| is_ready(pod)))),
        available_replicas: omit_zero(count(available)),
        terminating_replicas: Some(count(terminating)),
        observed_generation: set.metadata.generation,
        conditions: (!conditions.is_empty()).then_some(conditions),
    }
}

/// Returns the `ReplicaFailure` condition, if `set` has one.
pub fn find_failure(set: &ReplicaSet) -> Option<&ReplicaSetCondition> {
    let conditions = set.status.as_ref()?.conditions.as_ref()?;
    conditions.iter().find(|condition| condition.type_.as_deref() == Some(REPLICA_FAILURE))
}

/// Builds the `ReplicaFailure` condition, keeping the transition time of an existing one.
pub fn build_failure(
    set: &ReplicaSet,
    reason: &str,
    message: String,
    now: Timestamp,
) -> ReplicaSetCondition {
    let since = find_failure(set).and_then(|old| old.last_transition_time.clone());
    ReplicaSetCondition {
        type_: Some(REPLICA_FAILURE.into()),
        status: Some("True".into()),
        reason: Some(reason.into()),
        message: Some(message),
        last_transition_time: since.or(Some(Time(now))),
    }
}
