//! Looks up the scale of the workload that a Pod belongs to, for PodDisruptionBudgets.

use std::{collections::BTreeMap, sync::Arc};

use k8s_openapi::{
    api::{
        apps::v1::{Deployment, ReplicaSet, StatefulSet},
        core::v1::{Pod, ReplicationController},
    },
    apimachinery::pkg::apis::meta::v1::OwnerReference,
};
use kube::Client;
use piecework_api::owner::GroupKind;
use piecework_client::{
    informer::{Cache, Delta},
    path::is_possible_name,
};
use piecework_reconcile::{
    disruption::{WorkloadScale, explain_missing_scale},
    ownership,
};

use super::Namespaced;
use crate::{
    informers::{Informers, Watched, definitions::CustomResourceDefinition},
    registry::ServedKind,
    writes::format_error_message,
};

/// The caches of all kinds that have a scale.
pub struct ScaleFinder {
    deployments: Cache<Deployment>,
    replica_sets: Cache<ReplicaSet>,
    replication_controllers: Cache<ReplicationController>,
    stateful_sets: Cache<StatefulSet>,
    definitions: Cache<CustomResourceDefinition>,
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
            definitions: informers.definitions.cache.clone(),
        }
    }

    /// Waits until all caches are filled.
    pub async fn synced(&self) {
        self.deployments.synced().await;
        self.replica_sets.synced().await;
        self.replication_controllers.synced().await;
        self.stateful_sets.synced().await;
        self.definitions.synced().await;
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

    /// Reads the scales of the Pods' custom controllers, by UID. Stops at the first failure.
    pub async fn fetch_custom(
        &self,
        client: &Client,
        namespace: &str,
        pods: &[Arc<Pod>],
    ) -> BTreeMap<String, Result<WorkloadScale, String>> {
        let mut scales = BTreeMap::new();
        for pod in pods {
            let Some(owner) = ownership::controller(&pod.metadata) else { continue };
            if GroupKind::from_owner(owner).may_be_custom() && !scales.contains_key(&owner.uid) {
                let scale = self.fetch_scale(client, namespace, owner).await;
                if scales.entry(owner.uid.clone()).or_insert(scale).is_err() {
                    break;
                }
            }
        }
        scales
    }

    async fn fetch_scale(
        &self,
        client: &Client,
        namespace: &str,
        owner: &OwnerReference,
    ) -> Result<WorkloadScale, String> {
        let kind = self.find_scalable_kind(owner)?;
        let missing = format!("{} {:?} no longer exists", owner.kind, owner.name);
        if !is_possible_name(&owner.name) {
            return Err(missing);
        }
        let api = kind.api(client, Some(namespace));
        match kind.read(api.get_subresource_opt("scale", &owner.name)).await {
            Ok(Some(scale)) if ownership::uid(&scale.metadata) == owner.uid => {
                let replicas = scale.data["spec"]["replicas"].as_i64().unwrap_or(0);
                let replicas = i32::try_from(replicas).unwrap_or(i32::MAX);
                Ok(WorkloadScale { uid: owner.uid.clone(), replicas })
            }
            Ok(_) => Err(missing),
            Err(error) => Err(format_error_message(&error)),
        }
    }

    /// Returns the owner's kind in a served version that has a scale.
    fn find_scalable_kind(&self, owner: &OwnerReference) -> Result<ServedKind, String> {
        for definition in self.definitions.list() {
            let Some(kind) = ServedKind::from_definition(&definition) else { continue };
            if kind.group_kind().matches(owner) {
                let scalable = definition.spec.versions.iter().filter(|version| {
                    version.served
                        && version.subresources.as_ref().is_some_and(|all| all.scale.is_some())
                });
                let name = kind.format_resource();
                return scalable
                    .min_by_key(|version| !version.storage)
                    .and_then(|version| ServedKind::from_version(&definition, &version.name))
                    .ok_or_else(|| format!("{name} does not implement the scale subresource"));
            }
        }
        Err(explain_missing_scale(owner))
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
