//! The kinds whose owners and dependents the garbage collector follows, behind one face.
//!
//! In: the shared caches. Out: metadata by key or by owner. Never: a request.

use super::Key;
use crate::{
    informers::{BY_OWNER, Followed, Informers, Visitor, Watched},
    registry,
};
use futures::future::{BoxFuture, FutureExt};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use kube::core::ApiResource;
use piecework_client::informer::{Cache, object_key};
use piecework_reconcile::{gc, ownership};

trait Objects: Send + Sync {
    fn get(&self, key: &str) -> Option<ObjectMeta>;
    fn is_deleting(&self, key: &str) -> bool;
    /// Whether this very object is there, and is to stay.
    fn stays(&self, key: &str, uid: &str) -> bool;
    fn owned_by(&self, uid: &str) -> Vec<ObjectMeta>;
    fn find_owned(&self, uid: &str, wanted: &dyn Fn(&ObjectMeta) -> bool) -> Option<ObjectMeta>;
    fn synced(&self) -> BoxFuture<'_, ()>;
}

impl<K: Followed> Objects for Cache<K> {
    fn get(&self, key: &str) -> Option<ObjectMeta> {
        Cache::get(self, key).map(|object| object.meta().clone())
    }

    fn is_deleting(&self, key: &str) -> bool {
        Cache::get(self, key).is_some_and(|object| object.meta().deletion_timestamp.is_some())
    }

    fn stays(&self, key: &str, uid: &str) -> bool {
        let stays = |meta: &ObjectMeta| meta.uid.as_deref() == Some(uid) && meta.deletion_timestamp.is_none();
        Cache::get(self, key).is_some_and(|object| stays(object.meta()))
    }

    fn owned_by(&self, uid: &str) -> Vec<ObjectMeta> {
        self.by_index(BY_OWNER, uid).iter().map(|object| object.meta().clone()).collect()
    }

    fn find_owned(&self, uid: &str, wanted: &dyn Fn(&ObjectMeta) -> bool) -> Option<ObjectMeta> {
        self.find_by_index(BY_OWNER, uid, |object| wanted(object.meta())).map(|object| object.meta().clone())
    }

    fn synced(&self) -> BoxFuture<'_, ()> {
        Cache::synced(self).boxed()
    }
}

/// In the owner's namespace, or anywhere if it has none.
fn may_depend(object: &ObjectMeta, owner: &ObjectMeta) -> bool {
    owner.namespace.is_none() || object.namespace == owner.namespace
}

struct Kind {
    resource: ApiResource,
    namespaced: bool,
    objects: Box<dyn Objects>,
}

pub struct Kinds {
    kinds: Vec<Kind>,
}

impl Visitor for Kinds {
    fn visit<K: Followed>(&mut self, watched: &mut Watched<K>) {
        self.kinds.push(Kind {
            resource: registry::resource(watched.kind),
            namespaced: watched.kind.namespaced(),
            objects: Box::new(watched.cache.clone()),
        });
    }
}

impl Kinds {
    pub fn new(informers: &mut Informers) -> Self {
        let mut kinds = Kinds { kinds: Vec::new() };
        informers.each(&mut kinds);
        kinds
    }

    pub async fn synced(&self) {
        for kind in &self.kinds {
            kind.objects.synced().await;
        }
    }

    /// The version may differ: an owner is the same in any of them.
    pub fn index(&self, api_version: &str, name: &str) -> Option<usize> {
        let group = api_version.split_once('/').map_or("", |(group, _)| group);
        self.kinds.iter().position(|kind| kind.resource.group == group && kind.resource.kind == name)
    }

    pub fn resource(&self, kind: usize) -> &ApiResource {
        &self.kinds[kind].resource
    }

    pub fn namespaced(&self, kind: usize) -> bool {
        self.kinds[kind].namespaced
    }

    /// Kinds that can depend on this one.
    pub fn dependent_kinds(&self, owner: &ObjectMeta) -> Vec<usize> {
        (0..self.kinds.len()).filter(|kind| owner.namespace.is_none() || self.namespaced(*kind)).collect()
    }

    pub fn get(&self, kind: usize, key: &str) -> Option<ObjectMeta> {
        self.kinds.get(kind)?.objects.get(key)
    }

    /// Whether the cache shows the object as it is here, or what became of it.
    pub fn knows(&self, kind: usize, object: &ObjectMeta) -> bool {
        self.get(kind, &object_key(object)).is_some_and(|shown| ownership::revision(&shown) >= ownership::revision(object))
    }

    /// Whether the cache shows the object as one that is being deleted.
    pub fn is_deleting(&self, (kind, key): &Key) -> bool {
        self.kinds.get(*kind).is_some_and(|kind| kind.objects.is_deleting(key))
    }

    /// Whether the cache shows the owner, and nobody is deleting it.
    pub fn stays(&self, owner: &OwnerReference, namespace: &str) -> bool {
        let Some((kind, key)) = self.owner_key(owner, Some(namespace)) else { return false };
        self.kinds.get(kind).is_some_and(|kind| kind.objects.stays(&key, &owner.uid))
    }

    /// Objects that refer to `owner`, and may.
    pub fn dependents(&self, owner: &ObjectMeta) -> Vec<(usize, ObjectMeta)> {
        let uid = owner.uid.as_deref().unwrap_or_default();
        self.kinds
            .iter()
            .enumerate()
            .flat_map(|(index, kind)| kind.objects.owned_by(uid).into_iter().map(move |meta| (index, meta)))
            .filter(|(_, meta)| may_depend(meta, owner))
            .collect()
    }

    /// One of the dependents for which a deletion in the foreground waits.
    pub fn blocker(&self, key: &Key, owner: &ObjectMeta) -> Option<(usize, ObjectMeta)> {
        let waiting = gc::waiting_for(owner, |reference, namespace| {
            let (kind, key) = self.owner_key(reference, namespace)?;
            self.get(kind, &key)
        });
        // Whoever names the owner by its UID alone is never told of its deletion, nor is the owner told of its.
        let names = |object: &ObjectMeta| {
            let mut references = object.owner_references.iter().flatten();
            references.any(|reference| self.owner_key(reference, object.namespace.as_deref()).as_ref() == Some(key))
        };
        let blocks = |object: &ObjectMeta| {
            may_depend(object, owner) && gc::blocks(object, owner) && !waiting.contains(ownership::uid(object)) && names(object)
        };
        self.kinds.iter().enumerate().find_map(|(index, kind)| Some((index, kind.objects.find_owned(ownership::uid(owner), &blocks)?)))
    }

    /// Where the owner would be; None for a kind that is not followed.
    pub fn owner_key(&self, owner: &OwnerReference, namespace: Option<&str>) -> Option<Key> {
        let index = self.index(&owner.api_version, &owner.kind)?;
        let key = match namespace.filter(|_| self.namespaced(index)) {
            Some(namespace) => format!("{namespace}/{}", owner.name),
            None => owner.name.clone(),
        };
        Some((index, key))
    }
}
