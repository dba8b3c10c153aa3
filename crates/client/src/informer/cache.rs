//! The informer's indexed object cache.
//!
//! Only the informer writes to it. A relist is applied atomically, and reads return objects in key
//! order.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    ops::Bound,
    sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard},
};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::Resource;
use tokio::sync::SetOnce;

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

type IndexFunction<K> = Box<dyn Fn(&K) -> Vec<String> + Send + Sync>;

struct Index<K> {
    function: IndexFunction<K>,
    /// Keys by index value.
    keys: BTreeMap<String, BTreeSet<Arc<str>>>,
}

impl<K> Index<K> {
    fn insert(&mut self, key: &Arc<str>, object: &K) {
        for value in (self.function)(object) {
            self.keys.entry(value).or_default().insert(Arc::clone(key));
        }
    }

    fn replace(&mut self, key: &Arc<str>, old: &K, new: &K) {
        // Most updates do not affect the index.
        if (self.function)(old) != (self.function)(new) {
            self.remove(key, old);
            self.insert(key, new);
        }
    }

    fn remove(&mut self, key: &str, object: &K) {
        for value in (self.function)(object) {
            if let Some(keys) = self.keys.get_mut(&value) {
                keys.remove(key);
                if keys.is_empty() {
                    self.keys.remove(&value);
                }
            }
        }
    }
}

struct CacheContents<K> {
    objects: BTreeMap<Arc<str>, Arc<K>>,
    indexes: BTreeMap<String, Index<K>>,
}

impl<K> CacheContents<K> {
    fn index(&self, name: &str) -> &Index<K> {
        self.indexes.get(name).unwrap_or_else(|| panic!("the informer has no index {name}"))
    }
}

/// A handle to the cache; clones share it. Reads never wait for the network.
pub struct Cache<K> {
    contents: Arc<RwLock<CacheContents<K>>>,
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
            .field("objects", &self.read().objects.len())
            .field("synced", &self.synced.initialized())
            .finish()
    }
}

impl<K> Cache<K> {
    fn read(&self) -> RwLockReadGuard<'_, CacheContents<K>> {
        self.contents.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, CacheContents<K>> {
        self.contents.write().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn new(synced: Arc<SetOnce<()>>) -> Self {
        Cache {
            contents: Arc::new(RwLock::new(CacheContents {
                objects: BTreeMap::new(),
                indexes: BTreeMap::new(),
            })),
            synced,
        }
    }

    /// Returns the object with the given [`object_key`].
    pub fn get(&self, key: &str) -> Option<Arc<K>> {
        self.read().objects.get(key).map(Arc::clone)
    }

    /// Returns all objects in key order.
    pub fn list(&self) -> Vec<Arc<K>> {
        self.read().objects.values().map(Arc::clone).collect()
    }

    /// Returns the number of cached objects.
    pub fn len(&self) -> usize {
        self.read().objects.len()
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
        let contents = self.read();
        let keys = lookups
            .iter()
            .flat_map(|(name, value)| contents.index(name).keys.get(*value).into_iter().flatten());
        keys.filter_map(|key| contents.objects.get(key).map(Arc::clone)).collect()
    }

    /// Returns the first result of [`Self::by_index`] that matches `predicate`, without collecting
    /// the rest.
    pub fn find_by_index(
        &self,
        name: &str,
        value: &str,
        predicate: impl Fn(&K) -> bool,
    ) -> Option<Arc<K>> {
        let contents = self.read();
        let keys = contents.index(name).keys.get(value)?;
        keys.iter()
            .filter_map(|key| contents.objects.get(key))
            .find(|object| predicate(object))
            .map(Arc::clone)
    }

    /// Returns `true` if [`Self::by_index`] would return any object.
    pub fn any_by_index(&self, name: &str, value: &str) -> bool {
        self.read().index(name).keys.contains_key(value)
    }

    /// Returns the index values that start with `prefix`, in order.
    pub fn index_values(&self, name: &str, prefix: &str) -> Vec<String> {
        let contents = self.read();
        let from_prefix =
            contents.index(name).keys.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        from_prefix
            .map(|(value, _)| value)
            .take_while(|value| value.starts_with(prefix))
            .cloned()
            .collect()
    }

    /// Waits until the initial list is cached and delivered to handlers. Never resolves if the
    /// informer is dropped first.
    pub async fn synced(&self) {
        self.synced.wait().await;
    }

    pub(super) fn add_index(&self, name: String, function: IndexFunction<K>) {
        let mut contents = self.write();
        let mut index = Index { function, keys: BTreeMap::new() };
        for (key, object) in &contents.objects {
            index.insert(key, object);
        }
        contents.indexes.insert(name, index);
    }
}

fn is_same_version(left: &ObjectMeta, right: &ObjectMeta) -> bool {
    left.resource_version.is_some() && left.resource_version == right.resource_version
}

impl<K: Resource> CacheContents<K> {
    fn put(&mut self, key: String, new: Arc<K>) -> Vec<Delta<K>> {
        let (key, old) = match self.objects.entry(key.into()) {
            Entry::Occupied(cached) if is_same_version(cached.get().meta(), new.meta()) => {
                return Vec::new();
            }
            Entry::Occupied(mut cached) => {
                (Arc::clone(cached.key()), Some(cached.insert(Arc::clone(&new))))
            }
            Entry::Vacant(entry) => {
                let key = Arc::clone(entry.key());
                entry.insert(Arc::clone(&new));
                (key, None)
            }
        };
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
        if self.objects.is_empty() {
            // An emptied `BTreeMap` keeps its root node, which would pin a memory page.
            self.objects.clear();
            self.indexes.values_mut().for_each(|index| index.keys.clear());
        }
        Some(old)
    }
}

impl<K: Resource> Cache<K> {
    /// Reuses the cached object if its version matches, so that a relist does not double memory
    /// use.
    pub(super) fn intern(&self, object: K) -> Arc<K> {
        let cached = self
            .get(&object_key(object.meta()))
            .filter(|cached| is_same_version(cached.meta(), object.meta()));
        cached.unwrap_or_else(|| Arc::new(object))
    }

    /// Replaces the contents with a full list. Returns deletions first, then other changes, each in
    /// key order.
    pub(super) fn replace(&self, objects: Vec<Arc<K>>) -> Vec<Delta<K>> {
        let objects: BTreeMap<String, Arc<K>> =
            objects.into_iter().map(|object| (object_key(object.meta()), object)).collect();
        let mut contents = self.write();
        let deleted: Vec<Arc<str>> = contents
            .objects
            .keys()
            .filter(|key| !objects.contains_key(key.as_ref()))
            .cloned()
            .collect();
        let mut deltas: Vec<Delta<K>> =
            deleted.iter().filter_map(|key| contents.remove(key)).map(Delta::Deleted).collect();
        for (key, object) in objects {
            deltas.extend(contents.put(key, object));
        }
        deltas
    }

    pub(super) fn put(&self, object: Arc<K>) -> Vec<Delta<K>> {
        self.write().put(object_key(object.meta()), object)
    }

    pub(super) fn delete(&self, key: &str) -> Vec<Delta<K>> {
        let removed = self.write().remove(key);
        removed.map(Delta::Deleted).into_iter().collect()
    }
}
