//! The garbage collector (spec/jobs.md 8, spec/api.md 6.6).
//!
//! Deletes or orphans the dependents of deleted owners. An owner counts as absent only after the
//! API server confirms it, and owners of unknown kinds always count as present.
//!
//! The owner indexes of the informer caches serve as the dependency graph. A change enqueues the
//! affected objects, and each sync resolves one object's owners and dependents and applies the
//! steps that `piecework_reconcile::gc` plans.

mod kinds;
mod listing;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeSet,
    sync::{Arc, Weak},
};

use k8s_openapi::{
    api::core::v1::{Namespace, ObjectReference},
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference},
};
use kinds::KindCaches;
use kube::{
    Client,
    api::{ListParams, PropagationPolicy},
    core::DynamicObject,
};
use listing::OwnershipListing;
use piecework_client::{
    Api,
    clock::Clock,
    informer::{Cache, Delta, object_key},
    path::find,
    recorder::{EventNote, EventType, Recorder},
    workqueue::Workqueue,
};
use piecework_fairness::flow_id;
use piecework_reconcile::{
    gc::{
        FOREGROUND_FINALIZER, GcAction, GcStep, ORPHAN_FINALIZER, OwnerState, Propagation, collect,
    },
    ownership::{self, has_finalizer},
};
use tokio::sync::Mutex;

use crate::{
    Tasks,
    informers::{Informers, Visitor, Watchable, Watched},
    limits,
    worker::{CONFLICT_RETRY, Requeue, run_worker},
    writes,
};

/// The Event source, as upstream.
const COMPONENT: &str = "garbage-collector-controller";

/// A kind index and an object key.
type GcKey = (usize, String);

pub(crate) fn start(
    informers: &mut Informers,
    client: &Client,
    clock: &Arc<dyn Clock>,
    tasks: &mut Tasks,
) {
    // Queue fairly by namespace, so that a mass deletion in one does not starve the others.
    let queue = Workqueue::fair(CONFLICT_RETRY, |(_, key): &GcKey| {
        [flow_id(key.split_once('/').map(|(namespace, _)| namespace)), 0]
    });
    let kinds = Arc::new(KindCaches::new(informers));
    informers.each(&mut HandlerInstaller { kinds: &kinds, queue: &queue });
    let recorder = Recorder::new(client.clone(), COMPONENT, clock.clone());
    let namespaces = informers.namespaces.cache.clone();
    let collector = Arc::new(GarbageCollector {
        client: client.clone(),
        kinds,
        recorder,
        namespaces,
        listing: Mutex::default(),
    });
    for _ in 0..limits::GC_WORKERS {
        let (collector, queue) = (collector.clone(), queue.clone());
        tasks.spawn(async move {
            collector.kinds.synced().await;
            run_worker(queue, "garbage", |key| collector.sync(key)).await;
        });
    }
}

struct HandlerInstaller<'a> {
    kinds: &'a Arc<KindCaches>,
    queue: &'a Workqueue<GcKey>,
}

impl Visitor for HandlerInstaller<'_> {
    fn visit<K: Watchable>(&mut self, watched: &mut Watched<K>) {
        let (kinds, queue) = (self.kinds.clone(), self.queue.clone());
        let kind = kinds
            .find_index(&watched.kind.api_version(), &watched.kind.kind)
            .expect("`KindCaches` is built from the same informers");
        watched
            .informer
            .add_handler(move |delta: &Delta<K>| enqueue_affected(delta, kind, &kinds, &queue));
    }
}

/// Enqueues the objects that may need work after `delta`.
fn enqueue_affected<K: Watchable>(
    delta: &Delta<K>,
    kind: usize,
    kinds: &KindCaches,
    queue: &Workqueue<GcKey>,
) {
    let meta = delta.object().meta();
    let (changed, is_deleted) = match delta {
        Delta::Added(_) => (true, false),
        Delta::Updated { old, .. } => (relevant_fields(old.meta()) != relevant_fields(meta), false),
        Delta::Deleted(_) => (true, true),
    };
    if !changed {
        return;
    }
    if !is_deleted && (meta.deletion_timestamp.is_some() || may_have_deleted_owner(meta, kinds)) {
        queue.add((kind, object_key(meta)));
    }
    // Enqueue current and former owners that are being deleted, as they may be waiting for this
    // object. Enqueueing live owners too would be quadratic in the size of a Job, and they are
    // synced when their deletion is observed.
    let (before, after) = delta.old_and_new();
    let owners = [before, after]
        .into_iter()
        .flatten()
        .flat_map(|object| object.meta().owner_references.iter().flatten());
    for owner in owners {
        if let Some(owner_key) = kinds
            .owner_key(owner, meta.namespace.as_deref())
            .filter(|owner| kinds.is_deleting(owner))
        {
            queue.add(owner_key);
        }
    }
    // Cascade to the dependents of a deleted object.
    if is_deleted || meta.deletion_timestamp.is_some() {
        for (kind, dependent) in kinds.list_dependents(meta) {
            queue.add((kind, object_key(&dependent)));
        }
    }
}

/// Returns `false` if all owners are live, as for nearly every new Pod. A later deletion of an
/// owner finds this object, because caches are updated before handlers run.
fn may_have_deleted_owner(meta: &ObjectMeta, kinds: &KindCaches) -> bool {
    let mut owners = meta.owner_references.iter().flatten();
    // Always check cluster-scoped objects, so that invalid references are reported.
    match meta.namespace.as_deref() {
        Some(namespace) => owners.any(|owner| !kinds.is_live(owner, namespace)),
        None => owners.next().is_some(),
    }
}

/// The part of the metadata that garbage collection depends on.
fn relevant_fields(
    meta: &ObjectMeta,
) -> (&Option<Vec<OwnerReference>>, &Option<Vec<String>>, bool) {
    (&meta.owner_references, &meta.finalizers, meta.deletion_timestamp.is_some())
}

struct GarbageCollector {
    client: Client,
    kinds: Arc<KindCaches>,
    recorder: Recorder,
    namespaces: Cache<Namespace>,
    /// The latest listing, for as long as a worker uses it.
    listing: Mutex<Weak<OwnershipListing>>,
}

impl GarbageCollector {
    async fn sync(&self, (kind, key): GcKey) -> Result<Requeue, kube::Error> {
        let Some(object) = self.kinds.get(kind, &key) else { return Ok(Requeue::No) };
        let orphaning =
            object.deletion_timestamp.is_some() && has_finalizer(&object, ORPHAN_FINALIZER);
        // Held until the sync ends, so that other owners can reuse it.
        let listing = if orphaning { Some(self.fetch_listing(&object).await?) } else { None };
        let dependents = match &listing {
            Some(listing) => self.merge_dependents(&object, listing),
            // One blocker is enough, and this runs once per deleted Pod of a large Job.
            None if object.deletion_timestamp.is_some() => {
                self.kinds.find_blocker(&(kind, key), &object).into_iter().collect()
            }
            None => self.kinds.list_dependents(&object),
        };
        let (mut owners, mut requeue) = (Vec::new(), Requeue::No);
        if object.deletion_timestamp.is_none() {
            for owner in object.owner_references.iter().flatten() {
                let state =
                    self.resolve_owner(owner, object.namespace.as_deref(), &mut requeue).await?;
                if state == OwnerState::Absent || object.namespace.is_none() {
                    self.warn_if_cross_namespace(kind, &object, owner);
                }
                owners.push(state);
            }
        }
        let metas: Vec<&ObjectMeta> = dependents.iter().map(|(_, meta)| meta).collect();
        let steps = collect(&object, &owners, &metas);
        // Update dependents concurrently: there can be thousands, and each write waits for an
        // fsync.
        for batch in
            steps.chunk_by(|step, next| step.dependent.is_some() && next.dependent.is_some())
        {
            let apply = |GcStep { dependent, action }: &GcStep| {
                self.apply(
                    dependent
                        .and_then(|index| dependents.get(index))
                        .map_or(kind, |(kind, _)| *kind),
                    action.clone(),
                )
            };
            writes::run_all(batch.iter().map(apply).collect()).await?;
        }
        Ok(requeue)
    }

    fn api(&self, kind: usize, namespace: Option<&str>) -> Api<DynamicObject> {
        let resource = self.kinds.resource(kind);
        match namespace.filter(|namespace| !namespace.is_empty()) {
            Some(namespace) => Api::namespaced_with(self.client.clone(), namespace, resource),
            None => Api::all_with(self.client.clone(), resource),
        }
    }

    /// Lists possible dependents from the API server, reusing a concurrent listing if it covers
    /// `owner`.
    ///
    /// Orphaning cannot rely on the caches, because a missed dependent would later be deleted.
    async fn fetch_listing(
        &self,
        owner: &ObjectMeta,
    ) -> Result<Arc<OwnershipListing>, kube::Error> {
        let mut last = self.listing.lock().await;
        if let Some(listing) = last.upgrade().filter(|listing| listing.covers(owner)) {
            return Ok(listing);
        }
        let mut listing = OwnershipListing::default();
        for kind in self.kinds.dependent_kinds(owner) {
            let list = self
                .api(kind, owner.namespace.as_deref())
                .list_metadata(&ListParams::default())
                .await?;
            let revision =
                list.metadata.resource_version.as_deref().and_then(|version| version.parse().ok());
            listing.add(kind, revision, list.items.into_iter().map(|object| object.metadata));
        }
        let listing = Arc::new(listing);
        *last = Arc::downgrade(&listing);
        Ok(listing)
    }

    /// Merges the cached dependents with newer ones from `listing`.
    fn merge_dependents(
        &self,
        owner: &ObjectMeta,
        listing: &OwnershipListing,
    ) -> Vec<(usize, ObjectMeta)> {
        let uncached: Vec<&(usize, ObjectMeta)> = listing
            .dependents(owner)
            .iter()
            .filter(|(kind, object)| !self.kinds.is_up_to_date(*kind, object))
            .collect();
        let newer: BTreeSet<&str> =
            uncached.iter().copied().map(|(_, object)| ownership::uid(object)).collect();
        let mut dependents = self.kinds.list_dependents(owner);
        dependents.retain(|(_, object)| !newer.contains(ownership::uid(object)));
        dependents.extend(uncached.into_iter().cloned());
        dependents
    }

    /// Resolves an owner reference. Sets `requeue` if the owner exists but is not cached, because
    /// its deletion might produce no event.
    async fn resolve_owner(
        &self,
        owner: &OwnerReference,
        namespace: Option<&str>,
        requeue: &mut Requeue,
    ) -> Result<OwnerState, kube::Error> {
        let Some((kind, key)) = self.kinds.owner_key(owner, namespace) else {
            return Ok(OwnerState::Present);
        };
        // A cluster-scoped object cannot have a namespaced owner, so its absence cannot be
        // verified.
        if self.kinds.is_namespaced(kind) && namespace.is_none() {
            return Ok(OwnerState::Present);
        }
        let owner_meta = match self
            .kinds
            .get(kind, &key)
            .filter(|owner_meta| ownership::uid(owner_meta) == owner.uid)
        {
            Some(owner_meta) => Some(owner_meta),
            None => {
                let namespace = namespace.filter(|_| self.kinds.is_namespaced(kind));
                let owner_meta = find(&self.api(kind, namespace), &owner.name)
                    .await?
                    .map(|object| object.metadata);
                if owner_meta
                    .as_ref()
                    .is_some_and(|owner_meta| ownership::uid(owner_meta) == owner.uid)
                {
                    *requeue = Requeue::After(limits::GC_UNCACHED_OWNER_PERIOD);
                }
                owner_meta
            }
        };
        Ok(match owner_meta {
            Some(owner_meta) if ownership::uid(&owner_meta) == owner.uid => {
                let waiting = owner_meta.deletion_timestamp.is_some()
                    && has_finalizer(&owner_meta, FOREGROUND_FINALIZER);
                if waiting { OwnerState::Waiting } else { OwnerState::Present }
            }
            _ => OwnerState::Absent,
        })
    }

    /// Publishes a warning if the owner exists in a different namespace, which makes the reference
    /// invalid (spec/api.md 6.6).
    fn warn_if_cross_namespace(&self, kind: usize, object: &ObjectMeta, owner: &OwnerReference) {
        let object_namespace = object.namespace.as_deref().unwrap_or_default();
        let contains_owner = |namespace: &Arc<Namespace>| {
            let found = self
                .kinds
                .owner_key(owner, namespace.metadata.name.as_deref())
                .and_then(|(kind, key)| self.kinds.get(kind, &key));
            found.is_some_and(|found| {
                ownership::uid(&found) == owner.uid
                    && found.namespace.as_deref().unwrap_or_default() != object_namespace
            })
        };
        if !self.namespaces.list().iter().any(contains_owner) {
            return;
        }
        let OwnerReference { api_version, kind: owner_kind, name, uid, .. } = owner;
        let message = format!(
            "ownerRef [{api_version}/{owner_kind}, namespace: {object_namespace}, name: {name}, \
             uid: {uid}] does not exist in namespace {object_namespace:?}"
        );
        let resource = self.kinds.resource(kind);
        let reference = ObjectReference {
            api_version: Some(resource.api_version.clone()),
            kind: Some(resource.kind.clone()),
            namespace: object.namespace.clone(),
            name: object.name.clone(),
            uid: object.uid.clone(),
            ..ObjectReference::default()
        };
        self.recorder.publish(EventNote {
            object: reference,
            event_type: EventType::Warning,
            reason: "OwnerRefInvalidNamespace".into(),
            message,
        });
    }

    async fn apply(&self, kind: usize, action: GcAction) -> Result<(), kube::Error> {
        match action {
            GcAction::DropOwners { object, owner_uids } => writes::drop_owners(
                &self.api(kind, Some(&object.namespace)),
                &object,
                &owner_uids,
                &[],
            )
            .await
            .map(drop),
            GcAction::Delete { object, propagation } => {
                let policy = match propagation {
                    Propagation::Background => PropagationPolicy::Background,
                    Propagation::Foreground => PropagationPolicy::Foreground,
                    Propagation::Orphan => PropagationPolicy::Orphan,
                };
                writes::delete_if_unchanged(
                    &self.api(kind, Some(&object.namespace)),
                    &object,
                    policy,
                )
                .await
                .map(drop)
            }
            GcAction::RemoveFinalizer { object, finalizer } => writes::remove_finalizer(
                &self.api(kind, Some(&object.namespace)),
                &object,
                finalizer,
                true,
            )
            .await
            .map(drop),
        }
    }
}
