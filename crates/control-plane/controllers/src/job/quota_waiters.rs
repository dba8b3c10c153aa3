//! A wait list for Jobs whose Pods were rejected by a ResourceQuota.
//!
//! Freed quota wakes only the longest-waiting Job, which wakes the next one if it succeeds. Each
//! Job also retries after a backoff, so a missed wakeup only causes a delay.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use k8s_openapi::api::core::v1::{Pod, ResourceQuota};
use parking_lot::Mutex;
use piecework_api::{admission::quota::QuotaError, reserved::BUDGET_RESOURCE};
use piecework_client::{informer::Delta, workqueue::Workqueue};
use piecework_reconcile::job::pods::has_terminated;
use tokio::time::Instant;

use crate::{Scope, informers::Informers, limits::RETRY_CAP, quota, worker::RETRY};

/// A Job that is waiting for quota.
#[derive(Debug)]
struct Waiter {
    /// Lower positions have waited longer.
    position: u64,
    /// The group key: `namespace/` followed by the quota and request from the server's message.
    /// Groups are woken separately, because quota that fits a small request may not fit a large
    /// one.
    shortage: String,
    /// Consecutive rejections since the Job was woken or created a Pod.
    rejections: u32,
    /// `None` if the Job may retry now.
    retry_at: Option<Instant>,
}

/// The waiters in one namespace with the same shortage.
#[derive(Debug, Default)]
struct WaitGroup {
    /// Keys of the Jobs that may not retry yet, by position.
    asleep: BTreeMap<u64, String>,
    /// The number of Jobs that may retry now.
    awake: usize,
}

/// The wait list's state, without I/O. Keys are `namespace/name`. There can be thousands of
/// waiters, so no operation scans them all.
#[derive(Debug, Default)]
struct WaitList {
    waiters: BTreeMap<String, Waiter>,
    /// The waiters grouped by shortage. Only `put` and `take` modify this and `waiters`.
    groups: BTreeMap<String, WaitGroup>,
    /// Jobs whose running sync may create Pods, and whether quota was freed since it started.
    syncing: BTreeMap<String, bool>,
    next_position: u64,
}

impl WaitList {
    /// Starts a sync. Returns the remaining delay if the Job may not create Pods yet.
    fn begin_sync(&mut self, key: &str, now: Instant) -> Option<Duration> {
        let retry_at = self.waiters.get(key).and_then(|waiter| waiter.retry_at);
        if let Some(retry_at) = retry_at.filter(|retry_at| *retry_at > now) {
            return Some(retry_at - now);
        }
        if let Some(waiter) = self.take(key) {
            self.put(key, Waiter { retry_at: None, ..waiter });
        }
        self.syncing.insert(key.to_owned(), false);
        None
    }

    /// Records a rejection and returns the Jobs to wake.
    fn join(
        &mut self,
        key: &str,
        shortage: &str,
        made_progress: bool,
        now: Instant,
    ) -> Vec<String> {
        // A Job that created some Pods moves to the back.
        let previous = self.take(key).filter(|_| !made_progress);
        let (position, rejections) = previous
            .map_or((self.next_position, 0), |previous| (previous.position, previous.rejections));
        self.next_position += 1;
        // No watch reports that storage was freed.
        let rejections = if shortage == BUDGET_RESOURCE { rejections.min(1) } else { rejections };
        // Back off longer with more waiters, since the first success wakes the next Job anyway.
        let others: usize = in_namespace(&mut self.groups, namespace(key))
            .map(|group| group.asleep.len() + group.awake)
            .sum();
        let delay = RETRY
            .delay(rejections)
            .saturating_mul(u32::try_from(others + 1).unwrap_or(u32::MAX))
            .min(RETRY_CAP);
        let shortage = format!("{}/{shortage}", namespace(key));
        // One retry per group is enough.
        let group_is_retrying = self.groups.get(&shortage).is_some_and(|group| group.awake > 0);
        self.put(
            key,
            Waiter {
                position,
                shortage,
                rejections: rejections.saturating_add(1),
                retry_at: Some(now + delay),
            },
        );
        let freed_during_sync = self.syncing.remove(key) == Some(true);
        if !freed_during_sync || group_is_retrying {
            return Vec::new();
        }
        self.retry(key);
        vec![key.to_owned()]
    }

    /// Removes a Job that no longer needs quota. If it was awake, returns the next Jobs to wake.
    fn leave(&mut self, key: &str) -> Vec<String> {
        self.syncing.remove(key);
        let was_awake = self.take(key).is_some_and(|waiter| waiter.retry_at.is_none());
        if was_awake { self.wake(namespace(key)) } else { Vec::new() }
    }

    /// Records that quota may be available and returns the Jobs to wake.
    fn handle_freed_quota(&mut self, namespace: &str) -> Vec<String> {
        // Running syncs may still report a rejection from before this change.
        in_namespace(&mut self.syncing, namespace).for_each(|quota_freed| *quota_freed = true);
        self.wake(namespace)
    }

    /// Wakes the longest-waiting Job of each group.
    fn wake(&mut self, namespace: &str) -> Vec<String> {
        let woken: Vec<String> = in_namespace(&mut self.groups, namespace)
            .filter_map(|group| group.asleep.values().next().cloned())
            .collect();
        woken.iter().for_each(|key| self.retry(key));
        woken
    }

    /// Allows the Job to create Pods in its next sync.
    fn retry(&mut self, key: &str) {
        if let Some(waiter) = self.take(key) {
            self.put(key, Waiter { retry_at: None, rejections: 0, ..waiter });
        }
    }

    /// Inserts a Job, which must not be in the list.
    fn put(&mut self, key: &str, waiter: Waiter) {
        let group = self.groups.entry(waiter.shortage.clone()).or_default();
        if waiter.retry_at.is_some() {
            group.asleep.insert(waiter.position, key.to_owned());
        } else {
            group.awake += 1;
        }
        self.waiters.insert(key.to_owned(), waiter);
    }

    fn take(&mut self, key: &str) -> Option<Waiter> {
        let waiter = self.waiters.remove(key)?;
        let group = self.groups.get_mut(&waiter.shortage).expect("every waiter has a group");
        if group.asleep.remove(&waiter.position).is_none() {
            group.awake -= 1;
        }
        if group.asleep.is_empty() && group.awake == 0 {
            self.groups.remove(&waiter.shortage);
        }
        Some(waiter)
    }
}

fn namespace(key: &str) -> &str {
    key.split_once('/').map_or("", |(namespace, _)| namespace)
}

/// Iterates over the values whose keys are in `namespace`.
fn in_namespace<'a, T>(
    map: &'a mut BTreeMap<String, T>,
    namespace: &str,
) -> impl Iterator<Item = &'a mut T> + use<'a, T> {
    let prefix = format!("{namespace}/");
    map.range_mut(prefix.clone()..)
        .take_while(move |(key, _)| key.starts_with(&prefix))
        .map(|(_, value)| value)
}

/// A shared handle to the wait list that enqueues the Jobs it wakes.
#[derive(Clone)]
pub struct QuotaWaiters {
    wait_list: Arc<Mutex<WaitList>>,
    queue: Workqueue<String>,
}

impl QuotaWaiters {
    /// Creates an empty wait list for the Job work queue.
    pub fn new(queue: &Workqueue<String>) -> Self {
        QuotaWaiters { wait_list: Arc::default(), queue: queue.clone() }
    }

    fn wake(&self, jobs: Vec<String>) {
        jobs.into_iter().for_each(|key| self.queue.add(key));
    }

    /// Starts a sync. Returns the remaining delay if the Job may not create Pods yet.
    pub fn begin_sync(&self, key: &str) -> Option<Duration> {
        self.wait_list.lock().begin_sync(key, Instant::now())
    }

    /// Records a quota rejection. `shortage` comes from [`parse_shortage`].
    pub fn join(&self, key: &str, shortage: &str, made_progress: bool) {
        let woken = self.wait_list.lock().join(key, shortage, made_progress, Instant::now());
        self.wake(woken);
    }

    /// Removes a Job that no longer needs quota.
    pub fn leave(&self, key: &str) {
        let woken = self.wait_list.lock().leave(key);
        self.wake(woken);
    }

    /// Clears the delay of a Job whose spec changed, since it may now request less.
    pub fn retry(&self, key: &str) {
        self.wait_list.lock().retry(key);
    }

    /// Returns `true` if any Job was woken.
    fn handle_freed_quota(&self, namespace: Option<&str>) -> bool {
        let woken = self.wait_list.lock().handle_freed_quota(namespace.unwrap_or_default());
        let woke_any = !woken.is_empty();
        self.wake(woken);
        woke_any
    }

    /// Registers the handlers that detect freed quota.
    pub fn watch(&self, informers: &mut Informers, scope: &Scope) {
        let waiters = self.clone();
        if *scope == Scope::Everything {
            informers.quotas.informer.add_handler(move |delta: &Delta<ResourceQuota>| {
                if quota::has_more_capacity(delta) {
                    // A raised limit wakes all waiters. Each is woken once, so the loop terminates.
                    while waiters.handle_freed_quota(delta.object().metadata.namespace.as_deref())
                        && quota::has_changed_limits(delta)
                    {}
                }
            });
        } else {
            // Quotas are not watched in this scope, so assume that a finished Pod frees some.
            informers.pods.informer.add_handler(move |delta: &Delta<Pod>| {
                let (old, new) = delta.old_and_new();
                if old.is_some_and(|pod| !has_terminated(pod))
                    && new.is_none_or(|pod| has_terminated(pod))
                {
                    waiters.handle_freed_quota(delta.object().metadata.namespace.as_deref());
                }
            });
        }
    }
}

/// Extracts the quota name and requested amounts from an `exceeded quota` error. Returns `None` for
/// other errors.
pub fn parse_shortage(error: &kube::Error) -> Option<String> {
    let kube::Error::Api(status) = error else { return None };
    QuotaError::parse_shortage(&status.message)
        .filter(|_| status.reason == "Forbidden")
        .map(str::to_owned)
}

#[cfg(test)]
#[path = "quota_waiters_tests.rs"]
mod tests;
