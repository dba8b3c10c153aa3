//! Restores default objects that are deleted or modified, which upstream does in separate
//! controllers.
//!
//! This covers each namespace's `default` ServiceAccount and `kube-root-ca.crt` ConfigMap, the
//! copies of a team's policy, the `default/kubernetes` Service and the node Lease namespace.
//! Watches trigger the restore, and a timer retries rejected writes. Terminating namespaces are
//! skipped.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use piecework_api::kinds::{self, Kind};
use piecework_batch_api::team::policy;
use piecework_store::{Change, Error as StoreError, Watch};

use crate::{
    admission::{namespace_lifecycle, service_account, token_volume},
    error::ApiResult,
    registry::{Registry, bootstrap},
    storage::keys,
};

/// Delay before restarting a watch that ended.
pub const DEFAULT_OBJECTS_RETRY_DELAY: Duration = Duration::from_secs(5);
/// Interval between full checks of the default objects, in case a quota that rejected one now has
/// capacity.
pub const DEFAULT_OBJECTS_PERIOD: Duration = Duration::from_secs(60);

/// An object that is restored when it disappears.
#[derive(Clone, Copy, PartialEq, Eq)]
enum DefaultObject {
    RootCa,
    ServiceAccount,
    ApiService,
    NodeLeaseNamespace,
    Policy,
}

/// Starts tasks that run until the server is dropped. They observe every deletion after this
/// returns.
pub(crate) async fn start(registry: &Arc<Registry>) {
    for (target, kind, name) in [
        (DefaultObject::RootCa, "ConfigMap", token_volume::ROOT_CA),
        (DefaultObject::ServiceAccount, "ServiceAccount", service_account::DEFAULT_ACCOUNT),
        (DefaultObject::ApiService, "Service", bootstrap::API_SERVER),
        (DefaultObject::NodeLeaseNamespace, "Namespace", bootstrap::NODE_LEASE_NAMESPACE),
        (DefaultObject::Policy, "LimitRange", policy::NAMESPACE),
        (DefaultObject::Policy, "ResourceQuota", policy::NAMESPACE),
    ] {
        if let Some(kind) = kinds::by_kind("v1", kind) {
            let watch = start_watch(registry, kind).await;
            tokio::spawn(follow(Arc::downgrade(registry), target, kind, name, watch));
        }
    }
    tokio::spawn(resync_periodically(Arc::downgrade(registry)));
}

async fn resync_periodically(registry: Weak<Registry>) {
    loop {
        tokio::time::sleep(DEFAULT_OBJECTS_PERIOD).await;
        let Some(registry) = registry.upgrade() else { return };
        restore_all(&registry).await;
    }
}

async fn restore_all(registry: &Arc<Registry>) {
    if let Err(error) = bootstrap::restore_defaults(registry).await {
        tracing::warn!(%error, "failed to restore the default objects");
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
                        tracing::warn!(
                            %error,
                            key = &*change.key,
                            "failed to restore a default object"
                        );
                    }
                }
            }
        }
        tokio::time::sleep(DEFAULT_OBJECTS_RETRY_DELAY).await;
        let Some(registry) = registry.upgrade() else { return };
        watch = start_watch(&registry, kind).await;
        // Deletions may have been missed while the watch was down.
        if watch.is_ok() {
            restore_all(&registry).await;
        }
    }
}

async fn start_watch(registry: &Registry, kind: &Kind) -> Result<Watch, StoreError> {
    let revision = registry.storage.store.revision().await?;
    registry.storage.store.watch(&keys::build_prefix(kind, None), revision).await
}

async fn restore(
    registry: &Registry,
    target: DefaultObject,
    kind: &Kind,
    name: &str,
    change: &Change,
) -> ApiResult<()> {
    let prefix = keys::build_prefix(kind, None);
    let relative_key = change.key.strip_prefix(prefix.as_str());
    if target == DefaultObject::NodeLeaseNamespace {
        let is_deleted = change.entry.is_none() && relative_key == Some(name);
        return if is_deleted { bootstrap::restore_defaults(registry).await } else { Ok(()) };
    }
    let relative_key = relative_key.and_then(|relative_key| relative_key.split_once('/'));
    if target == DefaultObject::Policy {
        return match relative_key {
            Some((policy::NAMESPACE, _)) => {
                bootstrap::add_default_objects_everywhere(registry).await
            }
            Some((namespace, copy)) if change.entry.is_none() && policy::is_copy(copy) => {
                bootstrap::policy::update_copies(registry, namespace).await
            }
            _ => Ok(()),
        };
    }
    let Some((namespace, _)) = relative_key.filter(|(_, object_name)| *object_name == name) else {
        return Ok(());
    };
    if target == DefaultObject::ApiService {
        let is_deleted = change.entry.is_none() && namespace == "default";
        return if is_deleted { bootstrap::ensure_api_service(registry).await } else { Ok(()) };
    }
    let intact = match &change.entry {
        None => false,
        Some(_) if target == DefaultObject::ServiceAccount => true,
        Some(entry) => {
            let object = keys::decode(kind, entry)?;
            registry.cluster.root_ca.get().is_none_or(|pem| bootstrap::is_root_ca(&object, pem))
        }
    };
    // Do not restore objects in a terminating namespace.
    if intact
        || namespace_lifecycle::check_active(&registry.storage, kind, name, namespace)
            .await
            .is_err()
    {
        return Ok(());
    }
    bootstrap::add_default_objects(registry, namespace).await
}
