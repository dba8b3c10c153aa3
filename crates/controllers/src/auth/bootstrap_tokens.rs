//! Sees to bootstrap tokens: ends those that have expired, has the others sign the cluster's description.
//!
//! In: changes of Secrets in `kube-system` and of the ConfigMap `cluster-info`, the clock. Out: deletions, one patch. Never: decides (that
//! is `reconcile::bootstrap_tokens`).

use crate::{
    Tasks,
    informers::Informers,
    worker::{Again, CATCH_UP, work},
    writes::{self, FIELD_MANAGER},
};
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use kube::{Client, api::PropagationPolicy};
use piecework_api::bootstrap_token::{CLUSTER_INFO, CLUSTER_INFO_NAMESPACE, NAMESPACE, SECRET_PREFIX};
use piecework_client::Api;
use piecework_client::{
    clock::Clock,
    informer::{Cache, Delta},
    patch::{Patch, is_conflict, is_not_found, patch},
    workqueue::Workqueue,
};
use piecework_reconcile::bootstrap_tokens::reconcile;
use serde_json::json;
use std::sync::Arc;

/// Index of the Secrets that are bootstrap tokens, by the namespace that all of them are in.
const TOKENS: &str = "tokens";

pub(crate) fn start(informers: &mut Informers, client: &Client, clock: &Arc<dyn Clock>, tasks: &mut Tasks) {
    // One key: all tokens sign the same text.
    let queue: Workqueue<()> = Workqueue::new(CATCH_UP);
    tasks.follow_clock(&queue);
    let secrets = &mut informers.secrets;
    secrets.informer.add_index(TOKENS, |secret: &Secret| {
        let of_token = is_token(secret).then(|| NAMESPACE.to_owned());
        of_token.into_iter().collect()
    });
    // Of all others only the metadata is looked at, and their data may be much.
    secrets.informer.set_transform(|secret| {
        if !is_token(secret) {
            secret.data = None;
        }
    });
    let changed = queue.clone();
    secrets.informer.add_handler(move |delta: &Delta<Secret>| {
        if is_token(delta.object()) {
            changed.add(());
        }
    });
    let config_maps = &mut informers.config_maps;
    config_maps.informer.set_transform(|map| {
        if !is_description(map) {
            (map.data, map.binary_data) = (None, None);
        }
    });
    let changed = queue.clone();
    config_maps.informer.add_handler(move |delta: &Delta<ConfigMap>| {
        if is_description(delta.object()) {
            changed.add(());
        }
    });
    let shell = Arc::new(Shell {
        client: client.clone(),
        clock: clock.clone(),
        secrets: informers.secrets.cache.clone(),
        config_maps: informers.config_maps.cache.clone(),
    });
    tasks.spawn(async move {
        shell.secrets.synced().await;
        shell.config_maps.synced().await;
        work(queue, "bootstrap tokens", |()| shell.sync()).await;
    });
}

fn is_token(secret: &Secret) -> bool {
    let metadata = &secret.metadata;
    metadata.namespace.as_deref() == Some(NAMESPACE) && metadata.name.as_deref().is_some_and(|name| name.starts_with(SECRET_PREFIX))
}

/// What a machine that wants to join reads first.
fn is_description(map: &ConfigMap) -> bool {
    map.metadata.name.as_deref() == Some(CLUSTER_INFO) && map.metadata.namespace.as_deref() == Some(CLUSTER_INFO_NAMESPACE)
}

struct Shell {
    client: Client,
    clock: Arc<dyn Clock>,
    secrets: Cache<Secret>,
    config_maps: Cache<ConfigMap>,
}

impl Shell {
    async fn sync(&self) -> Result<Again, kube::Error> {
        let now = self.clock.now();
        let info = self.config_maps.get(&format!("{CLUSTER_INFO_NAMESPACE}/{CLUSTER_INFO}"));
        let plan = reconcile(&self.secrets.by_index(TOKENS, NAMESPACE), info.as_deref(), now);
        let secrets: Api<Secret> = Api::namespaced(self.client.clone(), NAMESPACE);
        for expired in &plan.delete {
            writes::delete(&secrets, expired, PropagationPolicy::Background).await?;
        }
        if let Some(info) = info.filter(|_| !plan.entries.is_empty()) {
            let api: Api<ConfigMap> = Api::namespaced(self.client.clone(), CLUSTER_INFO_NAMESPACE);
            let document = json!({"metadata": {"resourceVersion": info.metadata.resource_version}, "data": plan.entries});
            match patch(&api, CLUSTER_INFO, FIELD_MANAGER, &Patch::Merge(document)).await {
                Ok(_) => {}
                // The change that made it so brings us back.
                Err(error) if is_conflict(&error) || is_not_found(&error) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(Again::at(plan.again, now))
    }
}
