//! The garbage collector (spec/jobs.md 8, spec/api.md 6.6).
//!
//! Deletes or orphans the dependents of deleted owners. An owner counts as absent only after the
//! API server confirms it, and owners of kinds that are unknown or not yet listed count as present.
//!
//! The owner indexes of the informer caches serve as the dependency graph. A change enqueues the
//! affected objects, and each sync resolves one object's owners and dependents and applies the
//! steps that `piecework_reconcile::gc` plans.

mod custom_kinds;
mod definitions;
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
use kinds::{Dependent, KindCache, KindCaches};
use kube::{Client, api::PropagationPolicy};
use listing::OwnershipListing;
use piecework_client::{
    clock::Clock,
    informer::{Cache, Delta, object_key},
    metadata_only,
    patch::Patch,
    path::is_possible_name,
    recorder::{EventNote, EventType, Recorder},
};
use piecework_fairness::flow_id;
use piecework_reconcile::{
    gc::{
        FOREGROUND_FINALIZER, GcAction, GcStep, ORPHAN_FINALIZER, OwnerState, Propagation, collect,
    },
    ownership::{self, has_finalizer},
};
use serde_json::json;
use tokio::sync::Mutex;

use crate::{
    Tasks,
    informers::{
        Informers, Visitor, Watchable, Watched,
        definitions::{CustomResourceDefinition, fetch_kinds},
    },
    limits,
    registry::{self, ServedKind},
    worker::{Requeue, run_workers},
    writes,
};

/// The Event source, as upstream.
const COMPONENT: &str = "garbage-collector-controller";

pub(crate) fn start(
    informers: &mut Informers,
    client: &Client,
    clock: &Arc<dyn Clock>,
    tasks: &mut Tasks,
) {
    let collector = Arc::new(GarbageCollector::new(informers, client, clock));
    for cache in collector.kinds.list().iter() {
        tasks.spawn(collector.clone().run(cache.clone()));
    }
    custom_kinds::start(informers, collector.clone(), tasks);
    definitions::start(informers, client, clock, collector.kinds.clone(), tasks);
}

impl Visitor for Arc<KindCaches> {
    fn visit<K: Watchable>(&mut self, watched: &mut Watched<K>) {
        register(self, watched);
    }
}

/// Adds the objects of an informer to the dependency graph.
fn register<K: Watchable>(kinds: &Arc<KindCaches>, watched: &mut Watched<K>) -> Arc<KindCache> {
    let registered = kinds.add(watched);
    let cache = registered.clone();
    let kinds = kinds.clone();
    watched.informer.add_handler(move |delta: &Delta<K>| enqueue_affected(delta, &cache, &kinds));
    registered
}

/// Enqueues the objects that may need work after `delta`.
fn enqueue_affected<K: Watchable>(delta: &Delta<K>, cache: &KindCache, kinds: &KindCaches) {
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
        cache.queue.add(object_key(meta));
    }
    let (before, after) = delta.old_and_new();
    for object in [before, after].into_iter().flatten() {
        enqueue_deleting_owners(object.meta(), kinds);
    }
    // Cascade to the dependents of a deleted object.
    if is_deleted || meta.deletion_timestamp.is_some() {
        kinds.enqueue_dependents(meta);
    }
}

/// Enqueues the owners that are being deleted, as they may be waiting for this object. Enqueueing
/// live owners too would be quadratic in the size of a Job, and they are synced when their deletion
/// is observed.
fn enqueue_deleting_owners(meta: &ObjectMeta, kinds: &KindCaches) {
    for owner in meta.owner_references.iter().flatten() {
        if let Some((cache, key)) = kinds.locate_owner(owner, meta.namespace.as_deref())
            && cache.objects.is_deleting(&key)
        {
            cache.queue.add(key);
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
    definitions: Cache<CustomResourceDefinition>,
    /// The latest listings by the hash of their namespace, for as long as a worker uses them.
    listings: [Mutex<Weak<OwnershipListing>>; limits::GC_LISTING_LOCKS],
}

impl GarbageCollector {
    /// Creates a collector that knows the built-in kinds.
    fn new(informers: &mut Informers, client: &Client, clock: &Arc<dyn Clock>) -> Self {
        let mut kinds = Arc::new(KindCaches::default());
        informers.each(&mut kinds);
        GarbageCollector {
            client: client.clone(),
            kinds,
            recorder: Recorder::new(client.clone(), COMPONENT, clock.clone()),
            namespaces: informers.namespaces.cache.clone(),
            definitions: informers.definitions.cache.clone(),
            listings: std::array::from_fn(|_| Mutex::default()),
        }
    }

    /// Processes the queue of one kind forever.
    async fn run(self: Arc<Self>, cache: Arc<KindCache>) {
        self.kinds.synced().await;
        let queue = cache.queue.clone();
        let sync = move |key: String| {
            let collector = self.clone();
            let cache = cache.clone();
            async move { collector.sync(&cache, key).await }
        };
        run_workers(queue, "garbage", limits::GC_WORKERS, sync).await;
    }

    async fn sync(&self, cache: &KindCache, key: String) -> Result<Requeue, kube::Error> {
        let kind = &*cache.kind;
        let Some(object) = cache.objects.get(&key) else { return Ok(Requeue::No) };
        // A new kind may have dependents that a foreground deletion must wait for.
        let is_filling = self.kinds.is_filling();
        let orphaning =
            object.deletion_timestamp.is_some() && has_finalizer(&object, ORPHAN_FINALIZER);
        // Held until the sync ends, so that other owners can reuse it.
        let listing = if orphaning { Some(self.fetch_listing(&object).await?) } else { None };
        let dependents = match &listing {
            Some(listing) => self.merge_dependents(&object, listing),
            // One blocker is enough, and this runs once per deleted Pod of a large Job.
            None if object.deletion_timestamp.is_some() => {
                self.kinds.find_blocker(kind, &object).into_iter().collect()
            }
            None => self.kinds.list_dependents(&object),
        };
        let mut owners = Vec::new();
        let mut requeue = Requeue::No;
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
        if is_filling
            && (has_finalizer(&object, FOREGROUND_FINALIZER)
                || owners.contains(&OwnerState::Waiting))
        {
            return Ok(Requeue::After(limits::GC_RECHECK_PERIOD));
        }
        let metas: Vec<&ObjectMeta> = dependents.iter().map(|(_, meta)| meta).collect();
        let steps = collect(&object, &owners, &metas);
        // Update dependents concurrently: there can be thousands, and each write waits for an
        // fsync.
        for batch in
            steps.chunk_by(|step, next| step.dependent.is_some() && next.dependent.is_some())
        {
            let apply = |GcStep { dependent, action }: &GcStep| {
                let (kind, target) = match dependent.and_then(|index| dependents.get(index)) {
                    Some((kind, dependent)) => (&**kind, dependent),
                    None => (kind, &object),
                };
                self.apply(kind, target, action.clone())
            };
            writes::run_all(batch.iter().map(apply).collect()).await?;
        }
        Ok(requeue)
    }

    /// Lists possible dependents from the API server, reusing a concurrent listing if it covers
    /// `owner`.
    ///
    /// Orphaning cannot rely on the caches, because a missed dependent would later be deleted.
    async fn fetch_listing(
        &self,
        owner: &ObjectMeta,
    ) -> Result<Arc<OwnershipListing>, kube::Error> {
        let namespace = owner.namespace.as_deref();
        let shard = flow_id(namespace) as usize % limits::GC_LISTING_LOCKS;
        let mut last = self.listings[shard].lock().await;
        if let Some(listing) = last.upgrade().filter(|listing| listing.covers(owner)) {
            return Ok(listing);
        }
        let mut listing = OwnershipListing::default();
        let built_in = registry::watched_kinds().map(ServedKind::from_built_in).collect();
        self.extend_listing(&mut listing, built_in, namespace).await?;
        // The definitions too must be newer than the listing's first list.
        let custom = fetch_kinds(&self.client, &self.definitions).await?;
        self.extend_listing(&mut listing, custom, namespace).await?;
        let listing = Arc::new(listing);
        *last = Arc::downgrade(&listing);
        Ok(listing)
    }

    async fn extend_listing(
        &self,
        listing: &mut OwnershipListing,
        kinds: Vec<ServedKind>,
        namespace: Option<&str>,
    ) -> Result<(), kube::Error> {
        for kind in kinds {
            if namespace.is_none() || kind.is_namespaced {
                let (objects, revision) = kind.list(&self.client, namespace).await?;
                listing.add(&Arc::new(kind), revision, objects);
            }
        }
        Ok(())
    }

    /// Merges the cached dependents with newer ones from `listing`.
    fn merge_dependents(&self, owner: &ObjectMeta, listing: &OwnershipListing) -> Vec<Dependent> {
        // A cache that was replaced between the two reads would hide its objects from both.
        let kinds = self.kinds.snapshot();
        let uncached: Vec<&Dependent> = listing
            .dependents(owner)
            .iter()
            .filter(|(kind, object)| !kinds.is_up_to_date(kind, object))
            .collect();
        let newer: BTreeSet<&str> =
            uncached.iter().copied().map(|(_, object)| ownership::uid(object)).collect();
        let mut dependents = kinds.list_dependents(owner);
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
        let Some((cache, key)) = self.kinds.locate_owner(owner, namespace) else {
            return Ok(OwnerState::Present);
        };
        // A cluster-scoped object cannot have a namespaced owner, so its absence cannot be
        // verified. The dependents of a kind are synced again once it has been listed.
        if (cache.kind.is_namespaced && namespace.is_none()) || !cache.objects.is_synced() {
            return Ok(OwnerState::Present);
        }
        let owner_meta = match cache
            .objects
            .get(&key)
            .filter(|owner_meta| ownership::uid(owner_meta) == owner.uid)
        {
            Some(owner_meta) => Some(owner_meta),
            None => {
                let owner_meta = self.fetch_owner(&cache.kind, namespace, &owner.name).await?;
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

    async fn fetch_owner(
        &self,
        kind: &ServedKind,
        namespace: Option<&str>,
        name: &str,
    ) -> Result<Option<ObjectMeta>, kube::Error> {
        if !is_possible_name(name) {
            return Ok(None);
        }
        let api = kind.api(&self.client, namespace).to_metadata_api();
        match kind.read(api.get(name)).await {
            Err(error) if kind.is_object_missing(&error) => Ok(None),
            result => result.map(|object| Some(object.metadata)),
        }
    }

    /// Publishes a warning if the owner exists in a different namespace, which makes the reference
    /// invalid (spec/api.md 6.6).
    fn warn_if_cross_namespace(
        &self,
        kind: &ServedKind,
        object: &ObjectMeta,
        owner: &OwnerReference,
    ) {
        let object_namespace = object.namespace.as_deref().unwrap_or_default();
        let contains_owner = |namespace: &Arc<Namespace>| {
            let found = self.kinds.get_owner(owner, namespace.metadata.name.as_deref());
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
        let resource = &kind.resource;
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

    /// Applies an action that was planned for `target`.
    async fn apply(
        &self,
        kind: &ServedKind,
        target: &ObjectMeta,
        action: GcAction,
    ) -> Result<(), kube::Error> {
        let api = kind.api(&self.client, target.namespace.as_deref());
        let (object, field, remaining) = match action {
            GcAction::Delete { object, propagation } => {
                let policy = match propagation {
                    Propagation::Background => PropagationPolicy::Background,
                    Propagation::Foreground => PropagationPolicy::Foreground,
                    Propagation::Orphan => PropagationPolicy::Orphan,
                };
                return writes::delete_if_unchanged(&api, &object, policy).await.map(drop);
            }
            GcAction::DropOwners { object, owner_uids } => {
                let mut owners = target.owner_references.clone().unwrap_or_default();
                owners.retain(|owner| !owner_uids.contains(&owner.uid));
                (object, "ownerReferences", json!((!owners.is_empty()).then_some(owners)))
            }
            GcAction::RemoveFinalizer { object, finalizer } => {
                let mut finalizers = target.finalizers.clone().unwrap_or_default();
                finalizers.retain(|other| other != finalizer);
                (object, "finalizers", json!((!finalizers.is_empty()).then_some(finalizers)))
            }
        };
        // Custom kinds have no strategic merge patch, so replace the list of this exact version.
        let patch = Patch::Merge(json!({
            "metadata": {
                "uid": object.uid,
                "resourceVersion": object.resource_version,
                field: remaining,
            },
        }));
        match metadata_only::patch(&api, &object.name, writes::FIELD_MANAGER, &patch).await {
            Err(error) if kind.is_object_missing(&error) => Ok(()),
            result => result.map(drop),
        }
    }
}
