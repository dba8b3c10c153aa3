//! A short-lived cache of the root CA ConfigMap, which every Pod mounts, so that consecutive Pod
//! starts share one read.
//!
//! It holds one namespace's ConfigMap and does not cache misses. Other ConfigMaps are not cached,
//! because a Pod must see writes made before its creation.

use std::sync::Arc;

use k8s_openapi::api::core::v1::ConfigMap;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::limits::ROOT_CA_TTL;

/// Name of the root CA ConfigMap in every namespace. It is safe to cache because the control plane
/// reverts any change.
pub const NAME: &str = "kube-root-ca.crt";

/// Caches the most recently read root CA ConfigMap.
#[derive(Debug, Default)]
pub struct RootCaCache(Mutex<Option<CachedRootCa>>);

#[derive(Debug)]
struct CachedRootCa {
    namespace: String,
    config_map: Arc<ConfigMap>,
    fetched_at: Instant,
}

impl RootCaCache {
    /// Returns the cached ConfigMap if it belongs to `namespace` and has not expired.
    pub fn get(&self, namespace: &str) -> Option<Arc<ConfigMap>> {
        let entry = self.0.lock();
        let entry = entry.as_ref().filter(|entry| {
            entry.namespace == namespace && entry.fetched_at.elapsed() < ROOT_CA_TTL
        })?;
        Some(Arc::clone(&entry.config_map))
    }

    /// Caches the ConfigMap of `namespace`, replacing any previous entry.
    pub fn insert(&self, namespace: &str, config_map: &Arc<ConfigMap>) {
        *self.0.lock() = Some(CachedRootCa {
            namespace: namespace.to_owned(),
            config_map: Arc::clone(config_map),
            fetched_at: Instant::now(),
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn caches_one_namespace_until_expiry() {
        let cache = RootCaCache::default();
        assert!(cache.get("a").is_none());
        cache.insert("a", &Arc::default());
        assert!(cache.get("a").is_some() && cache.get("b").is_none());
        tokio::time::advance(ROOT_CA_TTL).await;
        assert!(cache.get("a").is_none());
    }
}
