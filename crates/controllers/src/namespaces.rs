//! Empties namespaces that are being deleted and then lets them go (spec/jobs.md 8, spec/api.md 6.6).
//!
//! In: namespaces in phase Terminating. Out: deletions of everything in them, Pods first, conditions that say what is left, then `PUT
//! finalize`. Never: finalizes one in which anything is left; takes anything from under a Pod that runs.

use crate::{
    Tasks,
    informers::Informers,
    limits, registry,
    worker::{Again, CATCH_UP, work},
    writes::{self, FIELD_MANAGER},
};
use k8s_openapi::api::{
    batch::v1::Job,
    core::v1::{Namespace, Pod},
};
use kube::{
    Client,
    api::{ListParams, PostParams, PropagationPolicy},
    core::DynamicObject,
};
use piecework_client::Api;
use piecework_client::{
    clock::Clock,
    informer::{Cache, Delta},
    patch::{Patch, is_conflict, is_not_found, patch_status},
    workqueue::Workqueue,
};
use piecework_reconcile::{
    namespace::{Left, conditions, others_wait_for},
    ownership::ObjectRef,
};
use serde_json::json;
use std::sync::Arc;

/// `spec.finalizers` entry that this controller takes away.
const FINALIZER: &str = "kubernetes";

pub(crate) fn start(informers: &mut Informers, client: &Client, clock: &Arc<dyn Clock>, tasks: &mut Tasks) {
    let queue: Workqueue<String> = Workqueue::new(CATCH_UP);
    let namespaces = informers.namespaces.cache.clone();
    let added = queue.clone();
    informers.namespaces.informer.add_handler(move |delta: &Delta<Namespace>| {
        let namespace = delta.object();
        if terminating(namespace) {
            added.add(namespace.metadata.name.clone().unwrap_or_default());
        }
    });
    // Jobs and Pods may take their time; everything else goes at once.
    let (emptied, known) = (queue.clone(), namespaces.clone());
    informers
        .pods
        .informer
        .add_handler(move |delta: &Delta<Pod>| wake(&emptied, &known, delta, delta.object().metadata.namespace.as_deref()));
    let (emptied, known) = (queue.clone(), namespaces.clone());
    informers
        .jobs
        .informer
        .add_handler(move |delta: &Delta<Job>| wake(&emptied, &known, delta, delta.object().metadata.namespace.as_deref()));
    let shell = Arc::new(Shell { client: client.clone(), clock: clock.clone(), namespaces });
    tasks.spawn(async move {
        shell.namespaces.synced().await;
        work(queue, "namespace", |key| shell.sync(key)).await;
    });
}

fn wake<K>(queue: &Workqueue<String>, namespaces: &Cache<Namespace>, delta: &Delta<K>, namespace: Option<&str>) {
    let Some(namespace) = namespace.filter(|_| matches!(delta, Delta::Deleted(_))) else { return };
    if namespaces.get(namespace).is_some_and(|namespace| terminating(&namespace)) {
        queue.add(namespace.to_owned());
    }
}

fn terminating(namespace: &Namespace) -> bool {
    namespace.metadata.deletion_timestamp.is_some()
}

struct Shell {
    client: Client,
    clock: Arc<dyn Clock>,
    namespaces: Cache<Namespace>,
}

impl Shell {
    async fn sync(&self, name: String) -> Result<Again, kube::Error> {
        if !self.namespaces.get(&name).is_some_and(|namespace| terminating(&namespace)) {
            return Ok(Again::No);
        }
        let namespaces: Api<Namespace> = Api::all(self.client.clone());
        let Some(mut namespace) = namespaces.get_opt(&name).await?.filter(terminating) else { return Ok(Again::No) };
        let mut left = Vec::new();
        for resource in registry::contents().into_iter().map(registry::resource) {
            let api: Api<DynamicObject> = Api::namespaced_with(self.client.clone(), &name, &resource);
            let listed = api.list_metadata(&ListParams::default()).await?.items.into_iter().map(|object| object.metadata);
            let staying: Vec<ObjectRef> =
                listed.filter(|meta| meta.deletion_timestamp.is_none()).map(|meta| ObjectRef::of(&meta)).collect();
            // Somebody may have forced its end meanwhile, and made another of that name.
            if !staying.is_empty() && namespaces.get_opt(&name).await?.is_none_or(|now| now.metadata.uid != namespace.metadata.uid) {
                return Ok(Again::No);
            }
            for some in staying.chunks(crate::limits::REQUESTS_PER_STAGE) {
                writes::each(some.iter().map(|object| writes::delete(&api, object, PropagationPolicy::Background)).collect()).await?;
            }
            let pods = resource.kind == "Pod" && resource.group.is_empty();
            let (finalizers, wait) = if pods { self.pods(&name).await? } else { (finalizers(&api).await?, false) };
            if !finalizers.is_empty() {
                left.push(Left { resource: resource.plural, group: resource.group, finalizers });
            }
            if wait {
                break;
            }
        }
        let known = namespace.status.as_ref().and_then(|status| status.conditions.as_deref()).unwrap_or_default();
        if let Some(conditions) = conditions(&left, known, self.clock.now()) {
            // Not to another of that name, which would then be finalized in its place.
            let document = Patch::Merge(json!({"metadata": {"uid": namespace.metadata.uid}, "status": {"conditions": conditions}}));
            namespace = match patch_status(&namespaces, &name, FIELD_MANAGER, &document).await {
                Err(error) if is_not_found(&error) => return Ok(Again::No),
                written => written?,
            };
        }
        if !left.is_empty() {
            // Whatever is left wakes this again when it goes; the delay is for kinds that are not watched.
            return Ok(Again::After(limits::RETRY_BASE));
        }
        if let Some(finalizers) = namespace.spec.as_mut().and_then(|spec| spec.finalizers.as_mut()) {
            finalizers.retain(|finalizer| finalizer != FINALIZER);
        }
        match namespaces.replace_subresource("finalize", &name, &PostParams::default(), &namespace).await {
            Err(error) if is_not_found(&error) => Ok(Again::No),
            Err(error) if is_conflict(&error) => Ok(Again::After(limits::CATCH_UP_BASE)),
            outcome => outcome.map(|_| Again::No),
        }
    }

    /// The finalizers of each Pod that is left, and whether the other objects have to wait for one of them.
    async fn pods(&self, namespace: &str) -> Result<(Vec<Vec<String>>, bool), kube::Error> {
        let pods = Api::<Pod>::namespaced(self.client.clone(), namespace).list(&ListParams::default()).await?.items;
        let wait = pods.iter().any(|pod| {
            let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or_default();
            others_wait_for(&pod.metadata, phase)
        });
        Ok((pods.into_iter().map(|pod| pod.metadata.finalizers.unwrap_or_default()).collect(), wait))
    }
}

/// Those of each object that is left.
async fn finalizers(api: &Api<DynamicObject>) -> Result<Vec<Vec<String>>, kube::Error> {
    let left = api.list_metadata(&ListParams::default()).await?.items.into_iter();
    Ok(left.map(|object| object.metadata.finalizers.unwrap_or_default()).collect())
}
