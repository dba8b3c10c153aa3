//! Tracks which claims and volumes need reconciling.
//!
//! A change is expanded to the related objects, for which `piecework_reconcile::volumes` gives the
//! same result as for the full set. This avoids full scans, since every Pod of a large Job may keep
//! a claim.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use parking_lot::Mutex;
use piecework_api::volume_binding::volume_name;
use piecework_client::{
    informer::{Cache, Delta, object_key},
    workqueue::Workqueue,
};

use crate::{
    informers::{BY_CLAIM_REFERENCE, Informers, UNCLAIMED, format_claim_reference},
    limits::UNCACHED_RECHECK_PERIOD,
    worker::CONFLICT_RETRY,
};

/// Index of claims by volume name, or by [`UNCLAIMED`] if they have none.
const BY_VOLUME: &str = "volume";

/// A starting point for reconciliation. The object may have been deleted.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum DirtyKey {
    /// A claim's `namespace/name`.
    Claim(String),
    Volume(String),
    /// All claims that name no volume.
    Unbound,
    /// All claims and volumes.
    Everything,
}

impl DirtyKey {
    /// Returns the keys affected by a claim change.
    pub fn for_claim(delta: &Delta<PersistentVolumeClaim>) -> Vec<DirtyKey> {
        vec![DirtyKey::Claim(object_key(&delta.object().metadata))]
    }

    /// Returns the keys affected by a volume change.
    pub fn for_volume(delta: &Delta<PersistentVolume>) -> Vec<DirtyKey> {
        let (old, new) = delta.old_and_new();
        // An unclaimed volume affects all unbound claims, which may bind it or may have lost a race
        // for it.
        let claims =
            [old, new].into_iter().flatten().map(|volume| match format_claim_reference(volume) {
                claim if claim == UNCLAIMED => DirtyKey::Unbound,
                claim => DirtyKey::Claim(claim),
            });
        claims.chain([DirtyKey::Volume(object_key(&delta.object().metadata))]).collect()
    }
}

/// Pending keys for a single worker. They are processed together, so that the oldest of several
/// competing claims wins.
#[derive(Clone)]
pub struct DirtySet {
    pending: Arc<Mutex<BTreeSet<DirtyKey>>>,
    /// Wakes the worker. The keys themselves are read with [`Self::take`].
    pub queue: Workqueue<()>,
}

impl DirtySet {
    /// Creates an empty set.
    pub fn new() -> Self {
        DirtySet { pending: Arc::default(), queue: Workqueue::new(CONFLICT_RETRY) }
    }

    /// Adds keys and wakes the worker.
    pub fn add(&self, keys: impl IntoIterator<Item = DirtyKey>) {
        if self.defer(keys) {
            self.queue.add(());
        }
    }

    /// Adds keys without waking the worker. Returns `true` if any are pending.
    pub fn defer(&self, keys: impl IntoIterator<Item = DirtyKey>) -> bool {
        let mut pending = self.pending.lock();
        pending.extend(keys);
        !pending.is_empty()
    }

    /// Schedules a recheck that depends on an uncached object. If it is deleted while the watch is
    /// down, no event arrives.
    pub fn recheck_later(&self, keys: impl IntoIterator<Item = DirtyKey>) {
        self.defer(keys);
        self.queue.add_after((), UNCACHED_RECHECK_PERIOD);
    }

    /// Removes and returns all pending keys.
    pub fn take(&self) -> BTreeSet<DirtyKey> {
        std::mem::take(&mut self.pending.lock())
    }
}

/// The caches of claims and volumes.
pub struct StorageCaches {
    pub claims: Cache<PersistentVolumeClaim>,
    pub volumes: Cache<PersistentVolume>,
}

/// A set of related claims and volumes.
pub struct RelatedObjects {
    pub claims: Vec<Arc<PersistentVolumeClaim>>,
    pub volumes: Vec<Arc<PersistentVolume>>,
}

impl StorageCaches {
    /// Registers the claim index and clones the cache handles.
    pub fn new(informers: &mut Informers) -> Self {
        let index_values = |claim: &PersistentVolumeClaim| {
            vec![volume_name(claim).unwrap_or(UNCLAIMED).to_owned()]
        };
        informers.claims.informer.add_index(BY_VOLUME, index_values);
        StorageCaches {
            claims: informers.claims.cache.clone(),
            volumes: informers.volumes.cache.clone(),
        }
    }

    /// Returns the objects for `keys` and everything transitively linked to them.
    pub fn collect_related(&self, keys: BTreeSet<DirtyKey>) -> RelatedObjects {
        if keys.contains(&DirtyKey::Everything) {
            return RelatedObjects { claims: self.claims.list(), volumes: self.volumes.list() };
        }
        let mut claims = BTreeMap::new();
        let mut volumes = BTreeMap::new();
        let mut seen = BTreeSet::new();
        let claims_of = |volume: &str| {
            self.claims
                .by_index(BY_VOLUME, volume)
                .into_iter()
                .map(|claim| DirtyKey::Claim(object_key(&claim.metadata)))
        };
        let volumes_of = |claim: &str| {
            self.volumes
                .by_index(BY_CLAIM_REFERENCE, claim)
                .into_iter()
                .map(|volume| DirtyKey::Volume(object_key(&volume.metadata)))
        };
        let (mut stack, mut added_unclaimed): (Vec<DirtyKey>, bool) =
            (keys.into_iter().collect(), false);
        while let Some(dirty_key) = stack.pop() {
            if !seen.insert(dirty_key.clone()) {
                continue;
            }
            match dirty_key {
                DirtyKey::Claim(key) => {
                    let claim = self.claims.get(&key);
                    match claim.as_deref().map(volume_name) {
                        Some(Some(name)) => stack.push(DirtyKey::Volume(name.to_owned())),
                        // Read unclaimed volumes before reserved ones, so that a concurrent
                        // reservation is not missed.
                        Some(None) if !std::mem::replace(&mut added_unclaimed, true) => {
                            stack.extend(volumes_of(UNCLAIMED))
                        }
                        _ => {}
                    }
                    stack.extend(volumes_of(&key));
                    claims.extend(claim.map(|claim| (key, claim)));
                }
                DirtyKey::Volume(name) => {
                    let volume = self.volumes.get(&name);
                    stack.extend(claims_of(&name));
                    stack.extend(
                        volume
                            .as_deref()
                            .map(format_claim_reference)
                            .filter(|claim| claim != UNCLAIMED)
                            .map(DirtyKey::Claim),
                    );
                    volumes.extend(volume.map(|volume| (name, volume)));
                }
                DirtyKey::Unbound => stack.extend(claims_of(UNCLAIMED)),
                DirtyKey::Everything => {}
            }
        }
        RelatedObjects {
            claims: claims.into_values().collect(),
            volumes: volumes.into_values().collect(),
        }
    }
}
