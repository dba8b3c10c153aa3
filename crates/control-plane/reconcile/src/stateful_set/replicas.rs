//! Decides which Pods to create and delete: first missing ones, then surplus, then outdated ones.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::{
    api::{
        apps::v1::{RollingUpdateStatefulSetStrategy, StatefulSet},
        core::v1::{ContainerState, Pod},
    },
    apimachinery::pkg::util::intstr::IntOrString,
};
use piecework_api::pod::{
    condition, container_statuses, has_terminated, is_ready, is_sidecar, phase,
};

use super::{Action, Pods, claims::Claims, identity, name, ordinals, revisions::History};
use crate::{ownership::ObjectRef, workload};

/// Writes after which a sync leaves the remaining Pods to the next one.
pub(super) const MAX_WRITES_PER_SYNC: usize = 64;
/// The age below which a finished Pod is kept, so that a node's rejections cause no busy loop.
const MIN_REPLACEMENT_AGE: SignedDuration = SignedDuration::from_secs(2);
/// How long a Pod may be unready, as in a normal start, before a Warning names it.
const UNREADY_WARNING_DELAY: SignedDuration = SignedDuration::from_secs(30);

/// The inputs of the decisions about Pods.
pub(super) struct Replicas<'a> {
    pub(super) set: &'a StatefulSet,
    pub(super) pods: &'a Pods<'a>,
    pub(super) claims: &'a Claims<'a>,
    pub(super) history: &'a History<'a>,
    pub(super) now: Timestamp,
}

impl Replicas<'_> {
    /// Returns the writes, and a warning if an unready Pod holds up an update or a scale-down.
    pub(super) fn plan(&self) -> (Vec<Action>, Option<String>) {
        let is_ordered = self.set.spec.pod_management_policy.as_deref() != Some("Parallel");
        let desired = ordinals(self.set);
        let mut actions = Vec::new();
        let mut unavailable = 0;
        for ordinal in desired.clone() {
            actions.extend(self.plan_ordinal(ordinal));
            let pod = self.pods.get(&ordinal);
            if !pod.is_some_and(|pod| self.is_available(pod)) {
                unavailable += 1;
            }
            if is_ordered && unavailable > 0 {
                let stuck = pod.filter(|pod| self.is_outdated(ordinal, pod) && self.is_stuck(pod));
                let warning = stuck.filter(|pod| !has_never_started(pod)).map(|pod| {
                    format!(
                        "The update waits for Pod {} to become ready. If its old template keeps \
                         it unready, delete the Pod",
                        name(&pod.metadata)
                    )
                });
                return (actions, warning);
            }
            if actions.len() >= MAX_WRITES_PER_SYNC {
                return (actions, None);
            }
        }
        for (ordinal, pod) in self.pods.iter().rev().filter(|(n, _)| !desired.contains(*n)) {
            if is_ordered
                && !self.is_available(pod)
                && self.pods.range(..*ordinal).any(|(_, lower)| !self.is_available(lower))
            {
                let is_stuck = pod.metadata.deletion_timestamp.is_none() && self.is_stuck(pod);
                let warning = format!(
                    "Scaling down waits for Pod {}, or all before it, to become ready. To go on \
                     without that, delete the Pod",
                    name(&pod.metadata)
                );
                return (actions, is_stuck.then_some(warning));
            }
            actions.extend(plan_deletion(pod));
            if is_ordered || actions.len() >= MAX_WRITES_PER_SYNC {
                return (actions, None);
            }
        }
        actions.extend(self.plan_update(unavailable));
        actions.truncate(MAX_WRITES_PER_SYNC);
        (actions, None)
    }

    /// Returns when the plan or the status changes through time alone.
    pub(super) fn find_next_deadline(&self) -> Option<Timestamp> {
        let pods = || self.pods.values().copied();
        pods()
            .filter_map(|pod| self.find_delayed_replacement(pod))
            .chain(pods().filter_map(|pod| self.find_delayed_warning(pod)))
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
            Some(pod) if self.is_outdated(ordinal, pod) && has_never_started(pod) => {
                actions.extend(plan_deletion(pod));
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
        let (ready, unready): (Vec<&Pod>, Vec<&Pod>) = (self.pods.iter().rev())
            // `plan_ordinal` replaces those that never started.
            .filter(|(ordinal, pod)| self.is_outdated(**ordinal, pod) && !has_never_started(pod))
            .map(|(_, pod)| *pod)
            .partition(|pod| is_ready(pod));
        // Replacing an unready Pod costs no availability, and may be what repairs it.
        let budget = self.max_unavailable().saturating_sub(unavailable);
        unready
            .into_iter()
            .chain(ready.into_iter().take(budget))
            .filter_map(plan_deletion)
            .collect()
    }

    /// Returns whether a rolling update has yet to delete the Pod.
    fn is_outdated(&self, ordinal: u32, pod: &Pod) -> bool {
        let strategy = self.set.spec.update_strategy.as_ref();
        strategy.is_none_or(|strategy| strategy.type_.as_deref() != Some("OnDelete"))
            && (self.first_updated_ordinal()..ordinals(self.set).end).contains(&ordinal)
            && workload::is_active(pod)
            && identity::read_revision(pod) != self.history.update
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

    /// Returns when an unready Pod begins to count as stuck, if that is in the future.
    fn find_delayed_warning(&self, pod: &Pod) -> Option<Timestamp> {
        let unready = condition(pod, "Ready").filter(|_| !is_ready(pod))?;
        let since = unready.last_transition_time.as_ref()?.0;
        since.checked_add(UNREADY_WARNING_DELAY).ok().filter(|time| *time > self.now)
    }

    fn is_stuck(&self, pod: &Pod) -> bool {
        !is_ready(pod) && self.find_delayed_warning(pod).is_none()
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

/// Returns whether an app container has never run, so that the Pod has never served, and nothing
/// but sidecars is at work, for example on a migration.
fn has_never_started(pod: &Pod) -> bool {
    let find_status = |name: &str| container_statuses(pod).find(|status| status.name == name);
    let Some(spec) = pod.spec.as_ref().filter(|_| !is_ready(pod)) else { return false };
    let is_working = (spec.init_containers.iter().flatten())
        .filter(|container| !is_sidecar(container))
        .chain(&spec.containers)
        .filter_map(|container| find_status(&container.name)?.state.as_ref())
        .any(|state| state.running.is_some());
    let has_run = |state: &ContainerState| {
        state.running.is_some()
            || state.terminated.iter().any(|exit| exit.reason.as_deref() != Some("StartError"))
    };
    !is_working
        && spec.containers.iter().any(|container| match find_status(&container.name) {
            Some(status) => !status.state.iter().chain(&status.last_state).any(has_run),
            None => phase(pod) == "Pending",
        })
}

fn plan_deletion(pod: &Pod) -> Option<Action> {
    let meta = &pod.metadata;
    meta.deletion_timestamp.is_none().then(|| Action::DeletePod(ObjectRef::from_meta(meta)))
}
