//! The informer's indexed object cache.
//!
//! Only the informer writes to it. A relist is applied atomically, and reads return objects in key
//! order.

use std::{collections::BTreeMap, sync::Arc};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::Resource;
use parking_lot::Mutex;
use piecework_codec::Codec;
use tokio::sync::SetOnce;

use super::{
    index::{Index, IndexFunction},
    objects::{ObjectMap, PackingPolicy},
    packer::Packer,
};

/// A change to one object. The cache is updated before handlers receive it.
#[derive(Debug)]
pub enum Delta<K> {
    Added(Arc<K>),
    Updated {
        old: Arc<K>,
        new: Arc<K>,
    },
    /// The last cached state, which may lack fields of the deletion event such as the deletion
    /// timestamp.
    Deleted(Arc<K>),
}

impl<K> Clone for Delta<K> {
    fn clone(&self) -> Self {
        match self {
            Delta::Added(object) => Delta::Added(Arc::clone(object)),
            Delta::Updated { old, new } => {
                Delta::Updated { old: Arc::clone(old), new: Arc::clone(new) }
            }
            Delta::Deleted(object) => Delta::Deleted(Arc::clone(object)),
        }
    }
}

impl<K> Delta<K> {
    /// Returns the object's latest known state.
    pub fn object(&self) -> &Arc<K> {
        match self {
            Delta::Added(object) | Delta::Deleted(object) => object,
            Delta::Updated { new, .. } => new,
        }
    }

    /// Returns the states before and after the change.
    pub fn old_and_new(&self) -> (Option<&Arc<K>>, Option<&Arc<K>>) {
        match self {
            Delta::Added(new) => (None, Some(new)),
            Delta::Updated { old, new } => (Some(old), Some(new)),
            Delta::Deleted(old) => (Some(old), None),
        }
    }
}

/// Returns `namespace/name`, or `name` for a cluster-scoped object.
pub fn object_key(metadata: &ObjectMeta) -> String {
    let name = metadata.name.as_deref().unwrap_or_default();
    match metadata.namespace.as_deref() {
        Some(namespace) if !namespace.is_empty() => [namespace, "/", name].concat(),
        _ => name.to_owned(),
    }
}

/// The objects of a list by key. `None` stands for the cached version.
pub(super) type StagedList<K> = BTreeMap<String, Option<Arc<K>>>;

struct CacheContents<K> {
    objects: ObjectMap<K>,
    indexes: BTreeMap<String, Index<K>>,
}

fn get_index<'a, K>(indexes: &'a BTreeMap<String, Index<K>>, name: &str) -> &'a Index<K> {
    indexes.get(name).unwrap_or_else(|| panic!("the informer has no index {name}"))
}

/// A handle to the cache; clones share it. Reads never wait for the network.
pub struct Cache<K> {
    contents: Arc<Mutex<CacheContents<K>>>,
    /// `SetOnce` wakes waiters in FIFO order. A `watch` channel's random order would make
    /// simulations irreproducible.
    synced: Arc<SetOnce<()>>,
}

impl<K> Clone for Cache<K> {
    fn clone(&self) -> Self {
        Cache { contents: Arc::clone(&self.contents), synced: Arc::clone(&self.synced) }
    }
}

impl<K> std::fmt::Debug for Cache<K> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter
            .debug_struct("Cache")
            .field("objects", &self.len())
            .field("synced", &self.synced.initialized())
            .finish()
    }
}

impl<K> Cache<K> {
    pub(super) fn new(synced: Arc<SetOnce<()>>) -> Self {
        Cache {
            contents: Arc::new(Mutex::new(CacheContents {
                objects: ObjectMap::new(),
                indexes: BTreeMap::new(),
            })),
            synced,
        }
    }

    /// Returns the object with the given [`object_key`].
    pub fn get(&self, key: &str) -> Option<Arc<K>> {
        self.contents.lock().objects.get(key)
    }

    /// Returns all objects in key order. This decodes every packed object.
    pub fn list(&self) -> Vec<Arc<K>> {
        self.contents.lock().objects.list()
    }

    /// Like [`Self::list`], but omits the objects that match [`PackingPolicy::is_packable`].
    pub fn list_except_packable(&self) -> Vec<Arc<K>> {
        self.contents.lock().objects.list_except_packable()
    }

    /// Returns the number of cached objects.
    pub fn len(&self) -> usize {
        self.contents.lock().objects.keys().len()
    }

    /// Returns `true` if the cache has no objects.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the objects stored under `value` in the index `name`, in key order.
    ///
    /// # Panics
    /// Panics if the index does not exist. An empty result would make controllers create
    /// duplicates.
    pub fn by_index(&self, name: &str, value: &str) -> Vec<Arc<K>> {
        self.by_indexes([(name, value)])
    }

    /// Performs several index lookups atomically, so an object that moves between them is neither
    /// missed nor duplicated.
    pub fn by_indexes<const N: usize>(&self, lookups: [(&str, &str); N]) -> Vec<Arc<K>> {
        let CacheContents { objects, indexes } = &mut *self.contents.lock();
        let keys = lookups.iter().flat_map(|(name, value)| get_index(indexes, name).keys(value));
        objects.get_group(&keys.collect::<Vec<_>>())
    }

    /// Returns the keys of the results of [`Self::by_index`], without unpacking any object.
    pub fn keys_by_index(&self, name: &str, value: &str) -> Vec<String> {
        get_index(&self.contents.lock().indexes, name)
            .keys(value)
            .map(|key| key.to_string())
            .collect()
    }

    /// Like [`Self::by_index`], but reads one object at a time and lets them be packed again. An
    /// object that changes during the scan may no longer have `value`.
    pub fn scan_index(&self, name: &str, value: &str) -> impl Iterator<Item = Arc<K>> {
        self.keys_by_index(name, value).into_iter().filter_map(|key| self.get(&key))
    }

    /// Returns the first result of [`Self::by_index`] that matches `predicate`, without collecting
    /// the rest. `predicate` must not use this cache.
    pub fn find_by_index(
        &self,
        name: &str,
        value: &str,
        predicate: impl Fn(&K) -> bool,
    ) -> Option<Arc<K>> {
        let CacheContents { objects, indexes } = &mut *self.contents.lock();
        let keys = get_index(indexes, name).keys(value);
        keys.filter_map(|key| objects.get(key)).find(|object| predicate(object))
    }

    /// Returns `true` if [`Self::by_index`] would return any object.
    pub fn any_by_index(&self, name: &str, value: &str) -> bool {
        get_index(&self.contents.lock().indexes, name).keys(value).next().is_some()
    }

    /// Returns the index values that start with `prefix`, in order.
    pub fn index_values(&self, name: &str, prefix: &str) -> Vec<String> {
        get_index(&self.contents.lock().indexes, name).list_values(prefix)
    }

    /// Waits until the initial list is cached and delivered to handlers. Never resolves if the
    /// informer is dropped first.
    pub async fn synced(&self) {
        self.synced.wait().await;
    }

    /// Returns `true` if [`Self::synced`] would not wait.
    pub fn is_synced(&self) -> bool {
        self.synced.initialized()
    }

    /// The cache must be empty.
    pub(super) fn add_index(&self, name: String, function: IndexFunction<K>) {
        self.contents.lock().indexes.insert(name, Index::new(function));
    }

    /// The cache must be empty.
    pub(super) fn set_packing(&self, policy: PackingPolicy<K>)
    where
        K: Codec + PartialEq,
    {
        self.contents.lock().objects = ObjectMap::with_packing(policy, Packer::new());
    }

    pub(super) fn has_packing(&self) -> bool {
        self.contents.lock().objects.has_packing()
    }
}

fn is_same_version(left: &ObjectMeta, right: &ObjectMeta) -> bool {
    left.resource_version.is_some() && left.resource_version == right.resource_version
}

impl<K: Resource> CacheContents<K> {
    fn put(&mut self, key: &str, new: Arc<K>) -> Vec<Delta<K>> {
        let old = self.objects.get(key);
        if old.as_ref().is_some_and(|old| is_same_version(old.meta(), new.meta())) {
            return Vec::new();
        }
        let key = self.objects.insert(key, Arc::clone(&new));
        for index in self.indexes.values_mut() {
            match &old {
                Some(old) => index.replace(&key, old, &new),
                None => index.insert(&key, &new),
            }
        }
        match old {
            None => vec![Delta::Added(new)],
            Some(old) if old.meta().uid == new.meta().uid => vec![Delta::Updated { old, new }],
            // The object was recreated while the watch was down.
            Some(old) => vec![Delta::Deleted(old), Delta::Added(new)],
        }
    }

    fn remove(&mut self, key: &str) -> Option<Arc<K>> {
        let old = self.objects.remove(key)?;
        for index in self.indexes.values_mut() {
            index.remove(key, &old);
        }
        Some(old)
    }
}

impl<K: Resource> Cache<K> {
    /// Returns an entry for a [`StagedList`]. An unchanged object is dropped, so that a relist does
    /// not double memory use.
    pub(super) fn stage(&self, object: Arc<K>) -> (String, Option<Arc<K>>) {
        let key = object_key(object.meta());
        let is_cached =
            self.get(&key).is_some_and(|cached| is_same_version(cached.meta(), object.meta()));
        (key, (!is_cached).then_some(object))
    }

    /// Replaces the contents with a full list. Returns deletions first, then other changes, each in
    /// key order.
    pub(super) fn replace(&self, objects: StagedList<K>) -> Vec<Delta<K>> {
        let mut contents = self.contents.lock();
        let deleted: Vec<Arc<str>> = contents
            .objects
            .keys()
            .filter(|key| !objects.contains_key(key.as_ref()))
            .cloned()
            .collect();
        let mut deltas: Vec<Delta<K>> =
            deleted.iter().filter_map(|key| contents.remove(key)).map(Delta::Deleted).collect();
        for (key, object) in objects {
            if let Some(object) = object {
                deltas.extend(contents.put(&key, object));
            }
        }
        deltas
    }

    pub(super) fn put(&self, object: Arc<K>) -> Vec<Delta<K>> {
        self.contents.lock().put(&object_key(object.meta()), object)
    }

    pub(super) fn delete(&self, key: &str) -> Vec<Delta<K>> {
        let removed = self.contents.lock().remove(key);
        removed.map(Delta::Deleted).into_iter().collect()
    }
}
