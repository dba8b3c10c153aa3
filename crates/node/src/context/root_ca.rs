//! The certificate of the cluster's authority, which every Pod has in a volume: Pods that start one after the other share one read.
//!
//! In: the ConfigMap as it was read. Out: the same, for `AUTHORITY_AGE`. Never: one that was missing; more than that of one namespace; any
//! other ConfigMap: a Pod sees what was written before it.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use k8s_openapi::api::core::v1::ConfigMap;
use tokio::time::Instant;

use crate::limits::AUTHORITY_AGE;

/// The name of its ConfigMap in every namespace. Nobody changes it: the cluster would put it right again.
pub const NAME: &str = "kube-root-ca.crt";

#[derive(Debug, Default)]
pub struct Authority(Mutex<Option<Known>>);

#[derive(Debug)]
struct Known {
    namespace: String,
    found: Arc<ConfigMap>,
    at: Instant,
}

impl Authority {
    pub fn known(&self, namespace: &str) -> Option<Arc<ConfigMap>> {
        let known = self.lock();
        let known = known.as_ref().filter(|known| known.namespace == namespace && known.at.elapsed() < AUTHORITY_AGE)?;
        Some(Arc::clone(&known.found))
    }

    pub fn remember(&self, namespace: &str, found: &Arc<ConfigMap>) {
        *self.lock() = Some(Known { namespace: namespace.to_owned(), found: Arc::clone(found), at: Instant::now() });
    }

    fn lock(&self) -> MutexGuard<'_, Option<Known>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn of_one_namespace_and_for_a_moment() {
        let authority = Authority::default();
        assert!(authority.known("a").is_none());
        authority.remember("a", &Arc::default());
        assert!(authority.known("a").is_some() && authority.known("b").is_none());
        tokio::time::advance(AUTHORITY_AGE).await;
        assert!(authority.known("a").is_none());
    }
}
