//! A type-erased view of the informer caches for the garbage collector.

use std::sync::Arc;

use futures::future::{BoxFuture, FutureExt};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use parking_lot::RwLock;
use piecework_api::owner::GroupKind;
use piecework_client::{
    informer::{Cache, object_key},
    workqueue::Workqueue,
};
use piecework_fairness::flow_id;
use piecework_reconcile::{gc, ownership};
use tokio::time::Instant;

use crate::{
    informers::{BY_OWNER, Watchable, Watched},
    limits,
    registry::ServedKind,
    worker::CONFLICT_RETRY,
};

/// Index of the objects that are not being deleted, by the custom kinds of their owners.
const BY_OWNER_KIND: &str = "owner kind";

/// An object and its kind.
pub type Dependent = (Arc<ServedKind>, ObjectMeta);

/// The cache of any kind.
pub trait MetadataCache: Send + Sync {
    fn list(&self) -> Vec<ObjectMeta>;
    fn get(&self, key: &str) -> Option<ObjectMeta>;
    fn is_deleting(&self, key: &str) -> bool;
    /// Returns `true` if the object with this UID exists and is not being deleted.
    fn is_live(&self, key: &str, uid: &str) -> bool;
    fn list_owned(&self, uid: &str) -> Vec<ObjectMeta>;
    fn find_owned(&self, uid: &str, predicate: &dyn Fn(&ObjectMeta) -> bool) -> Option<ObjectMeta>;
    fn list_keys_owned_by(&self, kind: &ServedKind) -> Vec<String>;
    fn is_synced(&self) -> bool;
    fn synced(&self) -> BoxFuture<'_, ()>;
}

impl<K: Watchable> MetadataCache for Cache<K> {
    fn list(&self) -> Vec<ObjectMeta> {
        Cache::list(self).into_iter().map(|object| object.meta().clone()).collect()
    }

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

    fn list_keys_owned_by(&self, kind: &ServedKind) -> Vec<String> {
        self.keys_by_index(BY_OWNER_KIND, &format_index_value(kind.group_kind()))
    }

    fn is_synced(&self) -> bool {
        Cache::is_synced(self)
    }

    fn synced(&self) -> BoxFuture<'_, ()> {
        Cache::synced(self).boxed()
    }
}

/// Returns `true` if `owner` is cluster-scoped or in the object's namespace.
fn may_depend(object: &ObjectMeta, owner: &ObjectMeta) -> bool {
    owner.namespace.is_none() || object.namespace == owner.namespace
}

fn format_index_value(kind: GroupKind<'_>) -> String {
    format!("{}.{}", kind.kind, kind.group)
}

fn list_custom_owner_kinds(meta: &ObjectMeta) -> Vec<String> {
    let kinds = meta.owner_references.iter().flatten().map(GroupKind::from_owner);
    kinds
        .filter(|kind| kind.may_be_custom() && meta.deletion_timestamp.is_none())
        .map(format_index_value)
        .collect()
}

/// The objects of one kind.
pub struct KindCache {
    pub kind: Arc<ServedKind>,
    pub objects: Box<dyn MetadataCache>,
    /// Each kind has its own queue, so that a dead webhook delays only the kinds that it matches.
    pub queue: Workqueue<String>,
    added_at: Instant,
}

impl KindCache {
    /// Returns the cached objects that have a valid reference to `owner`.
    fn list_dependents(&self, owner: &ObjectMeta) -> Vec<ObjectMeta> {
        let mut owned = self.objects.list_owned(ownership::uid(owner));
        owned.retain(|object| may_depend(object, owner));
        owned
    }
}

/// The caches of all watched kinds, built-in ones first.
#[derive(Default)]
pub struct KindCaches {
    kinds: RwLock<Arc<Vec<Arc<KindCache>>>>,
}

impl KindCaches {
    /// Adds the cache of an informer that has not started.
    pub fn add<K: Watchable>(&self, watched: &mut Watched<K>) -> Arc<KindCache> {
        watched
            .informer
            .add_index(BY_OWNER_KIND, |object: &K| list_custom_owner_kinds(object.meta()));
        let cache = Arc::new(KindCache {
            kind: Arc::new(watched.kind.clone()),
            objects: Box::new(watched.cache.clone()),
            // Queue fairly by namespace, so that a mass deletion in one does not starve the others.
            queue: Workqueue::fair(CONFLICT_RETRY, |key: &String| {
                [flow_id(key.split_once('/').map(|(namespace, _)| namespace)), 0]
            }),
            added_at: Instant::now(),
        });
        Arc::make_mut(&mut *self.kinds.write()).push(cache.clone());
        cache
    }

    /// Removes a cache. References to its kind are no longer resolved.
    pub fn remove(&self, cache: &Arc<KindCache>) {
        Arc::make_mut(&mut *self.kinds.write()).retain(|other| !Arc::ptr_eq(other, cache));
    }

    /// Returns the current caches.
    pub fn list(&self) -> Arc<Vec<Arc<KindCache>>> {
        self.kinds.read().clone()
    }

    /// Returns a view of the same caches that later definitions do not change.
    pub fn snapshot(&self) -> Self {
        KindCaches { kinds: RwLock::new(self.list()) }
    }

    /// Waits until the built-in kinds are synced. A custom kind may never be.
    pub async fn synced(&self) {
        let caches = self.list();
        for cache in caches.iter() {
            if !cache.kind.is_custom {
                cache.objects.synced().await;
            }
        }
    }

    /// Returns `true` if a kind was added a moment ago and has not been listed yet.
    pub fn is_filling(&self) -> bool {
        self.kinds.read().iter().any(|cache| {
            !cache.objects.is_synced() && cache.added_at.elapsed() < limits::GC_NEW_KIND_TIMEOUT
        })
    }

    /// Returns the cache of a kind, if it is watched.
    pub fn find(&self, kind: GroupKind<'_>) -> Option<Arc<KindCache>> {
        self.kinds.read().iter().find(|cache| cache.kind.group_kind() == kind).cloned()
    }

    /// Returns the owner's cache and its key there, or `None` if its kind is not watched.
    pub fn locate_owner(
        &self,
        owner: &OwnerReference,
        namespace: Option<&str>,
    ) -> Option<(Arc<KindCache>, String)> {
        let cache = self.find(GroupKind::from_owner(owner))?;
        let key = match namespace.filter(|_| cache.kind.is_namespaced) {
            Some(namespace) => format!("{namespace}/{}", owner.name),
            None => owner.name.clone(),
        };
        Some((cache, key))
    }

    /// Returns the cached object with the owner's kind and name, whatever its UID.
    pub fn get_owner(&self, owner: &OwnerReference, namespace: Option<&str>) -> Option<ObjectMeta> {
        let (cache, key) = self.locate_owner(owner, namespace)?;
        cache.objects.get(&key)
    }

    /// Returns `true` if the cache has this or a newer version of `object`.
    pub fn is_up_to_date(&self, kind: &ServedKind, object: &ObjectMeta) -> bool {
        self.find(kind.group_kind())
            .and_then(|cache| cache.objects.get(&object_key(object)))
            .is_some_and(|cached| ownership::revision(&cached) >= ownership::revision(object))
    }

    /// Returns `true` if the owner is cached and not being deleted.
    pub fn is_live(&self, owner: &OwnerReference, namespace: &str) -> bool {
        self.locate_owner(owner, Some(namespace))
            .is_some_and(|(cache, key)| cache.objects.is_live(&key, &owner.uid))
    }

    /// Returns the cached objects that have a valid reference to `owner`.
    pub fn list_dependents(&self, owner: &ObjectMeta) -> Vec<Dependent> {
        let mut dependents = Vec::new();
        for cache in self.list().iter() {
            let owned = cache.list_dependents(owner).into_iter();
            dependents.extend(owned.map(|object| (cache.kind.clone(), object)));
        }
        dependents
    }

    /// Enqueues the results of [`Self::list_dependents`].
    pub fn enqueue_dependents(&self, owner: &ObjectMeta) {
        for cache in self.list().iter() {
            for dependent in cache.list_dependents(owner) {
                cache.queue.add(object_key(&dependent));
            }
        }
    }

    /// Enqueues the objects that have an owner of a custom kind.
    pub fn enqueue_dependents_of_kind(&self, kind: &ServedKind) {
        for cache in self.list().iter() {
            for key in cache.objects.list_keys_owned_by(kind) {
                cache.queue.add(key);
            }
        }
    }

    /// Returns `false` if every object that has an owner of this custom kind is being deleted.
    pub fn may_have_dependents(&self, kind: &ServedKind) -> bool {
        self.is_filling()
            || self.list().iter().any(|cache| {
                (cache.kind.is_namespaced || !kind.is_namespaced)
                    && !cache.objects.list_keys_owned_by(kind).is_empty()
            })
    }

    /// Returns any dependent that blocks the foreground deletion of `owner`.
    pub fn find_blocker(&self, kind: &ServedKind, owner: &ObjectMeta) -> Option<Dependent> {
        let waiting = gc::find_waiting_owners(owner, |reference, namespace| {
            self.get_owner(reference, namespace)
        });
        // Ignore references that match only by UID, because neither side is woken when the other is
        // deleted.
        let names_owner = |object: &ObjectMeta| {
            object.owner_references.iter().flatten().any(|reference| {
                kind.group_kind().matches(reference) && owner.name.as_ref() == Some(&reference.name)
            })
        };
        let blocks = |object: &ObjectMeta| {
            may_depend(object, owner)
                && gc::blocks_deletion(object, owner)
                && !waiting.contains(ownership::uid(object))
                && names_owner(object)
        };
        self.list().iter().find_map(|cache| {
            let blocker = cache.objects.find_owned(ownership::uid(owner), &blocks)?;
            Some((cache.kind.clone(), blocker))
        })
    }
}
