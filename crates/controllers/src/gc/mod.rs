//! The garbage collector's shell: follows owners and dependents of every kind it knows (spec/jobs.md 8, spec/api.md 6.6).
//!
//! In: metadata changes. Out: deletions, dropped references, removed finalizers. Never: takes an owner for absent without asking the API
//! server, or an owner of a kind it does not know for absent at all.

mod absent_owners;
mod kinds;
mod listing;
#[cfg(test)]
mod tests;

use crate::{
    Tasks,
    informers::{Followed, Informers, Visitor, Watched},
    limits,
    worker::{Again, CATCH_UP, work},
    writes,
};
use absent_owners::AbsentOwners;
use k8s_openapi::{
    api::core::v1::{Namespace, ObjectReference},
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference},
};
use kinds::Kinds;
use kube::{
    Client,
    api::{ListParams, PropagationPolicy},
    core::DynamicObject,
};
use listing::Listing;
use piecework_client::Api;
use piecework_client::{
    clock::Clock,
    informer::{Cache, Delta, object_key},
    path::find,
    recorder::{EventNote, EventType, Recorder},
    workqueue::Workqueue,
};
use piecework_fairness::name;
use piecework_reconcile::{
    gc::{Action, FOREGROUND_FINALIZER, ORPHAN_FINALIZER, OwnerState, Propagation, Step, collect},
    ownership::{self, has_finalizer},
};
use std::{
    collections::BTreeSet,
    sync::{Arc, Weak},
};
use tokio::sync::Mutex;

/// Source component of the Events, as upstream's.
const COMPONENT: &str = "garbage-collector-controller";

/// An object: index into the table of kinds, and "namespace/name" or "name".
type Key = (usize, String);

pub(crate) fn start(informers: &mut Informers, client: &Client, clock: &Arc<dyn Clock>, tasks: &mut Tasks) {
    // Namespaces take turns: one of them may have lost a hundred thousand Jobs.
    let queue = Workqueue::fair(CATCH_UP, |(_, key): &Key| [name(key.split_once('/').map(|(namespace, _)| namespace)), 0]);
    let kinds = Arc::new(Kinds::new(informers));
    informers.each(&mut Follow { kinds: &kinds, queue: &queue });
    let recorder = Recorder::new(client.clone(), COMPONENT, clock.clone());
    let namespaces = informers.namespaces.cache.clone();
    let collector = Arc::new(Collector {
        client: client.clone(),
        kinds,
        absent: AbsentOwners::default(),
        recorder,
        namespaces,
        listing: Mutex::default(),
    });
    for _ in 0..limits::GC_WORKERS {
        let (collector, queue) = (collector.clone(), queue.clone());
        tasks.spawn(async move {
            collector.kinds.synced().await;
            work(queue, "garbage", |key| collector.sync(key)).await;
        });
    }
}

struct Follow<'a> {
    kinds: &'a Arc<Kinds>,
    queue: &'a Workqueue<Key>,
}

impl Visitor for Follow<'_> {
    fn visit<K: Followed>(&mut self, watched: &mut Watched<K>) {
        let (kinds, queue) = (self.kinds.clone(), self.queue.clone());
        let kind = kinds.index(&watched.kind.api_version(), watched.kind.kind).expect("Kinds was shown the same ones");
        watched.informer.add_handler(move |delta: &Delta<K>| wake(delta, kind, &kinds, &queue));
    }
}

/// Whoever may have something to do after the change.
fn wake<K: Followed>(delta: &Delta<K>, kind: usize, kinds: &Kinds, queue: &Workqueue<Key>) {
    let meta = delta.object().meta();
    let (changed, gone) = match delta {
        Delta::Added(_) => (true, false),
        Delta::Updated { old, .. } => (decisive(old.meta()) != decisive(meta), false),
        Delta::Deleted(_) => (true, true),
    };
    if !changed {
        return;
    }
    if !gone && (meta.deletion_timestamp.is_some() || may_lack_an_owner(meta, kinds)) {
        queue.add((kind, object_key(meta)));
    }
    // An owner that is being deleted may have waited for this one, also one that this one no longer names. Other owners have nothing to do,
    // and looking at their dependents for every Pod of a large Job would cost the square of its size; an owner whose deletion is not shown
    // yet will be looked at when it is.
    let (before, after) = delta.sides();
    let owners = [before, after].into_iter().flatten().flat_map(|object| object.meta().owner_references.iter().flatten());
    for owner in owners {
        if let Some(owner_key) = kinds.owner_key(owner, meta.namespace.as_deref()).filter(|owner| kinds.is_deleting(owner)) {
            queue.add(owner_key);
        }
    }
    // Dependents of one that goes are next.
    if gone || meta.deletion_timestamp.is_some() {
        for (kind, dependent) in kinds.dependents(meta) {
            queue.add((kind, object_key(&dependent)));
        }
    }
}

/// False if all owners are there and stay, as for nearly every new Pod of a Job. An owner that goes later finds this object: caches change
/// before anybody is told.
fn may_lack_an_owner(meta: &ObjectMeta, kinds: &Kinds) -> bool {
    let mut owners = meta.owner_references.iter().flatten();
    // References of objects without a namespace are looked at, and told about, in any case.
    match meta.namespace.as_deref() {
        Some(namespace) => owners.any(|owner| !kinds.stays(owner, namespace)),
        None => owners.next().is_some(),
    }
}

/// The part of the metadata that garbage collection depends on.
fn decisive(meta: &ObjectMeta) -> (&Option<Vec<OwnerReference>>, &Option<Vec<String>>, bool) {
    (&meta.owner_references, &meta.finalizers, meta.deletion_timestamp.is_some())
}

struct Collector {
    client: Client,
    kinds: Arc<Kinds>,
    absent: AbsentOwners,
    recorder: Recorder,
    namespaces: Cache<Namespace>,
    /// The last one, while anybody works with it.
    listing: Mutex<Weak<Listing>>,
}

impl Collector {
    async fn sync(&self, (kind, key): Key) -> Result<Again, kube::Error> {
        let Some(object) = self.kinds.get(kind, &key) else { return Ok(Again::No) };
        let orphaning = object.deletion_timestamp.is_some() && has_finalizer(&object, ORPHAN_FINALIZER);
        // Kept to the end, for the owners that come meanwhile.
        let listing = if orphaning { Some(self.listing_for(&object).await?) } else { None };
        let dependents = match &listing {
            Some(listing) => self.live_dependents(&object, listing),
            // One is enough to go on waiting, and each of a large Job's Pods that goes brings the Job here.
            None if object.deletion_timestamp.is_some() => self.kinds.blocker(&(kind, key), &object).into_iter().collect(),
            None => self.kinds.dependents(&object),
        };
        let (mut owners, mut again) = (Vec::new(), Again::No);
        if object.deletion_timestamp.is_none() {
            for owner in object.owner_references.iter().flatten() {
                let state = self.state(owner, object.namespace.as_deref(), &mut again).await?;
                if state == OwnerState::Absent || object.namespace.is_none() {
                    self.tell_elsewhere(kind, &object, owner);
                }
                owners.push(state);
            }
        }
        let metas: Vec<&ObjectMeta> = dependents.iter().map(|(_, meta)| meta).collect();
        let steps = collect(&object, &owners, &metas);
        // Those about dependents together: a large Job has thousands, and each write waits for a sync.
        for together in steps.chunk_by(|one, next| one.dependent.is_some() && next.dependent.is_some()) {
            let act = |Step { dependent, action }: &Step| {
                self.act(dependent.and_then(|index| dependents.get(index)).map_or(kind, |(kind, _)| *kind), action.clone())
            };
            writes::each(together.iter().map(act).collect()).await?;
        }
        Ok(again)
    }

    fn api(&self, kind: usize, namespace: Option<&str>) -> Api<DynamicObject> {
        let resource = self.kinds.resource(kind);
        match namespace.filter(|namespace| !namespace.is_empty()) {
            Some(namespace) => Api::namespaced_with(self.client.clone(), namespace, resource),
            None => Api::all_with(self.client.clone(), resource),
        }
    }

    /// Orphaning must not miss a dependent that the caches do not show yet: it would be deleted later, as one whose owner is gone. Whoever
    /// waits here for the listing of another owner mostly finds that it does for both.
    async fn listing_for(&self, owner: &ObjectMeta) -> Result<Arc<Listing>, kube::Error> {
        let mut last = self.listing.lock().await;
        if let Some(listing) = last.upgrade().filter(|listing| listing.serves(owner)) {
            return Ok(listing);
        }
        let mut listing = Listing::default();
        for kind in self.kinds.dependent_kinds(owner) {
            let list = self.api(kind, owner.namespace.as_deref()).list_metadata(&ListParams::default()).await?;
            let revision = list.metadata.resource_version.as_deref().and_then(|version| version.parse().ok());
            listing.add(kind, revision, list.items.into_iter().map(|object| object.metadata));
        }
        let listing = Arc::new(listing);
        *last = Arc::downgrade(&listing);
        Ok(listing)
    }

    /// What the caches show, and what they do not show yet.
    fn live_dependents(&self, owner: &ObjectMeta, listing: &Listing) -> Vec<(usize, ObjectMeta)> {
        let unseen: Vec<&(usize, ObjectMeta)> =
            listing.dependents(owner).iter().filter(|(kind, object)| !self.kinds.knows(*kind, object)).collect();
        let newer: BTreeSet<&str> = unseen.iter().copied().map(|(_, object)| ownership::uid(object)).collect();
        let mut found = self.kinds.dependents(owner);
        found.retain(|(_, object)| !newer.contains(ownership::uid(object)));
        found.extend(unseen.into_iter().cloned());
        found
    }

    /// `again` is set if nothing would tell when that changes.
    async fn state(&self, owner: &OwnerReference, namespace: Option<&str>, again: &mut Again) -> Result<OwnerState, kube::Error> {
        let Some((kind, key)) = self.kinds.owner_key(owner, namespace) else { return Ok(OwnerState::Solid) };
        // No such owner is possible, and nobody can say that it is gone.
        if self.kinds.namespaced(kind) && namespace.is_none() {
            return Ok(OwnerState::Solid);
        }
        let found = match self.kinds.get(kind, &key).filter(|found| ownership::uid(found) == owner.uid) {
            Some(found) => Some(found),
            None if self.absent.contains(&(kind, key.clone()), &owner.uid) => None,
            None => {
                let namespace = namespace.filter(|_| self.kinds.namespaced(kind));
                let found = find(&self.api(kind, namespace), &owner.name).await?.map(|object| object.metadata);
                if found.as_ref().is_some_and(|found| ownership::uid(found) == owner.uid) {
                    *again = Again::After(limits::GC_UNSEEN_OWNER_PERIOD);
                }
                found
            }
        };
        Ok(match found {
            Some(found) if ownership::uid(&found) == owner.uid => {
                let waiting = found.deletion_timestamp.is_some() && has_finalizer(&found, FOREGROUND_FINALIZER);
                if waiting { OwnerState::Waiting } else { OwnerState::Solid }
            }
            _ => {
                self.absent.add(&(kind, key), &owner.uid);
                OwnerState::Absent
            }
        })
    }

    /// An owner in another namespace is none, and whoever wrote the reference has likely not known that (spec/api.md 6.6). An object
    /// without a namespace cannot have one in any.
    fn tell_elsewhere(&self, kind: usize, object: &ObjectMeta, owner: &OwnerReference) {
        let own = object.namespace.as_deref().unwrap_or_default();
        let lives_in = |namespace: &Arc<Namespace>| {
            let found = self.kinds.owner_key(owner, namespace.metadata.name.as_deref()).and_then(|(kind, key)| self.kinds.get(kind, &key));
            found.is_some_and(|found| ownership::uid(&found) == owner.uid && found.namespace.as_deref().unwrap_or_default() != own)
        };
        if !self.namespaces.list().iter().any(lives_in) {
            return;
        }
        let OwnerReference { api_version, kind: owner_kind, name, uid, .. } = owner;
        let message = format!(
            "ownerRef [{api_version}/{owner_kind}, namespace: {own}, name: {name}, uid: {uid}] does not exist in namespace {own:?}"
        );
        let resource = self.kinds.resource(kind);
        let about = ObjectReference {
            api_version: Some(resource.api_version.clone()),
            kind: Some(resource.kind.clone()),
            namespace: object.namespace.clone(),
            name: object.name.clone(),
            uid: object.uid.clone(),
            ..ObjectReference::default()
        };
        self.recorder.publish(EventNote {
            object: about,
            event_type: EventType::Warning,
            reason: "OwnerRefInvalidNamespace".into(),
            message,
        });
    }

    async fn act(&self, kind: usize, action: Action) -> Result<(), kube::Error> {
        match action {
            Action::DropOwners { object, owner_uids } => {
                writes::drop_owners(&self.api(kind, Some(&object.namespace)), &object, &owner_uids, &[]).await.map(drop)
            }
            Action::Delete { object, propagation } => {
                let policy = match propagation {
                    Propagation::Background => PropagationPolicy::Background,
                    Propagation::Foreground => PropagationPolicy::Foreground,
                    Propagation::Orphan => PropagationPolicy::Orphan,
                };
                writes::delete_as_seen(&self.api(kind, Some(&object.namespace)), &object, policy).await.map(drop)
            }
            Action::RemoveFinalizer { object, finalizer } => {
                writes::remove_finalizer(&self.api(kind, Some(&object.namespace)), &object, finalizer, true).await.map(drop)
            }
        }
    }
}
