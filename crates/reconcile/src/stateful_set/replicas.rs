//! Decides which Pods to create and delete: first missing ones, then surplus, then outdated ones.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::{
    api::{
        apps::v1::{RollingUpdateStatefulSetStrategy, StatefulSet},
        core::v1::Pod,
    },
    apimachinery::pkg::util::intstr::IntOrString,
};
use piecework_api::pod::{has_terminated, is_ready, phase};

use super::{Action, Pods, claims::Claims, identity, ordinals, revisions::History};
use crate::{ownership::ObjectRef, workload};

/// Writes after which a sync leaves the remaining Pods to the next one.
pub(super) const MAX_WRITES_PER_SYNC: usize = 64;
/// The age below which a finished Pod is kept, so that a node's rejections cause no busy loop.
const MIN_REPLACEMENT_AGE: SignedDuration = SignedDuration::from_secs(2);

/// The inputs of the decisions about Pods.
pub(super) struct Replicas<'a> {
    pub(super) set: &'a StatefulSet,
    pub(super) pods: &'a Pods<'a>,
    pub(super) claims: &'a Claims<'a>,
    pub(super) history: &'a History<'a>,
    pub(super) now: Timestamp,
}

impl Replicas<'_> {
    pub(super) fn plan(&self) -> Vec<Action> {
        let is_ordered = self.set.spec.pod_management_policy.as_deref() != Some("Parallel");
        let desired = ordinals(self.set);
        let mut actions = Vec::new();
        let mut unavailable = 0;
        for ordinal in desired.clone() {
            actions.extend(self.plan_ordinal(ordinal));
            if !self.pods.get(&ordinal).is_some_and(|pod| self.is_available(pod)) {
                unavailable += 1;
            }
            if (is_ordered && unavailable > 0) || actions.len() >= MAX_WRITES_PER_SYNC {
                return actions;
            }
        }
        for (_, pod) in self.pods.iter().rev().filter(|(ordinal, _)| !desired.contains(*ordinal)) {
            actions.extend(plan_deletion(pod));
            if is_ordered || actions.len() >= MAX_WRITES_PER_SYNC {
                return actions;
            }
        }
        actions.extend(self.plan_update(unavailable));
        actions.truncate(MAX_WRITES_PER_SYNC);
        actions
    }

    /// Returns when the plan or the status changes through time alone.
    pub(super) fn find_next_deadline(&self) -> Option<Timestamp> {
        let pods = || self.pods.values().copied();
        pods()
            .filter_map(|pod| self.find_delayed_replacement(pod))
            .chain(workload::find_next_available_time(pods(), self.min_ready_seconds(), self.now))
            .min()
    }

    fn plan_ordinal(&self, ordinal: u32) -> Vec<Action> {
        let mut actions = Vec::new();
        match self.pods.get(&ordinal) {
            None if self.claims.blocks_new_pod(ordinal) => {}
            None => {
                actions.extend(self.claims.plan_creation(ordinal));
                actions.push(Action::CreatePod(Box::new(self.build_pod(ordinal))));
            }
            Some(pod) if workload::is_active(pod) => {
                // A claim can be deleted as long as its Pod is not scheduled.
                if phase(pod) == "Pending" {
                    actions.extend(self.claims.plan_creation(ordinal));
                }
                actions.extend(identity::plan_labels(self.set, ordinal, pod));
            }
            Some(pod) if self.find_delayed_replacement(pod).is_some() => {}
            Some(pod) => actions.extend(plan_deletion(pod)),
        }
        actions
    }

    /// Deletes outdated Pods, highest ordinal first, as far as `maxUnavailable` allows.
    fn plan_update(&self, unavailable: usize) -> Vec<Action> {
        let strategy = self.set.spec.update_strategy.as_ref();
        if strategy.is_some_and(|strategy| strategy.type_.as_deref() == Some("OnDelete")) {
            return Vec::new();
        }
        let candidates = self.pods.range(self.first_updated_ordinal()..ordinals(self.set).end);
        let (ready, unready): (Vec<&Pod>, Vec<&Pod>) = candidates
            .rev()
            .map(|(_, pod)| *pod)
            .filter(|pod| workload::is_active(pod))
            .filter(|pod| identity::read_revision(pod) != self.history.update)
            .partition(|pod| is_ready(pod));
        // Replacing an unready Pod costs no availability, and may be what repairs it.
        let budget = self.max_unavailable().saturating_sub(unavailable);
        unready
            .into_iter()
            .chain(ready.into_iter().take(budget))
            .filter_map(plan_deletion)
            .collect()
    }

    fn build_pod(&self, ordinal: u32) -> Pod {
        let (revision, template) = if ordinal < self.first_updated_ordinal() {
            (self.history.current, &self.history.current_template)
        } else {
            (self.history.update, &self.set.spec.template)
        };
        identity::build_pod_at_revision(self.set, ordinal, revision, template)
    }

    /// Returns when a finished Pod may be replaced, if that is in the future.
    fn find_delayed_replacement(&self, pod: &Pod) -> Option<Timestamp> {
        let created = pod.metadata.creation_timestamp.as_ref().filter(|_| has_terminated(pod))?;
        created.0.checked_add(MIN_REPLACEMENT_AGE).ok().filter(|time| *time > self.now)
    }

    fn is_available(&self, pod: &Pod) -> bool {
        workload::is_active(pod) && workload::is_available(pod, self.min_ready_seconds(), self.now)
    }

    fn min_ready_seconds(&self) -> i32 {
        self.set.spec.min_ready_seconds.unwrap_or(0)
    }

    fn rolling_update(&self) -> Option<&RollingUpdateStatefulSetStrategy> {
        self.set.spec.update_strategy.as_ref()?.rolling_update.as_ref()
    }

    /// The partition counts from `ordinals.start`.
    fn first_updated_ordinal(&self) -> u32 {
        let partition = self.rolling_update().and_then(|update| update.partition).unwrap_or(0);
        let desired = ordinals(self.set);
        desired.end.min(desired.start + u32::try_from(partition).unwrap_or(0))
    }

    fn max_unavailable(&self) -> usize {
        let limit = match self.rolling_update().and_then(|update| update.max_unavailable.as_ref()) {
            Some(IntOrString::Int(count)) => usize::try_from(*count).unwrap_or(0),
            Some(IntOrString::String(text)) => {
                let percent = text.trim_end_matches('%').parse().unwrap_or(0);
                ordinals(self.set).len().saturating_mul(percent).div_ceil(100)
            }
            None => 1,
        };
        limit.max(1)
    }
}

fn plan_deletion(pod: &Pod) -> Option<Action> {
    let meta = &pod.metadata;
    meta.deletion_timestamp.is_none().then(|| Action::DeletePod(ObjectRef::from_meta(meta)))
}
