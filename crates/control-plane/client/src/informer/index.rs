//! A secondary index of the informer's cache.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    sync::Arc,
};

pub(super) type IndexFunction<K> = Box<dyn Fn(&K) -> Vec<String> + Send + Sync>;

/// The keys under one index value. Many values have only one, and the smallest `BTreeSet` allocates
/// room for eleven.
enum KeySet {
    One(Arc<str>),
    Many(BTreeSet<Arc<str>>),
}

impl KeySet {
    fn insert(&mut self, key: Arc<str>) {
        match self {
            KeySet::One(first) => *self = KeySet::Many([Arc::clone(first), key].into()),
            KeySet::Many(keys) => drop(keys.insert(key)),
        }
    }
}

/// Maps the values that a function returns for each object to the keys of those objects.
pub(super) struct Index<K> {
    function: IndexFunction<K>,
    keys: BTreeMap<Box<str>, KeySet>,
}

impl<K> Index<K> {
    pub(super) fn new(function: IndexFunction<K>) -> Self {
        Index { function, keys: BTreeMap::new() }
    }

    /// Returns the keys under `value`, in order.
    pub(super) fn keys<'a>(
        &'a self,
        value: &str,
    ) -> impl Iterator<Item = &'a Arc<str>> + use<'a, K> {
        let (one, many) = match self.keys.get(value) {
            Some(KeySet::One(key)) => (Some(key), None),
            Some(KeySet::Many(keys)) => (None, Some(keys)),
            None => (None, None),
        };
        one.into_iter().chain(many.into_iter().flatten())
    }

    /// Returns the values that start with `prefix`, in order.
    pub(super) fn list_values(&self, prefix: &str) -> Vec<String> {
        self.keys
            .range::<str, _>((Bound::Included(prefix), Bound::Unbounded))
            .take_while(|(value, _)| value.starts_with(prefix))
            .map(|(value, _)| value.to_string())
            .collect()
    }

    pub(super) fn insert(&mut self, key: &Arc<str>, object: &K) {
        for value in (self.function)(object) {
            self.keys
                .entry(value.into())
                .and_modify(|keys| keys.insert(Arc::clone(key)))
                .or_insert_with(|| KeySet::One(Arc::clone(key)));
        }
    }

    pub(super) fn replace(&mut self, key: &Arc<str>, old: &K, new: &K) {
        // Most updates do not affect the index.
        if (self.function)(old) != (self.function)(new) {
            self.remove(key, old);
            self.insert(key, new);
        }
    }

    pub(super) fn remove(&mut self, key: &str, object: &K) {
        for value in (self.function)(object) {
            let was_last = match self.keys.get_mut(value.as_str()) {
                Some(KeySet::One(only)) => &**only == key,
                Some(KeySet::Many(keys)) => keys.remove(key) && keys.is_empty(),
                None => false,
            };
            if was_last {
                self.keys.remove(value.as_str());
            }
        }
        if self.keys.is_empty() {
            // An emptied `BTreeMap` keeps its root node, which would pin a memory page.
            self.keys.clear();
        }
    }
}
