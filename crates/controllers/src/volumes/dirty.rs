//! Which claims and volumes have to be looked at: those that have changed, and what a decision about them reads.
//!
//! In: changes; the caches. Out: a part of all claims and volumes of which `reconcile::volumes` says what it would say of these among all.
//! Never: all of them for one change: each Pod of a large Job may have a claim, and keeps it when it has ended.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, PoisonError},
};

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use piecework_api::volume_binding::volume_name;
use piecework_client::{
    informer::{Cache, Delta, object_key},
    workqueue::Workqueue,
};

use crate::{
    informers::{BY_CLAIM_REFERENCE, Informers, NOBODY, claim_reference},
    limits::UNSEEN_PERIOD,
    worker::CATCH_UP,
};

/// Index of claims by the volume that they name, or by [`NOBODY`].
const BY_VOLUME: &str = "volume";

/// Where a look begins. The object need not be there any more.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Concern {
    /// "namespace/name".
    Claim(String),
    Volume(String),
    /// All claims that name no volume.
    Unbound,
    Everything,
}

impl Concern {
    pub fn of_claim(delta: &Delta<PersistentVolumeClaim>) -> Vec<Concern> {
        vec![Concern::Claim(object_key(&delta.object().metadata))]
    }

    pub fn of_volume(delta: &Delta<PersistentVolume>) -> Vec<Concern> {
        let (old, new) = delta.sides();
        // Any claim may get one that is nobody's, or may have chosen it in vain.
        let claims = [old, new].into_iter().flatten().map(|volume| match claim_reference(volume) {
            claim if claim == NOBODY => Concern::Unbound,
            claim => Concern::Claim(claim),
        });
        claims.chain([Concern::Volume(object_key(&delta.object().metadata))]).collect()
    }
}

/// What waits for one worker, which takes all of it at once: of claims that want the same volume the oldest chooses first.
#[derive(Clone)]
pub struct Concerns {
    waiting: Arc<Mutex<BTreeSet<Concern>>>,
    pub queue: Workqueue<()>,
}

impl Concerns {
    pub fn new() -> Self {
        Concerns { waiting: Arc::default(), queue: Workqueue::new(CATCH_UP) }
    }

    pub fn add(&self, concerns: impl IntoIterator<Item = Concern>) {
        if self.keep(concerns) {
            self.queue.add(());
        }
    }

    /// For the next time, without waking the worker. Out: whether any are waiting.
    pub fn keep(&self, concerns: impl IntoIterator<Item = Concern>) -> bool {
        let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        waiting.extend(concerns);
        !waiting.is_empty()
    }

    /// For what a cache does not show yet. If that is deleted while the watch is broken, it never will, and no change brings us back.
    pub fn look_again(&self, concerns: impl IntoIterator<Item = Concern>) {
        self.keep(concerns);
        self.queue.add_after((), UNSEEN_PERIOD);
    }

    pub fn take(&self) -> BTreeSet<Concern> {
        std::mem::take(&mut self.waiting.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// The caches of claims and volumes.
pub struct Storage {
    pub claims: Cache<PersistentVolumeClaim>,
    pub volumes: Cache<PersistentVolume>,
}

/// Some of them.
pub struct Part {
    pub claims: Vec<Arc<PersistentVolumeClaim>>,
    pub volumes: Vec<Arc<PersistentVolume>>,
}

impl Storage {
    pub fn new(informers: &mut Informers) -> Self {
        let named = |claim: &PersistentVolumeClaim| vec![volume_name(claim).unwrap_or(NOBODY).to_owned()];
        informers.claims.informer.add_index(BY_VOLUME, named);
        Storage { claims: informers.claims.cache.clone(), volumes: informers.volumes.cache.clone() }
    }

    /// What is concerned, what these name or are named by, and so on.
    pub fn around(&self, concerns: BTreeSet<Concern>) -> Part {
        if concerns.contains(&Concern::Everything) {
            return Part { claims: self.claims.list(), volumes: self.volumes.list() };
        }
        let (mut claims, mut volumes, mut seen) = (BTreeMap::new(), BTreeMap::new(), BTreeSet::new());
        let claims_of =
            |volume: &str| self.claims.by_index(BY_VOLUME, volume).into_iter().map(|claim| Concern::Claim(object_key(&claim.metadata)));
        let volumes_of = |claim: &str| {
            self.volumes.by_index(BY_CLAIM_REFERENCE, claim).into_iter().map(|volume| Concern::Volume(object_key(&volume.metadata)))
        };
        let (mut next, mut has_free): (Vec<Concern>, bool) = (concerns.into_iter().collect(), false);
        while let Some(concern) = next.pop() {
            if !seen.insert(concern.clone()) {
                continue;
            }
            match concern {
                Concern::Claim(key) => {
                    let claim = self.claims.get(&key);
                    match claim.as_deref().map(volume_name) {
                        Some(Some(name)) => next.push(Concern::Volume(name.to_owned())),
                        // Before those that are set aside for it: one that moves meanwhile is not missed.
                        Some(None) if !std::mem::replace(&mut has_free, true) => next.extend(volumes_of(NOBODY)),
                        _ => {}
                    }
                    next.extend(volumes_of(&key));
                    claims.extend(claim.map(|claim| (key, claim)));
                }
                Concern::Volume(name) => {
                    let volume = self.volumes.get(&name);
                    next.extend(claims_of(&name));
                    next.extend(volume.as_deref().map(claim_reference).filter(|claim| claim != NOBODY).map(Concern::Claim));
                    volumes.extend(volume.map(|volume| (name, volume)));
                }
                Concern::Unbound => next.extend(claims_of(NOBODY)),
                Concern::Everything => {}
            }
        }
        Part { claims: claims.into_values().collect(), volumes: volumes.into_values().collect() }
    }
}
