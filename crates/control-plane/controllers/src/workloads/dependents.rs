//! Watches, reads, adopts and releases the objects that a workload selects.

use std::sync::Arc;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta, OwnerReference};
use kube::{Error, ResourceExt, api::ListParams};
use piecework_api::owner::GroupKind;
use piecework_client::{
    Api,
    informer::{Cache, Delta, object_key},
    metadata_only,
    patch::Patch,
    workqueue::Workqueue,
};
use piecework_reconcile::{
    label_selector,
    ownership::{self, ObjectRef},
};
use serde_json::json;

use super::{Context, Namespaced};
use crate::{
    informers::{BY_NAMESPACE, BY_OWNER, Watched},
    writes::{self, FIELD_MANAGER},
};

/// Index of objects without a controller, by namespace.
const UNCONTROLLED: &str = "uncontrolled dependents";

/// Queues the controller of each changed dependent, and the possible adopters of a new orphan.
/// `owners` needs the index [`BY_NAMESPACE`].
pub(super) fn watch<K: Namespaced, D: Namespaced>(
    dependents: &mut Watched<D>,
    owners: Cache<K>,
    queue: Workqueue<String>,
) {
    dependents.informer.add_index(UNCONTROLLED, |object: &D| {
        let namespace = object.meta().namespace.iter();
        namespace.filter(|_| ownership::controller(object.meta()).is_none()).cloned().collect()
    });
    dependents.informer.add_handler(move |delta: &Delta<D>| {
        let (old, new) = delta.old_and_new();
        let [old, new] = [old, new].map(|object| object.map(|object| D::meta(object)));
        let namespace = D::meta(delta.object()).namespace.as_deref().unwrap_or_default();
        for owner in [old, new].into_iter().flatten().filter_map(ownership::controller) {
            if GroupKind::new(&K::api_version(&()), &K::kind(&())).matches(owner) {
                queue.add(format!("{namespace}/{}", owner.name));
            }
        }
        let [old_orphan, new_orphan] = [old, new].map(|meta| {
            meta.filter(|meta| ownership::controller(meta).is_none()).map(|meta| &meta.labels)
        });
        if new_orphan.is_some() && new_orphan != old_orphan {
            for owner in owners.by_index(BY_NAMESPACE, namespace) {
                queue.add(object_key(K::meta(&owner)));
            }
        }
    });
}

/// Returns the cached objects that `owner` owns or might adopt, sorted by name.
pub(super) fn list_cached<D: Namespaced>(cache: &Cache<D>, owner: &ObjectMeta) -> Vec<Arc<D>> {
    let namespace = owner.namespace.as_deref().unwrap_or_default();
    let mut found =
        cache.by_indexes([(BY_OWNER, ownership::uid(owner)), (UNCONTROLLED, namespace)]);
    found.retain(|object| D::meta(object).namespace == owner.namespace);
    deduplicate(found)
}

/// Sorts by name and keeps the first object of each name.
fn deduplicate<D: Namespaced>(mut objects: Vec<Arc<D>>) -> Vec<Arc<D>> {
    objects.sort_by(|left, right| D::meta(left).name.cmp(&D::meta(right).name));
    objects.dedup_by(|left, right| D::meta(left).name == D::meta(right).name);
    objects
}

/// Reads the current versions of an owner and its dependents. Returns `None` if the owner is gone
/// or its spec has changed, in which case its watch event causes another sync.
pub(super) async fn refresh<K: Namespaced, D: Namespaced>(
    context: &Context,
    owner: &K,
    selector: &LabelSelector,
    mut cached: Vec<Arc<D>>,
) -> Result<Option<(K, Vec<Arc<D>>)>, Error> {
    // The reconciler applies the rest of the selector.
    let labels = selector.match_labels.iter().flatten();
    let terms: Vec<String> = labels.map(|(key, value)| format!("{key}={value}")).collect();
    let parameters = ListParams::default().labels(&terms.join(","));
    let listed = context.api::<D>(owner).list(&parameters).await?;
    // The list lacks the objects to release.
    cached
        .retain(|object| !label_selector::matches(Some(selector), D::meta(object).labels.as_ref()));
    let dependents = deduplicate(listed.items.into_iter().map(Arc::new).chain(cached).collect());
    // Read the owner last, so that it cannot adopt what its own deletion has just orphaned.
    let current = context.api::<K>(owner).get_opt(&owner.name_any()).await?;
    let identify = |owner: &K| (owner.uid(), owner.meta().generation);
    let current = current.filter(|current| identify(current) == identify(owner));
    Ok(current.map(|current| (current, dependents)))
}

/// Adds the reference to `owner` to the objects in `adopt`, and removes it from those in `release`.
///
/// # Errors
///
/// Fails if an object has changed since it was read, or a request fails.
pub(super) async fn update_ownership<D: Namespaced>(
    api: &Api<D>,
    owner: &OwnerReference,
    adopt: &[ObjectRef],
    release: &[ObjectRef],
) -> Result<(), Error> {
    for object in adopt {
        let patch = Patch::Strategic(json!({"metadata": {
            "uid": object.uid,
            "resourceVersion": object.resource_version,
            "ownerReferences": [owner],
        }}));
        metadata_only::patch(api, &object.name, FIELD_MANAGER, &patch).await?;
    }
    for object in release {
        writes::drop_owners(api, object, std::slice::from_ref(&owner.uid), &[]).await?;
    }
    Ok(())
}
