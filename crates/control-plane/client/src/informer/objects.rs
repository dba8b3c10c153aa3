//! The objects of a cache, each decoded or packed (ADR 0052).
//!
//! A packable object joins a bounded queue when it is written or unpacked, and is packed when it
//! reaches the front. No clock is involved, so simulations stay reproducible.

use std::{collections::BTreeMap, sync::Arc};

use super::packer::{PackedObject, Packer};

/// Selects the objects that a cache keeps as compressed JSON. Reads return the same values either
/// way, but not always the same `Arc`.
pub struct PackingPolicy<K> {
    /// Returns whether an object may be packed.
    pub is_packable: fn(&K) -> bool,
    /// How many of the most recently written or unpacked objects stay decoded.
    pub recent_objects: usize,
    /// If a lookup returns more objects than this, each stays decoded until it changes. Otherwise
    /// every sync of a large Job would decode all its Pods.
    pub max_group_size: usize,
}

/// At least one of `decoded` and `packed` is set.
struct Slot<K> {
    decoded: Option<Arc<K>>,
    /// Kept after unpacking, so that each version is compressed only once.
    packed: Option<PackedObject>,
    /// The object's position in [`Packing::queue`], if it is there.
    position: Option<u64>,
}

struct Packing<K> {
    policy: PackingPolicy<K>,
    packer: Packer<K>,
    /// The keys of the decoded objects that will be packed, oldest first.
    queue: BTreeMap<u64, Arc<str>>,
}

impl<K> Slot<K> {
    fn load(&self, packing: &mut Option<Packing<K>>) -> Arc<K> {
        let unpack = || packing.as_mut()?.packer.unpack(self.packed.as_ref()?).map(Arc::new);
        self.decoded.clone().or_else(unpack).expect("an object is verified when it is packed")
    }

    fn enqueue(&mut self, key: &Arc<str>, packing: &mut Option<Packing<K>>) {
        if let Some(Packing { policy, queue, .. }) = packing
            && self.decoded.as_deref().is_some_and(policy.is_packable)
        {
            let position = queue.last_key_value().map_or(0, |(last, _)| last + 1);
            queue.insert(position, Arc::clone(key));
            self.position = Some(position);
        }
    }

    fn dequeue(&mut self, packing: &mut Option<Packing<K>>) {
        if let (Some(position), Some(packing)) = (self.position.take(), packing) {
            packing.queue.remove(&position);
        }
    }
}

/// Objects by key.
pub(super) struct ObjectMap<K> {
    slots: BTreeMap<Arc<str>, Slot<K>>,
    packing: Option<Packing<K>>,
}

impl<K> ObjectMap<K> {
    pub(super) fn new() -> Self {
        ObjectMap { slots: BTreeMap::new(), packing: None }
    }

    pub(super) fn with_packing(policy: PackingPolicy<K>, packer: Packer<K>) -> Self {
        let packing = Packing { policy, packer, queue: BTreeMap::new() };
        ObjectMap { slots: BTreeMap::new(), packing: Some(packing) }
    }

    pub(super) fn has_packing(&self) -> bool {
        self.packing.is_some()
    }

    pub(super) fn keys(&self) -> impl ExactSizeIterator<Item = &Arc<str>> {
        self.slots.keys()
    }

    /// Returns an object, which then stays decoded for a while.
    pub(super) fn get(&mut self, key: &str) -> Option<Arc<K>> {
        let slot = self.slots.get_mut(key)?;
        let object = slot.load(&mut self.packing);
        if slot.decoded.is_none() {
            slot.decoded = Some(Arc::clone(&object));
            slot.enqueue(&key.into(), &mut self.packing);
            self.pack_oldest();
        }
        Some(object)
    }

    /// Returns the objects of one lookup. See [`PackingPolicy::max_group_size`].
    pub(super) fn get_group(&mut self, keys: &[&Arc<str>]) -> Vec<Arc<K>> {
        let is_large =
            self.packing.as_ref().is_some_and(|packing| keys.len() > packing.policy.max_group_size);
        keys.iter().filter_map(|key| if is_large { self.pin(key) } else { self.get(key) }).collect()
    }

    /// Returns an object, which then stays decoded until it is replaced.
    fn pin(&mut self, key: &str) -> Option<Arc<K>> {
        let slot = self.slots.get_mut(key)?;
        slot.dequeue(&mut self.packing);
        if slot.packed.is_some() {
            slot.decoded = Some(slot.load(&mut self.packing));
            slot.packed = None;
        }
        slot.decoded.clone()
    }

    /// Returns all objects, with temporary copies of the packed ones.
    pub(super) fn list(&mut self) -> Vec<Arc<K>> {
        self.slots.values().map(|slot| slot.load(&mut self.packing)).collect()
    }

    pub(super) fn list_except_packable(&self) -> Vec<Arc<K>> {
        let is_packable = |object: &K| {
            self.packing.as_ref().is_some_and(|packing| (packing.policy.is_packable)(object))
        };
        let decoded = self.slots.values().filter_map(|slot| slot.decoded.as_ref());
        decoded.filter(|object| !is_packable(object)).cloned().collect()
    }

    /// Adds or replaces an object. Returns the stored key, for indexes to share.
    pub(super) fn insert(&mut self, key: &str, object: Arc<K>) -> Arc<str> {
        let entry = self.slots.entry(key.into());
        let key = Arc::clone(entry.key());
        let slot = entry.or_insert(Slot { decoded: None, packed: None, position: None });
        slot.dequeue(&mut self.packing);
        slot.decoded = Some(object);
        slot.packed = None;
        slot.enqueue(&key, &mut self.packing);
        self.pack_oldest();
        key
    }

    pub(super) fn remove(&mut self, key: &str) -> Option<Arc<K>> {
        let mut slot = self.slots.remove(key)?;
        slot.dequeue(&mut self.packing);
        if self.slots.is_empty() {
            // An emptied `BTreeMap` keeps its root node, which would pin a memory page.
            self.slots.clear();
        }
        Some(slot.load(&mut self.packing))
    }

    /// Packs the object at the front of the queue if the queue is over its limit.
    fn pack_oldest(&mut self) {
        if let Some(Packing { policy, packer, queue }) = &mut self.packing
            && queue.len() > policy.recent_objects
            && let Some((_, key)) = queue.pop_first()
            && let Some(slot) = self.slots.get_mut(&key)
        {
            slot.position = None;
            slot.packed = slot.packed.take().or_else(|| packer.pack(slot.decoded.as_deref()?));
            if slot.packed.is_some() {
                slot.decoded = None;
            }
        }
    }
}
