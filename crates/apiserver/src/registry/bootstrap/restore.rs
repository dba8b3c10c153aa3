//! What every namespace has comes back: the ServiceAccount `default` when it was deleted, the ConfigMap `kube-root-ca.crt` when it was
//! deleted or changed (upstream: controllers of their own). So do the Service `default/kubernetes` and the namespace of the nodes' Leases.
//!
//! In: the store's changes of these kinds, and a timer for what the API refused. Out: what `bootstrap` makes at start, again. Never: an
//! object in a namespace that is going.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use piecework_api::kinds::{self, Kind};
use piecework_store::{Change, Error as StoreError, Watch};

use crate::{
    admission::{namespace_lifecycle, service_account},
    error::Outcome,
    registry::{Registry, bootstrap},
    storage::keys,
};

/// Pause before the store is watched again after a watch ended.
pub const DEFAULT_OBJECTS_RETRY_DELAY: Duration = Duration::from_secs(5);
/// How often all of them are looked at although nothing happens: a quota that refused one of them may have room now.
pub const DEFAULT_OBJECTS_PERIOD: Duration = Duration::from_secs(60);

/// An object that is restored when it disappears.
#[derive(Clone, Copy, PartialEq, Eq)]
enum DefaultObject {
    RootCa,
    ServiceAccount,
    ApiService,
    NodeLeaseNamespace,
}

/// Runs until the server is dropped. What goes after this has returned is seen.
pub(crate) async fn start(registry: &Arc<Registry>) {
    for (target, kind, name) in [
        (DefaultObject::RootCa, "ConfigMap", service_account::ROOT_CA),
        (DefaultObject::ServiceAccount, "ServiceAccount", service_account::ACCOUNT),
        (DefaultObject::ApiService, "Service", bootstrap::API_SERVER),
        (DefaultObject::NodeLeaseNamespace, "Namespace", bootstrap::NODE_LEASES),
    ] {
        if let Some(kind) = kinds::by_kind("v1", kind) {
            let watch = begin(registry, kind).await;
            tokio::spawn(follow(Arc::downgrade(registry), target, kind, name, watch));
        }
    }
    tokio::spawn(look_regularly(Arc::downgrade(registry)));
}

async fn look_regularly(registry: Weak<Registry>) {
    loop {
        tokio::time::sleep(DEFAULT_OBJECTS_PERIOD).await;
        let Some(registry) = registry.upgrade() else { return };
        come_back(&registry).await;
    }
}

async fn come_back(registry: &Arc<Registry>) {
    if let Err(error) = bootstrap::come_back(registry).await {
        tracing::warn!(%error, "restoring what every namespace has");
    }
}

async fn follow(
    registry: Weak<Registry>,
    target: DefaultObject,
    kind: &'static Kind,
    name: &'static str,
    mut watch: Result<Watch, StoreError>,
) {
    loop {
        if let Ok(mut watch) = watch {
            while let Some(Ok(changes)) = watch.recv().await {
                let Some(registry) = registry.upgrade() else { return };
                for change in changes.iter() {
                    if let Err(error) = restore(&registry, target, kind, name, change).await {
                        tracing::warn!(%error, key = &*change.key, "restoring what every namespace has");
                    }
                }
            }
        }
        tokio::time::sleep(DEFAULT_OBJECTS_RETRY_DELAY).await;
        let Some(registry) = registry.upgrade() else { return };
        watch = begin(&registry, kind).await;
        // Nobody saw what went meanwhile.
        if watch.is_ok() {
            come_back(&registry).await;
        }
    }
}

async fn begin(registry: &Registry, kind: &Kind) -> Result<Watch, StoreError> {
    let now = registry.storage.store.revision().await?;
    registry.storage.store.watch(&keys::collection(kind, None), now).await
}

async fn restore(registry: &Registry, target: DefaultObject, kind: &Kind, name: &str, change: &Change) -> Outcome<()> {
    let prefix = keys::collection(kind, None);
    let place = change.key.strip_prefix(prefix.as_str());
    if target == DefaultObject::NodeLeaseNamespace {
        let gone = change.entry.is_none() && place == Some(name);
        return if gone { bootstrap::come_back(registry).await } else { Ok(()) };
    }
    let place = place.and_then(|place| place.split_once('/'));
    let Some((namespace, _)) = place.filter(|(_, found)| *found == name) else { return Ok(()) };
    if target == DefaultObject::ApiService {
        let gone = change.entry.is_none() && namespace == "default";
        return if gone { bootstrap::api_server_service(registry).await } else { Ok(()) };
    }
    let intact = match &change.entry {
        None => false,
        Some(_) if target == DefaultObject::ServiceAccount => true,
        Some(entry) => {
            let object = keys::decode(kind, entry)?;
            registry.cluster.root_ca.get().is_none_or(|pem| bootstrap::is_root_ca(&object, pem))
        }
    };
    // A namespace that is on its way out loses all that it has.
    if intact || namespace_lifecycle::accepts_new(&registry.storage, kind, name, namespace).await.is_err() {
        return Ok(());
    }
    bootstrap::add_default_objects(registry, namespace).await
}
