//! The bootstrap token controller: deletes expired tokens and signs the `cluster-info` ConfigMap
//! with the others.
//!
//! The decisions are made by `piecework_reconcile::bootstrap_tokens`.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use kube::{Client, api::PropagationPolicy};
use piecework_api::bootstrap_token::{
    CLUSTER_INFO, CLUSTER_INFO_NAMESPACE, NAMESPACE, SECRET_PREFIX,
};
use piecework_client::{
    Api,
    clock::Clock,
    informer::{Cache, Delta},
    patch::{Patch, is_conflict, is_not_found, patch},
    workqueue::Workqueue,
};
use piecework_reconcile::bootstrap_tokens::reconcile;
use serde_json::json;

use crate::{
    Tasks,
    informers::Informers,
    worker::{CONFLICT_RETRY, Requeue, run_worker},
    writes::{self, FIELD_MANAGER},
};

/// The index of bootstrap token Secrets, keyed by their common namespace.
const TOKEN_INDEX: &str = "tokens";

pub(crate) fn start(
    informers: &mut Informers,
    client: &Client,
    clock: &Arc<dyn Clock>,
    tasks: &mut Tasks,
) {
    // Use a single key, because all tokens sign the same ConfigMap.
    let queue: Workqueue<()> = Workqueue::new(CONFLICT_RETRY);
    tasks.requeue_on_clock_jump(&queue);
    let secrets = &mut informers.secrets;
    secrets.informer.add_index(TOKEN_INDEX, |secret: &Secret| {
        let index_value = is_token(secret).then(|| NAMESPACE.to_owned());
        index_value.into_iter().collect()
    });
    // Other Secrets can be large, and only their metadata is needed.
    secrets.informer.set_transform(|secret| {
        if !is_token(secret) {
            secret.data = None;
        }
    });
    let handler_queue = queue.clone();
    secrets.informer.add_handler(move |delta: &Delta<Secret>| {
        if is_token(delta.object()) {
            handler_queue.add(());
        }
    });
    let config_maps = &mut informers.config_maps;
    config_maps.informer.set_transform(|map| {
        if !is_cluster_info(map) {
            map.data = None;
            map.binary_data = None;
        }
    });
    let handler_queue = queue.clone();
    config_maps.informer.add_handler(move |delta: &Delta<ConfigMap>| {
        if is_cluster_info(delta.object()) {
            handler_queue.add(());
        }
    });
    let controller = Arc::new(BootstrapTokenController {
        client: client.clone(),
        clock: clock.clone(),
        secrets: informers.secrets.cache.clone(),
        config_maps: informers.config_maps.cache.clone(),
    });
    tasks.spawn(async move {
        controller.secrets.synced().await;
        controller.config_maps.synced().await;
        run_worker(queue, "bootstrap tokens", |()| controller.sync()).await;
    });
}

fn is_token(secret: &Secret) -> bool {
    let metadata = &secret.metadata;
    metadata.namespace.as_deref() == Some(NAMESPACE)
        && metadata.name.as_deref().is_some_and(|name| name.starts_with(SECRET_PREFIX))
}

/// Returns `true` for the ConfigMap that joining nodes use for discovery.
fn is_cluster_info(map: &ConfigMap) -> bool {
    map.metadata.name.as_deref() == Some(CLUSTER_INFO)
        && map.metadata.namespace.as_deref() == Some(CLUSTER_INFO_NAMESPACE)
}

struct BootstrapTokenController {
    client: Client,
    clock: Arc<dyn Clock>,
    secrets: Cache<Secret>,
    config_maps: Cache<ConfigMap>,
}

impl BootstrapTokenController {
    async fn sync(&self) -> Result<Requeue, kube::Error> {
        let now = self.clock.now();
        let info = self.config_maps.get(&format!("{CLUSTER_INFO_NAMESPACE}/{CLUSTER_INFO}"));
        let plan = reconcile(&self.secrets.by_index(TOKEN_INDEX, NAMESPACE), info.as_deref(), now);
        let secrets: Api<Secret> = Api::namespaced(self.client.clone(), NAMESPACE);
        for expired in &plan.delete {
            writes::delete(&secrets, expired, PropagationPolicy::Background).await?;
        }
        if let Some(info) = info.filter(|_| !plan.entries.is_empty()) {
            let api: Api<ConfigMap> = Api::namespaced(self.client.clone(), CLUSTER_INFO_NAMESPACE);
            let document = json!({
                "metadata": {"resourceVersion": info.metadata.resource_version},
                "data": plan.entries,
            });
            match patch(&api, CLUSTER_INFO, FIELD_MANAGER, &Patch::Merge(document)).await {
                Ok(_) => {}
                // The conflicting change triggers another sync.
                Err(error) if is_conflict(&error) || is_not_found(&error) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(Requeue::deadline(plan.requeue_at, now))
    }
}
