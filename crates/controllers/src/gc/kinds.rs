//! A type-erased view of the informer caches for the garbage collector.

use futures::future::{BoxFuture, FutureExt};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use kube::core::ApiResource;
use piecework_client::informer::{Cache, object_key};
use piecework_reconcile::{gc, ownership};

use super::GcKey;
use crate::{
    informers::{BY_OWNER, Informers, Visitor, Watchable, Watched},
    registry,
};

trait MetadataCache: Send + Sync {
    fn get(&self, key: &str) -> Option<ObjectMeta>;
    fn is_deleting(&self, key: &str) -> bool;
    /// Returns `true` if the object with this UID exists and is not being deleted.
    fn is_live(&self, key: &str, uid: &str) -> bool;
    fn list_owned(&self, uid: &str) -> Vec<ObjectMeta>;
    fn find_owned(&self, uid: &str, predicate: &dyn Fn(&ObjectMeta) -> bool) -> Option<ObjectMeta>;
    fn synced(&self) -> BoxFuture<'_, ()>;
}

impl<K: Watchable> MetadataCache for Cache<K> {
    fn get(&self, key: &str) -> Option<ObjectMeta> {
        Cache::get(self, key).map(|object| object.meta().clone())
    }

    fn is_deleting(&self, key: &str) -> bool {
        Cache::get(self, key).is_some_and(|object| object.meta().deletion_timestamp.is_some())
    }

    fn is_live(&self, key: &str, uid: &str) -> bool {
        let is_live = |meta: &ObjectMeta| {
            meta.uid.as_deref() == Some(uid) && meta.deletion_timestamp.is_none()
        };
        Cache::get(self, key).is_some_and(|object| is_live(object.meta()))
    }

    fn list_owned(&self, uid: &str) -> Vec<ObjectMeta> {
        let scanned = self.scan_index(BY_OWNER, uid).map(|object| object.meta().clone());
        // An object may have been released during the scan.
        scanned
            .filter(|meta| meta.owner_references.iter().flatten().any(|owner| owner.uid == uid))
            .collect()
    }

    fn find_owned(&self, uid: &str, predicate: &dyn Fn(&ObjectMeta) -> bool) -> Option<ObjectMeta> {
        self.find_by_index(BY_OWNER, uid, |object| predicate(object.meta()))
            .map(|object| object.meta().clone())
    }

    fn synced(&self) -> BoxFuture<'_, ()> {
        Cache::synced(self).boxed()
    }
}

/// Returns `true` if `owner` is cluster-scoped or in the object's namespace.
fn may_depend(object: &ObjectMeta, owner: &ObjectMeta) -> bool {
    owner.namespace.is_none() || object.namespace == owner.namespace
}

struct KindCache {
    resource: ApiResource,
    namespaced: bool,
    objects: Box<dyn MetadataCache>,
}

/// The caches of all watched kinds, addressed by index.
pub struct KindCaches {
    kinds: Vec<KindCache>,
}

impl Visitor for KindCaches {
    fn visit<K: Watchable>(&mut self, watched: &mut Watched<K>) {
        self.kinds.push(KindCache {
            resource: registry::resource(watched.kind),
            namespaced: watched.kind.is_namespaced(),
            objects: Box::new(watched.cache.clone()),
        });
    }
}

impl KindCaches {
    /// Collects the caches of all informers.
    pub fn new(informers: &mut Informers) -> Self {
        let mut kinds = KindCaches { kinds: Vec::new() };
        informers.each(&mut kinds);
        kinds
    }

    /// Waits until all caches are synced.
    pub async fn synced(&self) {
        for kind in &self.kinds {
            kind.objects.synced().await;
        }
    }

    /// Returns the index of a kind. Only the group of `api_version` matters.
    pub fn find_index(&self, api_version: &str, name: &str) -> Option<usize> {
        let group = api_version.split_once('/').map_or("", |(group, _)| group);
        self.kinds
            .iter()
            .position(|kind| kind.resource.group == group && kind.resource.kind == name)
    }

    /// Returns the API resource of a kind.
    pub fn resource(&self, kind: usize) -> &ApiResource {
        &self.kinds[kind].resource
    }

    /// Returns `true` if the kind is namespaced.
    pub fn is_namespaced(&self, kind: usize) -> bool {
        self.kinds[kind].namespaced
    }

    /// Returns the kinds that can be dependents of `owner`.
    pub fn dependent_kinds(&self, owner: &ObjectMeta) -> Vec<usize> {
        (0..self.kinds.len())
            .filter(|kind| owner.namespace.is_none() || self.is_namespaced(*kind))
            .collect()
    }

    /// Returns the metadata of a cached object.
    pub fn get(&self, kind: usize, key: &str) -> Option<ObjectMeta> {
        self.kinds.get(kind)?.objects.get(key)
    }

    /// Returns `true` if the cache has this or a newer version of `object`.
    pub fn is_up_to_date(&self, kind: usize, object: &ObjectMeta) -> bool {
        self.get(kind, &object_key(object))
            .is_some_and(|cached| ownership::revision(&cached) >= ownership::revision(object))
    }

    /// Returns `true` if the cached object has a deletion timestamp.
    pub fn is_deleting(&self, (kind, key): &GcKey) -> bool {
        self.kinds.get(*kind).is_some_and(|kind| kind.objects.is_deleting(key))
    }

    /// Returns `true` if the owner is cached and not being deleted.
    pub fn is_live(&self, owner: &OwnerReference, namespace: &str) -> bool {
        let Some((kind, key)) = self.owner_key(owner, Some(namespace)) else { return false };
        self.kinds.get(kind).is_some_and(|kind| kind.objects.is_live(&key, &owner.uid))
    }

    /// Returns the cached objects that have a valid reference to `owner`.
    pub fn list_dependents(&self, owner: &ObjectMeta) -> Vec<(usize, ObjectMeta)> {
        let uid = owner.uid.as_deref().unwrap_or_default();
        self.kinds
            .iter()
            .enumerate()
            .flat_map(|(index, kind)| {
                kind.objects.list_owned(uid).into_iter().map(move |meta| (index, meta))
            })
            .filter(|(_, meta)| may_depend(meta, owner))
            .collect()
    }

    /// Returns any dependent that blocks the foreground deletion of `owner`.
    pub fn find_blocker(&self, key: &GcKey, owner: &ObjectMeta) -> Option<(usize, ObjectMeta)> {
        let waiting = gc::find_waiting_owners(owner, |reference, namespace| {
            let (kind, key) = self.owner_key(reference, namespace)?;
            self.get(kind, &key)
        });
        // Ignore references that match only by UID, because neither side is woken when the other is
        // deleted.
        let names_owner = |object: &ObjectMeta| {
            let mut references = object.owner_references.iter().flatten();
            references.any(|reference| {
                self.owner_key(reference, object.namespace.as_deref()).as_ref() == Some(key)
            })
        };
        let blocks = |object: &ObjectMeta| {
            may_depend(object, owner)
                && gc::blocks_deletion(object, owner)
                && !waiting.contains(ownership::uid(object))
                && names_owner(object)
        };
        self.kinds.iter().enumerate().find_map(|(index, kind)| {
            Some((index, kind.objects.find_owned(ownership::uid(owner), &blocks)?))
        })
    }

    /// Returns the owner's cache key, or `None` if its kind is not watched.
    pub fn owner_key(&self, owner: &OwnerReference, namespace: Option<&str>) -> Option<GcKey> {
        let index = self.find_index(&owner.api_version, &owner.kind)?;
        let key = match namespace.filter(|_| self.is_namespaced(index)) {
            Some(namespace) => format!("{namespace}/{}", owner.name),
            None => owner.name.clone(),
        };
        Some((index, key))
    }
}
