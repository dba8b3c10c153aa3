//! Volume selection for the scheduler.
//!
//! Recent writes are overlaid on the informer caches, so a reserved volume never appears free.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use k8s_openapi::api::{
    core::v1::{PersistentVolume, PersistentVolumeClaim, Pod},
    storage::v1::StorageClass,
};
use kube::{Client, Resource};
use parking_lot::Mutex;
use piecework_api::volume_binding::{SELECTED_NODE, volume_name};
use piecework_client::{
    Api,
    informer::{Cache, object_key},
    patch::{Patch, patch},
};
use piecework_reconcile::{
    ownership::{self, ObjectRef},
    volumes,
};
use piecework_scheduler::claims::{self, Claims, VolumeChoice};
use serde_json::{Value, json};

use crate::{
    informers::{BY_CLAIM_REFERENCE, UNCLAIMED},
    writes::FIELD_MANAGER,
};

/// The scheduler's view of claims, volumes and storage classes.
pub struct VolumeSelector {
    pub client: Client,
    pub claims: Cache<PersistentVolumeClaim>,
    pub volumes: Cache<PersistentVolume>,
    pub classes: Cache<StorageClass>,
    /// The node that provisions `local` volumes.
    pub host: Option<String>,
    pub written_claims: WriteOverlay<PersistentVolumeClaim>,
    pub written_volumes: WriteOverlay<PersistentVolume>,
}

impl VolumeSelector {
    /// Waits until the caches are synced.
    pub async fn wait_for_caches(&self) {
        self.claims.synced().await;
        self.volumes.synced().await;
        self.classes.synced().await;
    }

    /// Returns only the claims of these Pods and their bound or candidate volumes. Finished Pods
    /// may hold thousands more.
    pub fn snapshot(&self, waiting: &[Arc<Pod>]) -> Claims {
        // Prune first, so that the cache reads below are at least as new as the pruned writes.
        self.written_claims.prune(|key| self.claims.get(key));
        self.written_volumes.prune(|key| self.volumes.get(key));
        let keys: BTreeSet<String> = waiting.iter().flat_map(|pod| claims::keys(pod)).collect();
        let claims = self.written_claims.merge(keys.iter().filter_map(|key| self.claims.get(key)));
        let mut volumes = Vec::new();
        // Read unclaimed volumes first, so that a concurrently reserved one is duplicated instead
        // of missed.
        if claims.iter().any(|claim| volume_name(claim).is_none()) {
            volumes = self.volumes.by_index(BY_CLAIM_REFERENCE, UNCLAIMED);
        }
        for claim in &claims {
            match volume_name(claim) {
                Some(name) => volumes.extend(self.volumes.get(name)),
                None => volumes.extend(
                    self.volumes.by_index(BY_CLAIM_REFERENCE, &object_key(&claim.metadata)),
                ),
            }
        }
        Claims::new(
            claims,
            self.written_volumes.merge(volumes),
            &self.classes.list(),
            self.host.as_deref(),
        )
    }

    /// Reserves the chosen volumes, then annotates the claims with the selected node.
    ///
    /// The annotation triggers provisioning for the remaining claims and holds the Pod's capacity
    /// until all are bound. Reserving first keeps volumes from being chosen again in between. After
    /// a crash between the steps, reserved volumes are still bound and the other claims are
    /// scheduled again.
    pub async fn select(&self, node: &str, choices: &[VolumeChoice]) -> Result<(), kube::Error> {
        let volumes: Api<PersistentVolume> = Api::all(self.client.clone());
        for (claim, volume) in choices {
            let Some(volume) = volume else { continue };
            let document = Patch::Merge(volumes::build_reservation_patch(claim, volume, true));
            let name = volume.metadata.name.as_deref().unwrap_or_default();
            self.written_volumes.record(patch(&volumes, name, FIELD_MANAGER, &document).await?);
        }
        for (claim, volume) in choices {
            let claim_ref = ObjectRef::from_meta(&claim.metadata);
            let claims: Api<PersistentVolumeClaim> =
                Api::namespaced(self.client.clone(), &claim_ref.namespace);
            let mut document =
                json!({"metadata": {"uid": claim_ref.uid, "annotations": {SELECTED_NODE: node}}});
            // A claim with a reserved volume may already have been updated, so skip its version
            // check.
            if volume.is_none() {
                document["metadata"]["resourceVersion"] = Value::from(claim_ref.resource_version);
            }
            self.written_claims.record(
                patch(&claims, &claim_ref.name, FIELD_MANAGER, &Patch::Merge(document)).await?,
            );
        }
        Ok(())
    }
}

/// Recently written objects that the cache does not reflect yet.
pub struct WriteOverlay<K>(Mutex<BTreeMap<String, Arc<K>>>);

impl<K> Default for WriteOverlay<K> {
    fn default() -> Self {
        WriteOverlay(Mutex::default())
    }
}

impl<K: Resource> WriteOverlay<K> {
    fn record(&self, stored: K) {
        self.0.lock().insert(object_key(stored.meta()), Arc::new(stored));
    }

    /// Drops the entries that the cache has caught up with. `cached` looks up a key.
    fn prune(&self, cached: impl Fn(&str) -> Option<Arc<K>>) {
        self.0.lock().retain(|key, written| {
            cached(key).is_some_and(|cached| is_newer(&**written, &*cached))
        });
    }

    /// Replaces cached objects with newer written versions.
    fn merge(&self, cached: impl IntoIterator<Item = Arc<K>>) -> Vec<Arc<K>> {
        let written = self.0.lock();
        let newest = |object: Arc<K>| {
            written
                .get(&object_key(object.meta()))
                .filter(|stored| is_newer(&***stored, &*object))
                .cloned()
                .unwrap_or(object)
        };
        cached.into_iter().map(newest).collect()
    }
}

fn is_newer<K: Resource>(left: &K, right: &K) -> bool {
    ownership::revision(left.meta()) > ownership::revision(right.meta())
}

#[cfg(test)]
mod tests {
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

    use super::*;

    fn volume(name: &str, version: &str) -> PersistentVolume {
        let metadata = ObjectMeta {
            name: Some(name.into()),
            resource_version: Some(version.into()),
            ..ObjectMeta::default()
        };
        PersistentVolume { metadata, ..PersistentVolume::default() }
    }

    #[test]
    fn overlay_applies_until_cache_catches_up() {
        let written = WriteOverlay::default();
        written.record(volume("a", "10"));
        written.record(volume("gone", "11"));
        // (cached versions of a and b, effective versions)
        for (cached, expected) in [
            (["9", "3"], ["10", "3"]),
            (["9", "12"], ["10", "12"]),
            (["10", "12"], ["10", "12"]),
            (["9", "3"], ["9", "3"]),
        ] {
            let cache = [Arc::new(volume("a", cached[0])), Arc::new(volume("b", cached[1]))];
            written.prune(|key| {
                cache.iter().find(|volume| object_key(&volume.metadata) == key).cloned()
            });
            let merged = written.merge(cache);
            let versions: Vec<&str> = merged
                .iter()
                .filter_map(|volume| volume.metadata.resource_version.as_deref())
                .collect();
            assert_eq!(versions, expected, "{cached:?}");
        }
    }
}
