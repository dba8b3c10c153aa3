//! The namespace controller, which empties and finalizes terminating namespaces (spec/jobs.md 8,
//! spec/api.md 6.6).
//!
//! Pods are deleted first, so that running Pods keep the objects they use. Conditions report the
//! remaining content, and the namespace is finalized only once it is empty.

use std::sync::Arc;

use k8s_openapi::api::{
    batch::v1::Job,
    core::v1::{Namespace, Pod},
};
use kube::{
    Client,
    api::{ListParams, PostParams, PropagationPolicy},
    core::DynamicObject,
};
use piecework_client::{
    Api,
    clock::Clock,
    informer::{Cache, Delta},
    patch::{Patch, is_conflict, is_not_found, patch_status},
    workqueue::Workqueue,
};
use piecework_reconcile::{
    namespace::{RemainingObjects, blocks_content_deletion, compute_conditions},
    ownership::ObjectRef,
};
use serde_json::json;

use crate::{
    Tasks,
    informers::Informers,
    limits, registry,
    worker::{CONFLICT_RETRY, Requeue, run_worker},
    writes::{self, FIELD_MANAGER},
};

/// The `spec.finalizers` entry that this controller removes.
const FINALIZER: &str = "kubernetes";

pub(crate) fn start(
    informers: &mut Informers,
    client: &Client,
    clock: &Arc<dyn Clock>,
    tasks: &mut Tasks,
) {
    let queue: Workqueue<String> = Workqueue::new(CONFLICT_RETRY);
    let namespaces = informers.namespaces.cache.clone();
    let handler_queue = queue.clone();
    informers.namespaces.informer.add_handler(move |delta: &Delta<Namespace>| {
        let namespace = delta.object();
        if is_terminating(namespace) {
            handler_queue.add(namespace.metadata.name.clone().unwrap_or_default());
        }
    });
    // Only Jobs and Pods take time to delete.
    let (handler_queue, cache) = (queue.clone(), namespaces.clone());
    informers.pods.informer.add_handler(move |delta: &Delta<Pod>| {
        enqueue_on_delete(
            &handler_queue,
            &cache,
            delta,
            delta.object().metadata.namespace.as_deref(),
        )
    });
    let (handler_queue, cache) = (queue.clone(), namespaces.clone());
    informers.jobs.informer.add_handler(move |delta: &Delta<Job>| {
        enqueue_on_delete(
            &handler_queue,
            &cache,
            delta,
            delta.object().metadata.namespace.as_deref(),
        )
    });
    let controller =
        Arc::new(NamespaceController { client: client.clone(), clock: clock.clone(), namespaces });
    tasks.spawn(async move {
        controller.namespaces.synced().await;
        run_worker(queue, "namespace", |key| controller.sync(key)).await;
    });
}

fn enqueue_on_delete<K>(
    queue: &Workqueue<String>,
    namespaces: &Cache<Namespace>,
    delta: &Delta<K>,
    namespace: Option<&str>,
) {
    let Some(namespace) = namespace.filter(|_| matches!(delta, Delta::Deleted(_))) else { return };
    if namespaces.get(namespace).is_some_and(|namespace| is_terminating(&namespace)) {
        queue.add(namespace.to_owned());
    }
}

fn is_terminating(namespace: &Namespace) -> bool {
    namespace.metadata.deletion_timestamp.is_some()
}

struct NamespaceController {
    client: Client,
    clock: Arc<dyn Clock>,
    namespaces: Cache<Namespace>,
}

impl NamespaceController {
    async fn sync(&self, name: String) -> Result<Requeue, kube::Error> {
        if !self.namespaces.get(&name).is_some_and(|namespace| is_terminating(&namespace)) {
            return Ok(Requeue::No);
        }
        let namespaces: Api<Namespace> = Api::all(self.client.clone());
        let Some(mut namespace) = namespaces.get_opt(&name).await?.filter(is_terminating) else {
            return Ok(Requeue::No);
        };
        let mut remaining = Vec::new();
        for resource in registry::namespaced_kinds().into_iter().map(registry::resource) {
            let api: Api<DynamicObject> =
                Api::namespaced_with(self.client.clone(), &name, &resource);
            let listed = api
                .list_metadata(&ListParams::default())
                .await?
                .items
                .into_iter()
                .map(|object| object.metadata);
            let to_delete: Vec<ObjectRef> = listed
                .filter(|meta| meta.deletion_timestamp.is_none())
                .map(|meta| ObjectRef::from_meta(&meta))
                .collect();
            // The namespace may have been force-deleted and recreated in the meantime.
            if !to_delete.is_empty()
                && namespaces
                    .get_opt(&name)
                    .await?
                    .is_none_or(|current| current.metadata.uid != namespace.metadata.uid)
            {
                return Ok(Requeue::No);
            }
            for batch in to_delete.chunks(crate::limits::REQUESTS_PER_STAGE) {
                writes::run_all(
                    batch
                        .iter()
                        .map(|object| writes::delete(&api, object, PropagationPolicy::Background))
                        .collect(),
                )
                .await?;
            }
            let is_pod = resource.kind == "Pod" && resource.group.is_empty();
            let (finalizers, must_wait) = if is_pod {
                self.list_remaining_pods(&name).await?
            } else {
                (list_finalizers(&api).await?, false)
            };
            if !finalizers.is_empty() {
                remaining.push(RemainingObjects {
                    resource: resource.plural,
                    group: resource.group,
                    finalizers,
                });
            }
            if must_wait {
                break;
            }
        }
        let old_conditions = namespace
            .status
            .as_ref()
            .and_then(|status| status.conditions.as_deref())
            .unwrap_or_default();
        if let Some(conditions) = compute_conditions(&remaining, old_conditions, self.clock.now()) {
            // The UID precondition prevents finalizing a recreated namespace.
            let document = Patch::Merge(json!({
                "metadata": {"uid": namespace.metadata.uid},
                "status": {"conditions": conditions},
            }));
            namespace = match patch_status(&namespaces, &name, FIELD_MANAGER, &document).await {
                Err(error) if is_not_found(&error) => return Ok(Requeue::No),
                result => result?,
            };
        }
        if !remaining.is_empty() {
            // Job and Pod deletions trigger a sync. Poll for the other kinds.
            return Ok(Requeue::After(limits::RETRY_BASE));
        }
        if let Some(finalizers) = namespace.spec.as_mut().and_then(|spec| spec.finalizers.as_mut())
        {
            finalizers.retain(|finalizer| finalizer != FINALIZER);
        }
        match namespaces
            .replace_subresource("finalize", &name, &PostParams::default(), &namespace)
            .await
        {
            Err(error) if is_not_found(&error) => Ok(Requeue::No),
            Err(error) if is_conflict(&error) => Ok(Requeue::After(limits::CONFLICT_RETRY_BASE)),
            outcome => outcome.map(|_| Requeue::No),
        }
    }

    /// Returns the finalizers of each remaining Pod, and whether deleting other kinds must wait.
    async fn list_remaining_pods(
        &self,
        namespace: &str,
    ) -> Result<(Vec<Vec<String>>, bool), kube::Error> {
        let pods = Api::<Pod>::namespaced(self.client.clone(), namespace)
            .list(&ListParams::default())
            .await?
            .items;
        let must_wait = pods.iter().any(|pod| {
            let phase =
                pod.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or_default();
            blocks_content_deletion(&pod.metadata, phase)
        });
        Ok((
            pods.into_iter().map(|pod| pod.metadata.finalizers.unwrap_or_default()).collect(),
            must_wait,
        ))
    }
}

/// Returns the finalizers of each remaining object.
async fn list_finalizers(api: &Api<DynamicObject>) -> Result<Vec<Vec<String>>, kube::Error> {
    let remaining = api.list_metadata(&ListParams::default()).await?.items.into_iter();
    Ok(remaining.map(|object| object.metadata.finalizers.unwrap_or_default()).collect())
}
