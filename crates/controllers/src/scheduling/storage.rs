//! The storage half of the scheduler's shell.
//!
//! In: the caches of claims, volumes and classes; what the scheduler chose for the claims of a Pod. Out: what there is, with what was
//! written a moment ago; volumes set aside, claims that know their node. Never: chooses; shows a volume as free that was given away.

use crate::{
    informers::{BY_CLAIM_REFERENCE, NOBODY},
    writes::FIELD_MANAGER,
};
use k8s_openapi::api::{
    core::v1::{PersistentVolume, PersistentVolumeClaim, Pod},
    storage::v1::StorageClass,
};
use kube::{Client, Resource};
use piecework_api::volume_binding::{SELECTED_NODE, volume_name};
use piecework_client::Api;
use piecework_client::{
    informer::{Cache, object_key},
    patch::{Patch, patch},
};
use piecework_reconcile::{
    ownership::{self, ObjectRef},
    volumes,
};
use piecework_scheduler::claims::{self, Choice, Claims};
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

/// What the scheduler knows of storage.
pub struct Storage {
    pub client: Client,
    pub claims: Cache<PersistentVolumeClaim>,
    pub volumes: Cache<PersistentVolume>,
    pub classes: Cache<StorageClass>,
    /// The node where volumes of the class `local` are made.
    pub host: Option<String>,
    pub written_claims: Written<PersistentVolumeClaim>,
    pub written_volumes: Written<PersistentVolume>,
}

impl Storage {
    pub async fn synced(&self) {
        self.claims.synced().await;
        self.volumes.synced().await;
        self.classes.synced().await;
    }

    /// The claims of these Pods, and the volumes that they have or may get. Thousands of others may be there, for Pods that have ended.
    pub fn look(&self, waiting: &[Arc<Pod>]) -> Claims {
        // Before the caches are read: what they show afterwards is at least as new as what is forgotten.
        self.written_claims.forget_shown(|key| self.claims.get(key));
        self.written_volumes.forget_shown(|key| self.volumes.get(key));
        let keys: BTreeSet<String> = waiting.iter().flat_map(|pod| claims::keys(pod)).collect();
        let claims = self.written_claims.over(keys.iter().filter_map(|key| self.claims.get(key)));
        let mut volumes = Vec::new();
        // First: one that is set aside meanwhile is found twice, and not missed.
        if claims.iter().any(|claim| volume_name(claim).is_none()) {
            volumes = self.volumes.by_index(BY_CLAIM_REFERENCE, NOBODY);
        }
        for claim in &claims {
            match volume_name(claim) {
                Some(name) => volumes.extend(self.volumes.get(name)),
                None => volumes.extend(self.volumes.by_index(BY_CLAIM_REFERENCE, &object_key(&claim.metadata))),
            }
        }
        Claims::new(claims, self.written_volumes.over(volumes), &self.classes.list(), self.host.as_deref())
    }

    /// Sets aside the volumes that were chosen. Then the claims learn the node: for it the others get volumes, and there the Pod keeps its
    /// room until all are bound, which brings it back. Were it the other way round, volumes could be chosen anew meanwhile. After a crash
    /// between the two, the volumes are bound all the same, and the scheduler chooses for the other claims again.
    pub async fn select(&self, node: &str, choices: &[Choice]) -> Result<(), kube::Error> {
        let volumes: Api<PersistentVolume> = Api::all(self.client.clone());
        for (claim, volume) in choices {
            let Some(volume) = volume else { continue };
            let document = Patch::Merge(volumes::reservation(claim, volume, true));
            let name = volume.metadata.name.as_deref().unwrap_or_default();
            self.written_volumes.note(patch(&volumes, name, FIELD_MANAGER, &document).await?);
        }
        for (claim, volume) in choices {
            let of = ObjectRef::of(&claim.metadata);
            let claims: Api<PersistentVolumeClaim> = Api::namespaced(self.client.clone(), &of.namespace);
            let mut document = json!({"metadata": {"uid": of.uid, "annotations": {SELECTED_NODE: node}}});
            // One that has a volume may name it already.
            if volume.is_none() {
                document["metadata"]["resourceVersion"] = Value::from(of.resource_version);
            }
            self.written_claims.note(patch(&claims, &of.name, FIELD_MANAGER, &Patch::Merge(document)).await?);
        }
        Ok(())
    }
}

/// Objects as they were written, until the cache shows them so.
pub struct Written<K>(Mutex<BTreeMap<String, Arc<K>>>);

impl<K> Default for Written<K> {
    fn default() -> Self {
        Written(Mutex::default())
    }
}

impl<K: Resource> Written<K> {
    fn all(&self) -> MutexGuard<'_, BTreeMap<String, Arc<K>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn note(&self, stored: K) {
        self.all().insert(object_key(stored.meta()), Arc::new(stored));
    }

    /// `cached`: what the cache holds for a key.
    fn forget_shown(&self, cached: impl Fn(&str) -> Option<Arc<K>>) {
        self.all().retain(|key, written| cached(key).is_some_and(|cached| is_newer(&**written, &*cached)));
    }

    /// What the cache holds, or what was written since.
    fn over(&self, cached: impl IntoIterator<Item = Arc<K>>) -> Vec<Arc<K>> {
        let written = self.all();
        let newest =
            |object: Arc<K>| written.get(&object_key(object.meta())).filter(|own| is_newer(&***own, &*object)).cloned().unwrap_or(object);
        cached.into_iter().map(newest).collect()
    }
}

fn is_newer<K: Resource>(one: &K, other: &K) -> bool {
    ownership::revision(one.meta()) > ownership::revision(other.meta())
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

    fn volume(name: &str, version: &str) -> PersistentVolume {
        let metadata = ObjectMeta { name: Some(name.into()), resource_version: Some(version.into()), ..ObjectMeta::default() };
        PersistentVolume { metadata, ..PersistentVolume::default() }
    }

    #[test]
    fn what_was_written_counts_until_the_cache_shows_it() {
        let written = Written::default();
        written.note(volume("a", "10"));
        written.note(volume("gone", "11"));
        // (versions of a and b in the cache, versions that count)
        for (cached, expected) in
            [(["9", "3"], ["10", "3"]), (["9", "12"], ["10", "12"]), (["10", "12"], ["10", "12"]), (["9", "3"], ["9", "3"])]
        {
            let cache = [Arc::new(volume("a", cached[0])), Arc::new(volume("b", cached[1]))];
            written.forget_shown(|key| cache.iter().find(|volume| object_key(&volume.metadata) == key).cloned());
            let all = written.over(cache);
            let versions: Vec<&str> = all.iter().filter_map(|volume| volume.metadata.resource_version.as_deref()).collect();
            assert_eq!(versions, expected, "{cached:?}");
        }
    }
}
