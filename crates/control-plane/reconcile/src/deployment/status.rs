//! The counters and conditions of a Deployment (spec/workloads.md 3.3).

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::{
    api::apps::v1::{Deployment, DeploymentCondition, DeploymentStatus, ReplicaSetStatus},
    apimachinery::pkg::apis::meta::v1::Time,
};

use super::{
    Rollout,
    revision::{REVISION, annotate, parse_revision},
    size,
};
use crate::{
    replica_set::{REPLICA_FAILURE, find_failure},
    workload::omit_zero,
};

/// The reason of the condition and Event for a ReplicaSet that the API rejected.
pub const CREATE_ERROR: &str = "ReplicaSetCreateError";
const PROGRESSING: &str = "Progressing";
const COMPLETE: &str = "NewReplicaSetAvailable";
const PAUSED: &str = "DeploymentPaused";
const TIMED_OUT: &str = "ProgressDeadlineExceeded";

impl Rollout<'_> {
    /// Returns the Deployment with its status and revision annotation brought up to date.
    pub(super) fn compute_status(&self, now: Timestamp) -> Deployment {
        let before = self.deployment.status.clone().unwrap_or_default();
        let mut status = self.count_replicas(&before);
        let availability = self.compute_availability(&status, now);
        if find_reason(&before, "Available") != availability.reason.as_deref() {
            set_condition(&mut status, availability);
        }
        if self.deployment.spec.progress_deadline_seconds == Some(i32::MAX) {
            remove_condition(&mut status, PROGRESSING);
        } else if let Some((value, reason, message)) = self.assess_progress(&before, &status, now) {
            set_condition(&mut status, build_condition(PROGRESSING, value, reason, message, now));
        }
        match self.new.iter().chain(&self.old).find_map(find_failure).cloned() {
            None => remove_condition(&mut status, REPLICA_FAILURE),
            Some(failure) => {
                let condition = DeploymentCondition {
                    type_: failure.type_,
                    status: failure.status,
                    reason: failure.reason,
                    message: failure.message,
                    last_update_time: failure.last_transition_time.clone(),
                    last_transition_time: failure.last_transition_time,
                };
                set_condition(&mut status, condition);
            }
        }
        let mut updated = Deployment { status: Some(status), ..self.deployment.clone() };
        if let Some(new) = &self.new {
            annotate(&mut updated.metadata, REVISION, parse_revision(&new.metadata));
        }
        updated
    }

    fn count_replicas(&self, before: &DeploymentStatus) -> DeploymentStatus {
        let sum = |counter: fn(&ReplicaSetStatus) -> Option<i32>| {
            self.sets().filter_map(|set| counter(set.status.as_ref()?)).fold(0, i32::saturating_add)
        };
        let available = sum(|status| status.available_replicas);
        let requested = i32::try_from(self.sets().map(size).sum::<i64>()).unwrap_or(i32::MAX);
        let new_status = self.new.as_ref().and_then(|new| new.status.as_ref());
        DeploymentStatus {
            observed_generation: self.deployment.metadata.generation,
            replicas: omit_zero(sum(|status| Some(status.replicas))),
            updated_replicas: new_status.and_then(|status| omit_zero(status.replicas)),
            ready_replicas: omit_zero(sum(|status| status.ready_replicas)),
            available_replicas: omit_zero(available),
            unavailable_replicas: omit_zero(requested.saturating_sub(available).max(0)),
            terminating_replicas: Some(sum(|status| status.terminating_replicas)),
            ..before.clone()
        }
    }

    fn compute_availability(
        &self,
        status: &DeploymentStatus,
        now: Timestamp,
    ) -> DeploymentCondition {
        let available = i64::from(status.available_replicas.unwrap_or(0));
        let (value, reason, verb) = if available >= self.compute_bounds().min_available {
            ("True", "MinimumReplicasAvailable", "has")
        } else {
            ("False", "MinimumReplicasUnavailable", "does not have")
        };
        let message = format!("Deployment {verb} minimum availability.");
        build_condition("Available", value, reason, message, now)
    }

    /// Returns the status, reason and message of `Progressing`, or `None` to leave it unchanged.
    fn assess_progress(
        &self,
        before: &DeploymentStatus,
        after: &DeploymentStatus,
        now: Timestamp,
    ) -> Option<(&'static str, &'static str, String)> {
        let reason = find_reason(before, PROGRESSING);
        if self.is_paused() {
            let is_reported = matches!(reason, Some(PAUSED | TIMED_OUT));
            return (!is_reported).then(|| ("Unknown", PAUSED, "Deployment is paused".into()));
        }
        let own = &self.deployment.metadata;
        let (kind, meta, has_restarted) = match self.new.as_ref().map(|new| &new.metadata) {
            Some(new) => ("ReplicaSet", new, parse_revision(new) != parse_revision(own)),
            None => ("Deployment", own, before.observed_generation != own.generation),
        };
        let name = meta.name.as_deref().unwrap_or_default();
        if meta.uid.is_none() {
            Some(("True", "NewReplicaSetCreated", format!("Created new replica set {name:?}")))
        } else if reason == Some(COMPLETE) && !has_restarted && count_outdated(after) == 0 {
            // Scaling and lost Pods do not reopen a finished rollout.
            None
        } else if self.is_complete() {
            Some(("True", COMPLETE, format!("{kind} {name:?} has successfully progressed.")))
        } else if has_restarted || reason.is_none() || has_progressed(before, after) {
            Some(("True", "ReplicaSetUpdated", format!("{kind} {name:?} is progressing.")))
        } else if reason == Some(PAUSED) {
            Some(("Unknown", "DeploymentResumed", "Deployment is resumed".into()))
        } else if compute_progress_deadline(self.deployment).is_some_and(|time| time <= now) {
            Some(("False", TIMED_OUT, format!("{kind} {name:?} has timed out progressing.")))
        } else {
            None
        }
    }
}

fn count_outdated(status: &DeploymentStatus) -> i32 {
    status.replicas.unwrap_or(0).saturating_sub(status.updated_replicas.unwrap_or(0))
}

fn has_progressed(before: &DeploymentStatus, after: &DeploymentStatus) -> bool {
    after.updated_replicas > before.updated_replicas
        || after.ready_replicas > before.ready_replicas
        || after.available_replicas > before.available_replicas
        || count_outdated(after) < count_outdated(before)
}

/// Returns when a rollout in progress times out.
pub fn compute_progress_deadline(deployment: &Deployment) -> Option<Timestamp> {
    let condition = find_condition(deployment.status.as_ref()?, PROGRESSING)?;
    if matches!(condition.reason.as_deref(), Some(COMPLETE | PAUSED | TIMED_OUT)) {
        return None;
    }
    // The stored time is rounded down to a second.
    let seconds = i64::from(deployment.spec.progress_deadline_seconds?) + 1;
    condition.last_update_time.as_ref()?.0.checked_add(SignedDuration::from_secs(seconds)).ok()
}

/// Reports in `status` that the API rejected the new ReplicaSet.
pub fn record_create_error(status: &mut DeploymentStatus, message: String, now: Timestamp) {
    if find_reason(status, PROGRESSING) != Some(CREATE_ERROR) {
        set_condition(status, build_condition(PROGRESSING, "False", CREATE_ERROR, message, now));
    }
}

fn build_condition(
    type_: &str,
    status: &str,
    reason: &str,
    message: String,
    now: Timestamp,
) -> DeploymentCondition {
    DeploymentCondition {
        type_: Some(type_.into()),
        status: Some(status.into()),
        reason: Some(reason.into()),
        message: Some(message),
        last_update_time: Some(Time(now)),
        last_transition_time: Some(Time(now)),
    }
}

fn find_condition<'a>(
    status: &'a DeploymentStatus,
    type_: &str,
) -> Option<&'a DeploymentCondition> {
    status.conditions.iter().flatten().find(|condition| condition.type_.as_deref() == Some(type_))
}

fn find_reason<'a>(status: &'a DeploymentStatus, type_: &str) -> Option<&'a str> {
    find_condition(status, type_)?.reason.as_deref()
}

fn set_condition(status: &mut DeploymentStatus, mut condition: DeploymentCondition) {
    let conditions = status.conditions.get_or_insert_default();
    let Some(old) = conditions.iter_mut().find(|old| old.type_ == condition.type_) else {
        return conditions.push(condition);
    };
    if old.status == condition.status {
        condition.last_transition_time = old.last_transition_time.take();
    }
    *old = condition;
}

fn remove_condition(status: &mut DeploymentStatus, type_: &str) {
    if let Some(conditions) = &mut status.conditions {
        conditions.retain(|condition| condition.type_.as_deref() != Some(type_));
    }
}
