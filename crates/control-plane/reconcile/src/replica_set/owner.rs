//! Presents a ReplicationController as a ReplicaSet, so that both share one implementation.

use std::borrow::Cow;

use k8s_openapi::{
    Metadata,
    api::{
        apps::v1::{ReplicaSet, ReplicaSetCondition, ReplicaSetSpec, ReplicaSetStatus},
        core::v1::{
            ReplicationController, ReplicationControllerCondition, ReplicationControllerStatus,
        },
    },
    apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta},
};

/// A kind that keeps a number of identical Pods.
pub trait ReplicaOwner: Metadata<Ty = ObjectMeta> + Sized {
    /// Returns the equivalent ReplicaSet.
    fn to_replica_set(&self) -> Cow<'_, ReplicaSet>;

    /// Returns a copy with the given status, or `None` if it already has that status.
    fn with_changed_status(&self, status: ReplicaSetStatus) -> Option<Self>;
}

impl ReplicaOwner for ReplicaSet {
    fn to_replica_set(&self) -> Cow<'_, ReplicaSet> {
        Cow::Borrowed(self)
    }

    fn with_changed_status(&self, status: ReplicaSetStatus) -> Option<Self> {
        let status = Some(status);
        (self.status != status).then(|| ReplicaSet { status, ..self.clone() })
    }
}

impl ReplicaOwner for ReplicationController {
    fn to_replica_set(&self) -> Cow<'_, ReplicaSet> {
        let spec = self.spec.clone().unwrap_or_default();
        let convert = |condition: ReplicationControllerCondition| ReplicaSetCondition {
            type_: Some(condition.type_),
            status: Some(condition.status),
            reason: condition.reason,
            message: condition.message,
            last_transition_time: condition.last_transition_time,
        };
        Cow::Owned(ReplicaSet {
            metadata: self.metadata.clone(),
            spec: ReplicaSetSpec {
                min_ready_seconds: spec.min_ready_seconds,
                replicas: spec.replicas,
                selector: LabelSelector { match_labels: spec.selector, match_expressions: None },
                template: spec.template,
            },
            status: self.status.clone().map(|status| ReplicaSetStatus {
                replicas: status.replicas,
                fully_labeled_replicas: status.fully_labeled_replicas,
                ready_replicas: status.ready_replicas,
                available_replicas: status.available_replicas,
                terminating_replicas: None,
                observed_generation: status.observed_generation,
                conditions: status.conditions.map(|all| all.into_iter().map(convert).collect()),
            }),
        })
    }

    fn with_changed_status(&self, status: ReplicaSetStatus) -> Option<Self> {
        let convert = |condition: ReplicaSetCondition| ReplicationControllerCondition {
            type_: condition.type_.unwrap_or_default(),
            status: condition.status.unwrap_or_default(),
            reason: condition.reason,
            message: condition.message,
            last_transition_time: condition.last_transition_time,
        };
        let status = Some(ReplicationControllerStatus {
            replicas: status.replicas,
            fully_labeled_replicas: status.fully_labeled_replicas,
            ready_replicas: status.ready_replicas,
            available_replicas: status.available_replicas,
            observed_generation: status.observed_generation,
            conditions: status.conditions.map(|all| all.into_iter().map(convert).collect()),
        });
        (self.status != status).then(|| ReplicationController { status, ..self.clone() })
    }
}
