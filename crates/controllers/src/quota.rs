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
    informers::Informers,
    limits, registry,
    worker::{CONFLICT_RETRY, Requeue, run_worker},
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
    let controller = Arc::new(QuotaController {
        client: client.clone(),
        clock: clock.clone(),
        quotas: informers.quotas.cache.clone(),
    });
    tasks.spawn(async move {
        controller.quotas.synced().await;
        run_worker(queue, "quota", |key| controller.sync(key)).await;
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
}

#[derive(Debug, thiserror::Error)]
enum SyncError {
    #[error(transparent)]
    Request(#[from] kube::Error),
    #[error("failed to convert an object: {0}")]
    Json(#[from] serde_json::Error),
}

impl QuotaController {
    async fn sync(&self, key: String) -> Result<Requeue, SyncError> {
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
        quota["status"] = quota::build_status(&quota, &used);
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
        Ok(Requeue::After(limits::QUOTA_RESYNC_PERIOD))
    }

    /// Lists only the data needed for counting, since a namespace may have a hundred thousand
    /// finished Jobs and Pods.
    async fn list(
        &self,
        quota: &Value,
        namespace: &str,
        kind: &Kind,
    ) -> Result<Vec<Value>, SyncError> {
        let api: Api<DynamicObject> =
            Api::namespaced_with(self.client.clone(), namespace, &registry::resource(kind));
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
