//! Tracks the gangs of each namespace for `piecework_reconcile::batch::gang_quota`.
//!
//! Nothing is stored. After a restart, the gangs are rejected again, which restores their holds.

use std::{collections::BTreeMap, sync::Arc};

use k8s_openapi::api::{
    batch::v1::Job,
    core::v1::{Pod, ResourceQuota},
};
use parking_lot::Mutex;
use piecework_api::gang;
use piecework_client::{
    informer::{Cache, Delta, object_key},
    workqueue::Workqueue,
};
use piecework_reconcile::batch::gang_quota::{GangUsage, QuotaHold, Shortage, assign_holds};

use crate::{informers::Informers, quota};

/// The gangs of one namespace, by Job key.
#[derive(Default)]
struct NamespaceGangs {
    usages: BTreeMap<String, GangUsage>,
    holds: BTreeMap<String, QuotaHold>,
}

/// Puts gangs on hold, and enqueues a Job when its hold changes.
pub struct GangQuotas {
    namespaces: Mutex<BTreeMap<String, NamespaceGangs>>,
    quotas: Cache<ResourceQuota>,
    queue: Workqueue<String>,
}

impl GangQuotas {
    /// Creates a tracker that follows changes to quota limits.
    pub fn new(informers: &mut Informers, queue: &Workqueue<String>) -> Arc<Self> {
        let tracker = Arc::new(GangQuotas {
            namespaces: Mutex::default(),
            quotas: informers.quotas.cache.clone(),
            queue: queue.clone(),
        });
        let handler = tracker.clone();
        informers.quotas.informer.add_handler(move |delta: &Delta<ResourceQuota>| {
            if matches!(delta, Delta::Added(_)) || quota::has_changed_limits(delta) {
                handler.update(&object_key(&delta.object().metadata), |_| true);
            }
        });
        tracker
    }

    /// Records the Job's Pods at the start of a sync, and returns its hold.
    pub fn observe(&self, key: &str, job: &Job, pods: &[Arc<Pod>]) -> Option<QuotaHold> {
        if job.spec.as_ref().and_then(gang::min_count).is_none() {
            // The Job may have replaced a gang of the same name.
            self.forget(key);
            return None;
        }
        self.update(key, |usages| match GangUsage::observe(job, pods, usages.get(key)) {
            Some(usage) => usages.insert(key.to_owned(), usage.clone()) != Some(usage),
            None => usages.remove(key).is_some(),
        })
    }

    /// Records a quota rejection. Jobs that are not gangs are ignored.
    pub fn record_rejection(&self, key: &str, shortage: &str) {
        self.update(key, |usages| {
            let Some(usage) = usages.get_mut(key) else { return false };
            usage.shortage = Shortage::parse(shortage);
            true
        });
    }

    /// Removes a deleted Job.
    pub fn forget(&self, key: &str) {
        self.update(key, |usages| usages.remove(key).is_some());
    }

    /// Applies `change` in the namespace of `key`, and reassigns the holds if it returns `true`.
    /// Returns the hold of `key`.
    fn update(
        &self,
        key: &str,
        change: impl FnOnce(&mut BTreeMap<String, GangUsage>) -> bool,
    ) -> Option<QuotaHold> {
        let (namespace, _) = key.split_once('/')?;
        let mut namespaces = self.namespaces.lock();
        let mut gangs = namespaces.remove(namespace).unwrap_or_default();
        if change(&mut gangs.usages) {
            let holds =
                assign_holds(&gangs.usages, |name| self.quotas.get(&format!("{namespace}/{name}")));
            for key in gangs.usages.keys().filter(|key| holds.get(*key) != gangs.holds.get(*key)) {
                self.queue.add(key.clone());
            }
            gangs.holds = holds;
        }
        let hold = gangs.holds.get(key).cloned();
        if !gangs.usages.is_empty() {
            namespaces.insert(namespace.to_owned(), gangs);
        }
        hold
    }
}
