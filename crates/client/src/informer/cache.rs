//! The informer's cache: objects of one kind by key, with indexes.
//!
//! In: lists and watch events, from the informer alone. Out: shared objects in key order, and the deltas each input made.
//! Never: a half-applied list; readers see it whole.

use std::collections::{BTreeMap, BTreeSet, btree_map::Entry};
use std::ops::Bound;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::Resource;
use tokio::sync::SetOnce;

/// What changed for one object. Handlers see it after the cache shows it.
#[derive(Debug)]
pub enum Delta<K> {
    Added(Arc<K>),
    Updated {
        old: Arc<K>,
        new: Arc<K>,
    },
    /// The state that handlers were told last. The watch event may know more, such as when a Pod was deleted; to handlers that is news.
    Deleted(Arc<K>),
}

impl<K> Clone for Delta<K> {
    fn clone(&self) -> Self {
        match self {
            Delta::Added(object) => Delta::Added(Arc::clone(object)),
            Delta::Updated { old, new } => Delta::Updated { old: Arc::clone(old), new: Arc::clone(new) },
            Delta::Deleted(object) => Delta::Deleted(Arc::clone(object)),
        }
    }
}

impl<K> Delta<K> {
    /// The object's newest known state.
    pub fn object(&self) -> &Arc<K> {
        match self {
            Delta::Added(object) | Delta::Deleted(object) => object,
            Delta::Updated { new, .. } => new,
        }
    }

    /// The state before and the state after.
    pub fn sides(&self) -> (Option<&Arc<K>>, Option<&Arc<K>>) {
        match self {
            Delta::Added(new) => (None, Some(new)),
            Delta::Updated { old, new } => (Some(old), Some(new)),
            Delta::Deleted(old) => (Some(old), None),
        }
    }
}

/// "namespace/name", or "name" for an object without a namespace.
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
        // Most changes move nothing.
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

struct Contents<K> {
    objects: BTreeMap<Arc<str>, Arc<K>>,
    indexes: BTreeMap<String, Index<K>>,
}

impl<K> Contents<K> {
    fn index(&self, name: &str) -> &Index<K> {
        self.indexes.get(name).unwrap_or_else(|| panic!("the informer has no index {name}"))
    }
}

/// A handle to the cache; clones share it. Reads never wait for the network.
pub struct Cache<K> {
    contents: Arc<RwLock<Contents<K>>>,
    /// Wakes those who wait in the order in which they came (a `watch` channel would wake them in random order, and runs would not replay).
    synced: Arc<SetOnce<()>>,
}

impl<K> Clone for Cache<K> {
    fn clone(&self) -> Self {
        Cache { contents: Arc::clone(&self.contents), synced: Arc::clone(&self.synced) }
    }
}

impl<K> std::fmt::Debug for Cache<K> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Cache").field("objects", &self.read().objects.len()).field("synced", &self.synced.initialized()).finish()
    }
}

impl<K> Cache<K> {
    fn read(&self) -> RwLockReadGuard<'_, Contents<K>> {
        self.contents.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, Contents<K>> {
        self.contents.write().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn new(synced: Arc<SetOnce<()>>) -> Self {
        Cache { contents: Arc::new(RwLock::new(Contents { objects: BTreeMap::new(), indexes: BTreeMap::new() })), synced }
    }

    /// The object named "namespace/name" ("name" without a namespace).
    pub fn get(&self, key: &str) -> Option<Arc<K>> {
        self.read().objects.get(key).map(Arc::clone)
    }

    /// All objects in key order.
    pub fn list(&self) -> Vec<Arc<K>> {
        self.read().objects.values().map(Arc::clone).collect()
    }

    pub fn len(&self) -> usize {
        self.read().objects.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The objects for which the index `name` gives `value`, in key order.
    ///
    /// # Panics
    /// When no such index was added: an empty answer would look like "no objects" and make controllers create them again.
    pub fn by_index(&self, name: &str, value: &str) -> Vec<Arc<K>> {
        self.by_indexes([(name, value)])
    }

    /// The same for several indexes at one moment: an object that moves from one to another between two calls would be missed, or be there
    /// twice.
    pub fn by_indexes<const N: usize>(&self, wanted: [(&str, &str); N]) -> Vec<Arc<K>> {
        let contents = self.read();
        let keys = wanted.iter().flat_map(|(name, value)| contents.index(name).keys.get(*value).into_iter().flatten());
        keys.filter_map(|key| contents.objects.get(key).map(Arc::clone)).collect()
    }

    /// The first of those that `by_index` would find which is also wanted. The others cost nothing.
    pub fn find_by_index(&self, name: &str, value: &str, wanted: impl Fn(&K) -> bool) -> Option<Arc<K>> {
        let contents = self.read();
        let keys = contents.index(name).keys.get(value)?;
        keys.iter().filter_map(|key| contents.objects.get(key)).find(|object| wanted(object)).map(Arc::clone)
    }

    /// Whether `by_index` would find anything.
    pub fn any_by_index(&self, name: &str, value: &str) -> bool {
        self.read().index(name).keys.contains_key(value)
    }

    /// The values that begin with `prefix` for which `by_index` would find anything, in order.
    pub fn index_values(&self, name: &str, prefix: &str) -> Vec<String> {
        let contents = self.read();
        let from_prefix = contents.index(name).keys.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        from_prefix.map(|(value, _)| value).take_while(|value| value.starts_with(prefix)).cloned().collect()
    }

    /// Resolves when the first list is in the cache and was given to the handlers. Never resolves if the informer is dropped before.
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

fn same_version(one: &ObjectMeta, other: &ObjectMeta) -> bool {
    one.resource_version.is_some() && one.resource_version == other.resource_version
}

impl<K: Resource> Contents<K> {
    fn put(&mut self, key: String, new: Arc<K>) -> Vec<Delta<K>> {
        let (key, old) = match self.objects.entry(key.into()) {
            Entry::Occupied(known) if same_version(known.get().meta(), new.meta()) => return Vec::new(),
            Entry::Occupied(mut known) => (Arc::clone(known.key()), Some(known.insert(Arc::clone(&new)))),
            Entry::Vacant(place) => {
                let key = Arc::clone(place.key());
                place.insert(Arc::clone(&new));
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
            // The name was given to another object while nobody watched.
            Some(old) => vec![Delta::Deleted(old), Delta::Added(new)],
        }
    }

    fn remove(&mut self, key: &str) -> Option<Arc<K>> {
        let old = self.objects.remove(key)?;
        for index in self.indexes.values_mut() {
            index.remove(key, &old);
        }
        if self.objects.is_empty() {
            // A map that was emptied keeps its last node, and with it a page of the busy time.
            self.objects.clear();
            self.indexes.values_mut().for_each(|index| index.keys.clear());
        }
        Some(old)
    }
}

impl<K: Resource> Cache<K> {
    /// The cache's own, if it has this version: or a second list would hold everything twice.
    pub(super) fn shared(&self, object: K) -> Arc<K> {
        let known = self.get(&object_key(object.meta())).filter(|known| same_version(known.meta(), object.meta()));
        known.unwrap_or_else(|| Arc::new(object))
    }

    /// Makes the cache equal to a whole list; what is missing in it was deleted. Deletes first, then the rest, each in key order.
    pub(super) fn replace(&self, objects: Vec<Arc<K>>) -> Vec<Delta<K>> {
        let objects: BTreeMap<String, Arc<K>> = objects.into_iter().map(|object| (object_key(object.meta()), object)).collect();
        let mut contents = self.write();
        let gone: Vec<Arc<str>> = contents.objects.keys().filter(|key| !objects.contains_key(key.as_ref())).cloned().collect();
        let mut deltas: Vec<Delta<K>> = gone.iter().filter_map(|key| contents.remove(key)).map(Delta::Deleted).collect();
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
