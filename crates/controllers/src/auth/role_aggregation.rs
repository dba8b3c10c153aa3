//! Keeps ClusterRoles with an `aggregationRule` equal to the sum of what they select.
//!
//! In: the ClusterRoles. Out: writes of their rules. Never: a write over a version that was not looked at.

use crate::{
    Tasks,
    informers::Informers,
    worker::{Again, CATCH_UP, work},
    writes::FIELD_MANAGER,
};
use k8s_openapi::api::rbac::v1::ClusterRole;
use kube::Client;
use piecework_client::Api;
use piecework_client::{
    informer::{Cache, Delta},
    patch::{Patch, is_conflict, is_not_found, patch},
    workqueue::Workqueue,
};
use piecework_reconcile::aggregation;
use serde_json::json;
use std::sync::Arc;

pub(crate) fn start(informers: &mut Informers, client: &Client, tasks: &mut Tasks) {
    // One key: any role may be part of any other, and there are few.
    let queue: Workqueue<()> = Workqueue::new(CATCH_UP);
    let changed = queue.clone();
    informers.cluster_roles.informer.add_handler(move |_: &Delta<ClusterRole>| changed.add(()));
    let shell = Arc::new(Shell { client: client.clone(), roles: informers.cluster_roles.cache.clone() });
    tasks.spawn(async move {
        shell.roles.synced().await;
        work(queue, "aggregation", |()| shell.sync()).await;
    });
}

struct Shell {
    client: Client,
    roles: Cache<ClusterRole>,
}

impl Shell {
    async fn sync(&self) -> Result<Again, kube::Error> {
        let api: Api<ClusterRole> = Api::all(self.client.clone());
        let all = self.roles.list();
        for role in &all {
            let Some(rules) = aggregation::changed_rules(role, &all) else { continue };
            let name = role.metadata.name.as_deref().unwrap_or_default();
            let document = json!({"metadata": {"resourceVersion": role.metadata.resource_version}, "rules": rules});
            match patch(&api, name, FIELD_MANAGER, &Patch::Merge(document)).await {
                Ok(_) => {}
                // The cache is behind: the change that made it so brings us back.
                Err(error) if is_conflict(&error) || is_not_found(&error) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(Again::No)
    }
}
