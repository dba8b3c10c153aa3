//! The ResourceQuota controller, which recomputes usage.
//!
//! Objects are listed from the API server after the quota is read, and the write conflicts if
//! anything was charged in between. After that, the API server maintains `status.used`
//! transactionally. Periodic resyncs cover requests that started before the quota existed and Pods
//! on lost nodes.

use std::sync::Arc;

use k8s_openapi::api::core::v1::ResourceQuota;
use kube::{
    Client,
    api::ListParams,
    core::{ApiResource, DynamicObject},
};
use piecework_api::{
    admission::{
        pod_resources::{self, Amounts},
        quota,
    },
    kinds::{self, Kind},
    quantity::Quantity,
};
use piecework_client::{
    Api,
    clock::Clock,
    informer::{Cache, Delta, object_key},
    workqueue::Workqueue,
};
use piecework_json::Value;

use crate::{
    Tasks,
    informers::{
        Informers,
        definitions::{self, CustomResourceDefinition},
    },
    limits,
    registry::ServedKind,
    worker::{CONFLICT_RETRY, Requeue, run_workers},
    writes,
};

pub(crate) fn start(
    informers: &mut Informers,
    client: &Client,
    clock: &Arc<dyn Clock>,
    tasks: &mut Tasks,
) {
    let queue: Workqueue<String> = Workqueue::new(CONFLICT_RETRY);
    let handler_queue = queue.clone();
    informers.quotas.informer.add_handler(move |delta: &Delta<ResourceQuota>| {
        let needs_sync = match delta {
            Delta::Added(_) => true,
            // Ignore usage changes. A recount that conflicts with one is retried with backoff.
            Delta::Updated { old, new } => {
                old.spec != new.spec || (is_enforced(old) && !is_enforced(new))
            }
            Delta::Deleted(_) => false,
        };
        if needs_sync {
            handler_queue.add(object_key(&delta.object().metadata));
        }
    });
    let handler_queue = queue.clone();
    let quotas = informers.quotas.cache.clone();
    informers.definitions.informer.add_handler(move |delta: &Delta<CustomResourceDefinition>| {
        let name = format!("count/{}", object_key(&delta.object().metadata));
        for quota in quotas.list() {
            let hard = quota.spec.as_ref().and_then(|spec| spec.hard.as_ref());
            if hard.is_some_and(|hard| hard.contains_key(&name)) {
                handler_queue.add(object_key(&quota.metadata));
            }
        }
    });
    let controller = Arc::new(QuotaController {
        client: client.clone(),
        clock: clock.clone(),
        quotas: informers.quotas.cache.clone(),
        definitions: informers.definitions.cache.clone(),
    });
    tasks.spawn(async move {
        controller.quotas.synced().await;
        let sync = move |key| controller.clone().sync(key);
        run_workers(queue, "quota", limits::POLICY_WORKERS, sync).await;
    });
}

/// Returns `true` if `status.hard` matches `spec.hard`.
fn is_enforced(quota: &ResourceQuota) -> bool {
    quota.spec.as_ref().and_then(|spec| spec.hard.as_ref())
        == quota.status.as_ref().and_then(|status| status.hard.as_ref())
}

struct QuotaController {
    client: Client,
    clock: Arc<dyn Clock>,
    quotas: Cache<ResourceQuota>,
    definitions: Cache<CustomResourceDefinition>,
}

#[derive(Debug, thiserror::Error)]
enum SyncError {
    #[error(transparent)]
    Request(#[from] kube::Error),
    #[error("failed to convert an object: {0}")]
    Json(#[from] serde_json::Error),
}

impl QuotaController {
    async fn sync(self: Arc<Self>, key: String) -> Result<Requeue, SyncError> {
        let Some(cached) = self.quotas.get(&key) else { return Ok(Requeue::No) };
        let namespace = cached.metadata.namespace.clone().unwrap_or_default();
        let name = cached.metadata.name.clone().unwrap_or_default();
        let quotas: Api<DynamicObject> = Api::namespaced_with(
            self.client.clone(),
            &namespace,
            &ApiResource::erase::<ResourceQuota>(&()),
        );
        let Some(current) = quotas.get_opt(&name).await? else { return Ok(Requeue::No) };
        let current = piecework_codec::to_value(&current)?;
        let mut quota = current.clone();
        let mut used = Amounts::new();
        for kind in kinds::preferred_kinds().filter(|kind| quota::may_count(&current, kind)) {
            let objects = self.list(&current, &namespace, kind).await?;
            if kind.kind == "Pod" {
                quota::release_overdue_pods(&mut quota, &objects, self.clock.now());
            }
            for object in &objects {
                pod_resources::add(
                    &mut used,
                    &quota::compute_charged_usage(&quota, kind, Some(object)),
                );
            }
        }
        let mut failures = Vec::new();
        for (name, kind) in self.fetch_custom_kinds(&current).await? {
            match kind.list(&self.client, Some(&namespace)).await {
                Ok((objects, _)) => {
                    let count = i64::try_from(objects.len()).unwrap_or(i64::MAX);
                    used.insert(name, Quantity::from_value(count));
                }
                Err(error) => failures.push((name, error)),
            }
        }
        quota["status"] = quota::build_status(&quota, &used);
        for (name, _) in &failures {
            restore_usage(&mut quota, &current, name);
        }
        if quota != current {
            let updated: DynamicObject = piecework_codec::from_value(&quota)?;
            let stored: DynamicObject =
                quotas.replace_status(&name, &writes::post_params(), &updated).await?;
            // Recount after requests that predate the quota have finished. Compare versions,
            // because the server drops empty fields and the write may be a no-op.
            if stored.metadata.resource_version != updated.metadata.resource_version {
                return Ok(Requeue::After(limits::RETRY_BASE));
            }
        }
        match failures.pop() {
            Some((_, error)) => Err(error.into()),
            None => Ok(Requeue::After(limits::QUOTA_RESYNC_PERIOD)),
        }
    }

    /// Returns the custom kinds that the quota counts, with the name of each limit. A stale cache
    /// would reset the usage of a new kind.
    async fn fetch_custom_kinds(
        &self,
        quota: &Value,
    ) -> Result<Vec<(String, ServedKind)>, kube::Error> {
        if !quota::may_count_custom_kinds(quota) {
            return Ok(Vec::new());
        }
        let hard = quota::parse_hard_limits(quota);
        let kinds = definitions::fetch_kinds(&self.client, &self.definitions).await?;
        let named =
            kinds.into_iter().map(|kind| (format!("count/{}", kind.format_resource()), kind));
        Ok(named.filter(|(name, kind)| kind.is_namespaced && hard.contains_key(name)).collect())
    }

    /// Lists only the data needed for counting, since a namespace may have a hundred thousand
    /// finished Jobs and Pods.
    async fn list(
        &self,
        quota: &Value,
        namespace: &str,
        kind: &Kind,
    ) -> Result<Vec<Value>, SyncError> {
        let api = ServedKind::from_built_in(kind).api(&self.client, Some(namespace));
        let unfiltered = ListParams::default();
        let params = match &*kind.kind {
            "Pod" if !quota::counts_terminal_pods(quota) => {
                unfiltered.fields("status.phase!=Succeeded,status.phase!=Failed")
            }
            "Pod" | "PersistentVolumeClaim" | "Service" => unfiltered,
            // Only the number of objects matters.
            _ => return Ok(vec![Value::Null; api.list_metadata(&unfiltered).await?.items.len()]),
        };
        Ok(api
            .list(&params)
            .await?
            .items
            .iter()
            .map(piecework_codec::to_value)
            .collect::<Result<_, _>>()?)
    }
}

/// Keeps the usage of a kind that cannot be listed. If there is none, admission counts the objects.
fn restore_usage(quota: &mut Value, stored: &Value, name: &str) {
    let used = &mut quota["status"]["used"];
    if let Some(amount) = stored["status"]["used"].get(name) {
        used[name] = amount.clone();
    } else if let Some(used) = used.as_object_mut() {
        used.remove(name);
    }
}

/// Returns `true` if the limits themselves changed or were removed, and not just the usage.
pub(crate) fn has_changed_limits(delta: &Delta<ResourceQuota>) -> bool {
    let limits =
        |quota: &ResourceQuota| quota.status.as_ref().and_then(|status| status.hard.clone());
    match delta {
        Delta::Added(_) => false,
        Delta::Updated { old, new } => old.spec != new.spec || limits(old) != limits(new),
        Delta::Deleted(_) => true,
    }
}

/// Returns `true` if a rejected creation may now succeed.
pub(crate) fn has_more_capacity(delta: &Delta<ResourceQuota>) -> bool {
    let value =
        |quota: &Arc<ResourceQuota>| piecework_codec::to_value(&**quota).unwrap_or(Value::Null);
    match delta {
        Delta::Added(_) => false,
        Delta::Updated { old, new } => {
            (old.spec != new.spec || old.status != new.status)
                && quota::has_more_capacity(&value(old), Some(&value(new)))
        }
        Delta::Deleted(_) => true,
    }
}
