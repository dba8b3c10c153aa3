//! The namespace controller, which empties and finalizes terminating namespaces (spec/jobs.md 8,
//! spec/api.md 6.6).
//!
//! Pods are deleted first, so that running Pods keep the objects they use. Conditions report the
//! remaining content, and the namespace is finalized only once it is empty.

use std::sync::Arc;

use futures::future::join_all;
use k8s_openapi::api::{
    batch::v1::Job,
    core::v1::{Namespace, Pod},
};
use kube::{
    Client,
    api::{ListParams, PostParams, PropagationPolicy},
};
use piecework_api::{owner::GroupKind, pod::phase};
use piecework_client::{
    Api,
    clock::Clock,
    informer::{Cache, Delta},
    metadata_only,
    patch::{Patch, is_conflict, is_not_found, patch_status},
    workqueue::Workqueue,
};
use piecework_reconcile::{
    namespace::{
        RemainingObjects, blocks_content_deletion, compute_conditions, has_overdue_finalizers,
    },
    ownership::ObjectRef,
};
use serde_json::json;

use crate::{
    Tasks,
    informers::{
        Informers,
        definitions::{self, CustomResourceDefinition},
    },
    limits,
    registry::{self, ServedKind},
    worker::{CONFLICT_RETRY, Requeue, run_workers},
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
        // Ignore the controller's own conditions, which would bypass the backoff.
        let is_known = matches!(delta, Delta::Updated { old, new }
            if is_terminating(old) && old.status != new.status);
        if is_terminating(namespace) && !is_known {
            handler_queue.add(namespace.metadata.name.clone().unwrap_or_default());
        }
    });
    // Only Jobs and Pods take time to delete.
    let handler_queue = queue.clone();
    let cache = namespaces.clone();
    informers.pods.informer.add_handler(move |delta: &Delta<Pod>| {
        enqueue_on_delete(
            &handler_queue,
            &cache,
            delta,
            delta.object().metadata.namespace.as_deref(),
        )
    });
    let handler_queue = queue.clone();
    let cache = namespaces.clone();
    informers.jobs.informer.add_handler(move |delta: &Delta<Job>| {
        enqueue_on_delete(
            &handler_queue,
            &cache,
            delta,
            delta.object().metadata.namespace.as_deref(),
        )
    });
    let controller = Arc::new(NamespaceController {
        client: client.clone(),
        clock: clock.clone(),
        namespaces,
        definitions: informers.definitions.cache.clone(),
    });
    tasks.spawn(async move {
        controller.namespaces.synced().await;
        let sync = move |name| controller.clone().sync(name);
        run_workers(queue, "namespace", limits::CLEANUP_WORKERS, sync).await;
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
    definitions: Cache<CustomResourceDefinition>,
}

/// What one pass over a namespace has left behind.
#[derive(Default)]
struct Progress {
    remaining: Vec<RemainingObjects>,
    errors: Vec<kube::Error>,
}

impl Progress {
    fn is_complete(&self) -> bool {
        self.remaining.is_empty() && self.errors.is_empty()
    }

    /// Records the finalizers of each remaining object of a kind.
    fn record(&mut self, kind: ServedKind, result: Result<Vec<Vec<String>>, kube::Error>) {
        match result {
            Ok(finalizers) if finalizers.is_empty() => {}
            Ok(finalizers) => self.remaining.push(RemainingObjects {
                resource: kind.resource.plural,
                group: kind.resource.group,
                finalizers,
            }),
            Err(error) => self.errors.push(error),
        }
    }
}

impl NamespaceController {
    async fn sync(self: Arc<Self>, name: String) -> Result<Requeue, kube::Error> {
        if !self.namespaces.get(&name).is_some_and(|namespace| is_terminating(&namespace)) {
            return Ok(Requeue::No);
        }
        let namespaces: Api<Namespace> = Api::all(self.client.clone());
        let Some(mut namespace) = namespaces.get_opt(&name).await?.filter(is_terminating) else {
            return Ok(Requeue::No);
        };
        let Progress { remaining, mut errors } = self.delete_contents(&namespace).await?;
        let failures: Vec<String> = errors.iter().map(writes::format_error_message).collect();
        let old_conditions = namespace
            .status
            .as_ref()
            .and_then(|status| status.conditions.as_deref())
            .unwrap_or_default();
        if let Some(conditions) =
            compute_conditions(&remaining, &failures, old_conditions, self.clock.now())
        {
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
        if let Some(error) = errors.pop() {
            return Err(error);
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

    /// Deletes what can be deleted. Only Pods hold up the other kinds.
    async fn delete_contents(&self, namespace: &Namespace) -> Result<Progress, kube::Error> {
        let mut progress = Progress::default();
        for kind in registry::namespaced_kinds() {
            let result = self.delete_objects(namespace, &kind).await;
            let is_pod = kind.group_kind() == GroupKind::POD;
            progress.record(kind, result);
            if is_pod && !progress.is_complete() && self.has_blocking_pods(namespace).await? {
                return Ok(progress);
            }
        }
        let cached = definitions::list_cached_kinds(&self.definitions);
        self.delete_custom_objects(namespace, cached.clone(), &mut progress).await;
        if progress.is_complete() {
            // The cache may lack a definition that was created a moment ago.
            let mut current = definitions::fetch_kinds(&self.client, &self.definitions).await?;
            current.retain(|kind| !cached.contains(kind));
            self.delete_custom_objects(namespace, current, &mut progress).await;
        }
        Ok(progress)
    }

    /// Handles the kinds concurrently, because any of them may wait for a dead webhook.
    async fn delete_custom_objects(
        &self,
        namespace: &Namespace,
        mut kinds: Vec<ServedKind>,
        progress: &mut Progress,
    ) {
        kinds.retain(|kind| kind.is_namespaced);
        for batch in kinds.chunks(limits::REQUESTS_PER_STAGE) {
            let requests: Vec<_> =
                batch.iter().map(|kind| self.delete_objects(namespace, kind)).collect();
            let results = join_all(requests).await;
            for (kind, result) in batch.iter().zip(results) {
                progress.record(kind.clone(), result);
            }
        }
    }

    /// Deletes the objects of one kind, and returns the finalizers of each that remains.
    async fn delete_objects(
        &self,
        namespace: &Namespace,
        kind: &ServedKind,
    ) -> Result<Vec<Vec<String>>, kube::Error> {
        let name = namespace.metadata.name.as_deref().unwrap_or_default();
        let api = kind.api(&self.client, Some(name));
        let mut objects = kind.list(&self.client, Some(name)).await?.0;
        for object in &objects {
            if has_overdue_finalizers(&namespace.metadata, object, self.clock.now()) {
                let ObjectRef { name, uid, .. } = ObjectRef::from_meta(object);
                let patch = Patch::Merge(json!({"metadata": {"uid": uid, "finalizers": null}}));
                metadata_only::patch(&api, &name, FIELD_MANAGER, &patch).await?;
            }
        }
        let to_delete: Vec<ObjectRef> = objects
            .iter()
            .filter(|meta| meta.deletion_timestamp.is_none())
            .map(ObjectRef::from_meta)
            .collect();
        let namespaces: Api<Namespace> = Api::all(self.client.clone());
        // The namespace may have been force-deleted and recreated in the meantime.
        if !to_delete.is_empty()
            && namespaces
                .get_opt(name)
                .await?
                .is_some_and(|current| current.metadata.uid == namespace.metadata.uid)
        {
            for batch in to_delete.chunks(limits::REQUESTS_PER_STAGE) {
                let requests: Vec<_> = batch
                    .iter()
                    .map(|object| writes::delete(&api, object, PropagationPolicy::Background))
                    .collect();
                writes::run_all(requests).await?;
            }
            objects = kind.list(&self.client, Some(name)).await?.0;
        }
        Ok(objects.into_iter().map(|meta| meta.finalizers.unwrap_or_default()).collect())
    }

    async fn has_blocking_pods(&self, namespace: &Namespace) -> Result<bool, kube::Error> {
        let name = namespace.metadata.name.as_deref().unwrap_or_default();
        let api: Api<Pod> = Api::namespaced(self.client.clone(), name);
        let pods = api.list(&ListParams::default()).await?.items;
        Ok(pods.iter().any(|pod| blocks_content_deletion(&pod.metadata, phase(pod))))
    }
}
