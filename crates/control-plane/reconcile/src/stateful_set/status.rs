//! Computes a StatefulSet's status from its Pods.

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{StatefulSet, StatefulSetStatus};
use piecework_api::pod::is_ready;

use super::{Pods, identity::read_revision, ordinals, revisions::History};
use crate::workload::{count, is_active, is_available, omit_zero};

pub(super) fn compute(
    set: &StatefulSet,
    pods: &Pods<'_>,
    history: &History<'_>,
    now: Timestamp,
) -> StatefulSetStatus {
    let active = || pods.values().copied().filter(|pod| is_active(pod));
    let count_at = |revision: &str| count(active().filter(|pod| read_revision(pod) == revision));
    let min_ready_seconds = set.spec.min_ready_seconds.unwrap_or(0);
    let replicas = count(pods.values());
    let ready = count(active().filter(|pod| is_ready(pod)));
    let available = count(active().filter(|pod| is_available(pod, min_ready_seconds, now)));
    let updated = count_at(history.update);
    let is_rolled_out =
        pods.keys().copied().eq(ordinals(set)) && updated == replicas && ready == replicas;
    let current = if is_rolled_out { history.update } else { history.current };
    let previous = set.status.clone().unwrap_or_default();
    StatefulSetStatus {
        observed_generation: set.metadata.generation,
        replicas,
        ready_replicas: omit_zero(ready),
        available_replicas: Some(available),
        current_replicas: omit_zero(count_at(current)),
        updated_replicas: omit_zero(updated),
        current_revision: Some(current.into()),
        update_revision: Some(history.update.into()),
        collision_count: previous.collision_count.or(Some(0)),
        conditions: previous.conditions,
    }
}
