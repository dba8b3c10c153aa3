//! Looks up the scale of the workload that a Pod belongs to, for PodDisruptionBudgets.

use std::sync::Arc;

use k8s_openapi::{
    api::{
        apps::v1::{Deployment, ReplicaSet, StatefulSet},
        core::v1::ReplicationController,
    },
    apimachinery::pkg::apis::meta::v1::OwnerReference,
};
use piecework_api::owner::GroupKind;
use piecework_client::informer::{Cache, Delta};
use piecework_reconcile::{disruption::WorkloadScale, ownership};

use super::Namespaced;
use crate::informers::{Informers, Watched};

/// The caches of all kinds that have a scale.
pub struct ScaleFinder {
    deployments: Cache<Deployment>,
    replica_sets: Cache<ReplicaSet>,
    replication_controllers: Cache<ReplicationController>,
    stateful_sets: Cache<StatefulSet>,
}

impl ScaleFinder {
    /// Creates a finder that calls `on_change` with the namespace of each changed workload.
    pub fn new(
        informers: &mut Informers,
        on_change: impl Fn(&str) + Clone + Send + 'static,
    ) -> Self {
        ScaleFinder {
            deployments: watch(&mut informers.deployments, on_change.clone()),
            replica_sets: watch(&mut informers.replica_sets, on_change.clone()),
            stateful_sets: watch(&mut informers.stateful_sets, on_change.clone()),
            replication_controllers: watch(&mut informers.replication_controllers, on_change),
        }
    }

    /// Waits until all caches are filled.
    pub async fn synced(&self) {
        self.deployments.synced().await;
        self.replica_sets.synced().await;
        self.replication_controllers.synced().await;
        self.stateful_sets.synced().await;
    }

    /// Returns the scale of `owner`, or of its Deployment if it has one.
    pub fn find(&self, namespace: &str, owner: &OwnerReference) -> Option<WorkloadScale> {
        let replicas = if let Some(set) = resolve(&self.replica_sets, namespace, owner) {
            match ownership::controller(&set.metadata) {
                Some(parent) if GroupKind::DEPLOYMENT.matches(parent) => {
                    return self.find(namespace, parent);
                }
                _ => set.spec.replicas,
            }
        } else if let Some(deployment) = resolve(&self.deployments, namespace, owner) {
            deployment.spec.replicas
        } else if let Some(set) = resolve(&self.stateful_sets, namespace, owner) {
            set.spec.replicas
        } else {
            resolve(&self.replication_controllers, namespace, owner)?.spec.as_ref()?.replicas
        };
        Some(WorkloadScale { uid: owner.uid.clone(), replicas: replicas.unwrap_or(1) })
    }
}

fn resolve<K: Namespaced>(
    cache: &Cache<K>,
    namespace: &str,
    owner: &OwnerReference,
) -> Option<Arc<K>> {
    let object = cache.get(&format!("{namespace}/{}", owner.name))?;
    (GroupKind::new(&K::api_version(&()), &K::kind(&())).matches(owner)
        && ownership::uid(K::meta(&object)) == owner.uid)
        .then_some(object)
}

fn watch<K: Namespaced>(
    watched: &mut Watched<K>,
    on_change: impl Fn(&str) + Send + 'static,
) -> Cache<K> {
    watched.informer.add_handler(move |delta: &Delta<K>| {
        on_change(K::meta(delta.object()).namespace.as_deref().unwrap_or_default());
    });
    watched.cache.clone()
}
