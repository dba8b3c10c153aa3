//! Counts what ResourceQuotas limit.
//!
//! In: new quotas and changed limits, the clock. Out: `status`, and a note of the Pods that do not count any more. Never: trusts a cache:
//! what is counted is listed after the quota was read, and the write fails when anything was charged in between. From then on the API
//! server keeps `status.used` right in the transactions that write objects; this shell comes back now and then for objects that were
//! created by requests which began before the quota existed, and for Pods of lost nodes.

use crate::{
    Tasks,
    informers::Informers,
    limits, registry,
    worker::{Again, CATCH_UP, work},
    writes,
};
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
use piecework_client::Api;
use piecework_client::{
    clock::Clock,
    informer::{Cache, Delta, object_key},
    workqueue::Workqueue,
};
use piecework_json::Value;
use std::sync::Arc;

pub(crate) fn start(informers: &mut Informers, client: &Client, clock: &Arc<dyn Clock>, tasks: &mut Tasks) {
    let queue: Workqueue<String> = Workqueue::new(CATCH_UP);
    let added = queue.clone();
    informers.quotas.informer.add_handler(move |delta: &Delta<ResourceQuota>| {
        let matters = match delta {
            Delta::Added(_) => true,
            // Not at each charge: a count that loses against one is tried again after a pause.
            Delta::Updated { old, new } => old.spec != new.spec || (settled(old) && !settled(new)),
            Delta::Deleted(_) => false,
        };
        if matters {
            added.add(object_key(&delta.object().metadata));
        }
    });
    let shell = Arc::new(Shell { client: client.clone(), clock: clock.clone(), quotas: informers.quotas.cache.clone() });
    tasks.spawn(async move {
        shell.quotas.synced().await;
        work(queue, "quota", |key| shell.sync(key)).await;
    });
}

/// The limits in force are those that are asked for.
fn settled(quota: &ResourceQuota) -> bool {
    quota.spec.as_ref().and_then(|spec| spec.hard.as_ref()) == quota.status.as_ref().and_then(|status| status.hard.as_ref())
}

struct Shell {
    client: Client,
    clock: Arc<dyn Clock>,
    quotas: Cache<ResourceQuota>,
}

#[derive(Debug, thiserror::Error)]
enum SyncError {
    #[error(transparent)]
    Request(#[from] kube::Error),
    #[error("an object that is no JSON: {0}")]
    Json(#[from] serde_json::Error),
}

impl Shell {
    async fn sync(&self, key: String) -> Result<Again, SyncError> {
        let Some(known) = self.quotas.get(&key) else { return Ok(Again::No) };
        let namespace = known.metadata.namespace.clone().unwrap_or_default();
        let name = known.metadata.name.clone().unwrap_or_default();
        let quotas: Api<DynamicObject> = Api::namespaced_with(self.client.clone(), &namespace, &ApiResource::erase::<ResourceQuota>(&()));
        let Some(found) = quotas.get_opt(&name).await? else { return Ok(Again::No) };
        let found = piecework_codec::to_value(&found)?;
        let mut quota = found.clone();
        let mut used = Amounts::new();
        for kind in kinds::kinds().iter().filter(|kind| quota::may_count(&found, kind)) {
            let objects = self.list(&found, &namespace, kind).await?;
            if kind.kind == "Pod" {
                quota::write_off(&mut quota, &objects, self.clock.now());
            }
            for object in &objects {
                pod_resources::add(&mut used, &quota::share(&quota, kind, Some(object)));
            }
        }
        quota["status"] = quota::status(&quota, &used);
        if quota != found {
            let counted: DynamicObject = piecework_codec::from_value(&quota)?;
            let written: DynamicObject = quotas.replace_status(&name, &writes::parameters(), &counted).await?;
            // Once more when whatever began before the quota was there has ended. What is empty the server leaves out: that is no change.
            if written.metadata.resource_version != counted.metadata.resource_version {
                return Ok(Again::After(limits::RETRY_BASE));
            }
        }
        Ok(Again::After(limits::QUOTA_RECOUNT))
    }

    /// No more than the count reads: a namespace may have a hundred thousand finished Jobs, and their Pods.
    async fn list(&self, quota: &Value, namespace: &str, kind: &Kind) -> Result<Vec<Value>, SyncError> {
        let api: Api<DynamicObject> = Api::namespaced_with(self.client.clone(), namespace, &registry::resource(kind));
        let all = ListParams::default();
        let which = match kind.kind {
            "Pod" if !quota::counts_ended(quota) => all.fields("status.phase!=Succeeded,status.phase!=Failed"),
            "Pod" | "PersistentVolumeClaim" | "Service" => all,
            // Only their number counts.
            _ => return Ok(vec![Value::Null; api.list_metadata(&all).await?.items.len()]),
        };
        Ok(api.list(&which).await?.items.iter().map(piecework_codec::to_value).collect::<Result<_, _>>()?)
    }
}

/// Whether the quota itself allows more, and not only what was used was given back.
pub(crate) fn is_raised(delta: &Delta<ResourceQuota>) -> bool {
    let limits = |quota: &ResourceQuota| quota.status.as_ref().and_then(|status| status.hard.clone());
    match delta {
        Delta::Added(_) => false,
        Delta::Updated { old, new } => old.spec != new.spec || limits(old) != limits(new),
        Delta::Deleted(_) => true,
    }
}

/// Whether a refused creation may succeed now.
pub(crate) fn has_more_room(delta: &Delta<ResourceQuota>) -> bool {
    let value = |quota: &Arc<ResourceQuota>| piecework_codec::to_value(&**quota).unwrap_or(Value::Null);
    match delta {
        Delta::Added(_) => false,
        Delta::Updated { old, new } => {
            (old.spec != new.spec || old.status != new.status) && quota::has_more_room(&value(old), Some(&value(new)))
        }
        Delta::Deleted(_) => true,
    }
}
