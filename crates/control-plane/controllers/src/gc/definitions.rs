//! The controller that empties and finalizes deleted CustomResourceDefinitions
//! (spec/custom-resources.md 7).

use std::{collections::BTreeMap, sync::Arc};

use jiff::Timestamp;
use kube::{Client, Error};
use parking_lot::Mutex;
use piecework_api::custom::CLEANUP_FINALIZER;
use piecework_client::{
    Api,
    clock::Clock,
    informer::{Cache, Delta, object_key},
    metadata_only,
    patch::{Patch, is_conflict},
    workqueue::Workqueue,
};
use piecework_reconcile::{
    definition::{
        CleanupStep, compute_conditions, find_unserved_storage, needs_cleanup, reconcile,
    },
    ownership::ObjectRef,
};
use serde_json::json;

use super::kinds::KindCaches;
use crate::{
    Tasks,
    informers::{Informers, definitions::CustomResourceDefinition},
    limits,
    registry::ServedKind,
    worker::{CONFLICT_RETRY, Requeue, run_workers},
    writes::{self, FIELD_MANAGER},
};

pub(super) fn start(
    informers: &mut Informers,
    client: &Client,
    clock: &Arc<dyn Clock>,
    kinds: Arc<KindCaches>,
    tasks: &mut Tasks,
) {
    let queue: Workqueue<String> = Workqueue::new(CONFLICT_RETRY);
    let handler_queue = queue.clone();
    informers.definitions.informer.add_handler(move |delta: &Delta<CustomResourceDefinition>| {
        if needs_cleanup(delta.object()) {
            handler_queue.add(object_key(&delta.object().metadata));
        }
    });
    let controller = Arc::new(DefinitionController {
        client: client.clone(),
        clock: clock.clone(),
        api: Api::all(client.clone()),
        definitions: informers.definitions.cache.clone(),
        kinds,
        waiting_since: Mutex::default(),
    });
    tasks.spawn(async move {
        controller.kinds.synced().await;
        let sync = move |name| controller.clone().sync(name);
        run_workers(queue, "definition", limits::CLEANUP_WORKERS, sync).await;
    });
}

struct DefinitionController {
    client: Client,
    clock: Arc<dyn Clock>,
    api: Api<CustomResourceDefinition>,
    definitions: Cache<CustomResourceDefinition>,
    kinds: Arc<KindCaches>,
    /// When each definition began to wait for dependents, by name.
    waiting_since: Mutex<BTreeMap<String, Timestamp>>,
}

impl DefinitionController {
    async fn sync(self: Arc<Self>, name: String) -> Result<Requeue, Error> {
        let since = self.waiting_since.lock().remove(&name);
        let Some(definition) = self.definitions.get(&name).filter(|found| needs_cleanup(found))
        else {
            return Ok(Requeue::No);
        };
        let result = self.clean_up(&definition, since).await;
        if let Err(error) = &result
            && !is_conflict(error)
        {
            self.report(&definition, Some(&writes::format_error_message(error))).await?;
        }
        result
    }

    async fn clean_up(
        &self,
        definition: &CustomResourceDefinition,
        since: Option<Timestamp>,
    ) -> Result<Requeue, Error> {
        let target = ObjectRef::from_meta(&definition.metadata);
        let kind = ServedKind::from_definition(definition)
            .filter(|_| find_unserved_storage(definition).is_none());
        let objects = match &kind {
            Some(kind) => kind.list(&self.client, None).await?.0,
            None => Vec::new(),
        };
        let now = self.clock.now();
        let since = since.unwrap_or(now);
        let has_dependents = kind.as_ref().is_some_and(|kind| self.kinds.may_have_dependents(kind));
        match reconcile(definition, &objects, has_dependents.then_some(since), now) {
            CleanupStep::ServeVersion(index) => {
                let path = format!("/spec/versions/{index}/served");
                let version = &target.resource_version;
                let patch = Patch::Json(json!([
                    {"op": "add", "path": "/metadata/resourceVersion", "value": version},
                    {"op": "add", "path": path, "value": true},
                ]));
                metadata_only::patch(&self.api, &target.name, FIELD_MANAGER, &patch).await?;
                Ok(Requeue::No)
            }
            CleanupStep::DeleteObjects(objects) => {
                // The definition may have been force-deleted and recreated before the list.
                let current = self.api.get_metadata_opt(&target.name).await?;
                if let Some(kind) = &kind
                    && current.is_some_and(|found| found.metadata.uid == definition.metadata.uid)
                {
                    for batch in objects.chunks(limits::REQUESTS_PER_STAGE) {
                        let requests: Vec<_> =
                            batch.iter().map(|object| self.delete(kind, object)).collect();
                        writes::run_all(requests).await?;
                    }
                }
                Ok(Requeue::After(limits::CONFLICT_RETRY_BASE))
            }
            CleanupStep::WaitForFinalizers => {
                self.report(definition, None).await?;
                Ok(Requeue::After(limits::RETRY_BASE))
            }
            CleanupStep::WaitForDependents => {
                self.waiting_since.lock().insert(target.name, since);
                Ok(Requeue::After(limits::GC_RECHECK_PERIOD))
            }
            CleanupStep::RemoveFinalizer => {
                writes::remove_finalizer(&self.api, &target, CLEANUP_FINALIZER, true).await?;
                Ok(Requeue::No)
            }
        }
    }

    async fn delete(&self, kind: &ServedKind, object: &ObjectRef) -> Result<(), Error> {
        let api = kind.api(&self.client, Some(&object.namespace));
        writes::delete_with_own_policy(&api, object).await.map(drop)
    }

    async fn report(
        &self,
        definition: &CustomResourceDefinition,
        error: Option<&str>,
    ) -> Result<(), Error> {
        let Some(conditions) = compute_conditions(definition, error) else { return Ok(()) };
        let patch = Patch::Merge(json!({
            "metadata": {"resourceVersion": definition.metadata.resource_version},
            "status": {"conditions": conditions},
        }));
        let name = object_key(&definition.metadata);
        metadata_only::patch_status(&self.api, &name, FIELD_MANAGER, &patch).await.map(drop)
    }
}
