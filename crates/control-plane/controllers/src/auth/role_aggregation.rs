//! The ClusterRole aggregation controller.
//!
//! Keeps each role with an `aggregationRule` equal to the union of the roles it selects. Writes are
//! conditional on the cached resource version.

use std::sync::Arc;

use k8s_openapi::api::rbac::v1::ClusterRole;
use kube::Client;
use piecework_client::{
    Api,
    informer::{Cache, Delta},
    patch::{Patch, is_conflict, is_not_found, patch},
    workqueue::Workqueue,
};
use piecework_reconcile::aggregation;
use serde_json::json;

use crate::{
    Tasks,
    informers::Informers,
    worker::{CONFLICT_RETRY, Requeue, run_worker},
    writes::FIELD_MANAGER,
};

pub(crate) fn start(informers: &mut Informers, client: &Client, tasks: &mut Tasks) {
    // Use a single key, because there are few roles and any may include any other.
    let queue: Workqueue<()> = Workqueue::new(CONFLICT_RETRY);
    let handler_queue = queue.clone();
    informers
        .cluster_roles
        .informer
        .add_handler(move |_: &Delta<ClusterRole>| handler_queue.add(()));
    let controller = Arc::new(RoleAggregationController {
        client: client.clone(),
        roles: informers.cluster_roles.cache.clone(),
    });
    tasks.spawn(async move {
        controller.roles.synced().await;
        run_worker(queue, "aggregation", |()| controller.sync()).await;
    });
}

struct RoleAggregationController {
    client: Client,
    roles: Cache<ClusterRole>,
}

impl RoleAggregationController {
    async fn sync(&self) -> Result<Requeue, kube::Error> {
        let api: Api<ClusterRole> = Api::all(self.client.clone());
        let roles = self.roles.list();
        for (role, rules) in aggregation::compute_changes(&roles) {
            let name = role.metadata.name.as_deref().unwrap_or_default();
            let document = json!({
                "metadata": {"resourceVersion": role.metadata.resource_version},
                "rules": rules,
            });
            match patch(&api, name, FIELD_MANAGER, &Patch::Merge(document)).await {
                Ok(_) => {}
                // The cache is stale, and its update triggers another sync.
                Err(error) if is_conflict(&error) || is_not_found(&error) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(Requeue::No)
    }
}
