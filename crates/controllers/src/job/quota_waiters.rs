//! Jobs whose Pods a quota refused stand in line: room wakes the one that waits longest (the Jobs page: creation may fail for lack of
//! quota), and nothing else makes them ask again before their delay ends.
//!
//! In: refusals, changes of quotas. Out: keys of Jobs to look at, and for how long a Job is to create nothing. Never: the only way back
//! (the delay ends in any case); all Jobs woken for room that does for one.

use crate::{Scope, informers::Informers, limits::RETRY_CAP, quota, worker::RETRY};
use k8s_openapi::api::core::v1::{Pod, ResourceQuota};
use piecework_client::{informer::Delta, workqueue::Workqueue};
use piecework_reconcile::job::pods::has_ended;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::time::Instant;

/// A Job that was refused.
#[derive(Debug)]
struct Waiting {
    /// The smallest waits longest.
    place: u64,
    /// Its namespace, "/", and what there was no room for, in the server's words. Jobs that lack the same can take turns; room for one that
    /// lacks little need not do for one that lacks much.
    lacks: String,
    /// In a row, since it was woken or got a Pod.
    refusals: u32,
    /// None: it may try now.
    until: Option<Instant>,
}

/// The Jobs of one namespace that lack the same.
#[derive(Debug, Default)]
struct Alike {
    /// Keys of those that may not try yet, by their places.
    asleep: BTreeMap<u64, String>,
    /// How many may try now.
    awake: usize,
}

/// Pure: who is woken, and who waits for how long. Keys are "namespace/name". No call looks at all that wait: they may be thousands.
#[derive(Debug, Default)]
struct Line {
    waiting: BTreeMap<String, Waiting>,
    /// The same Jobs by "namespace/what they lack". Only `put` and `take` change these two.
    alike: BTreeMap<String, Alike>,
    /// Jobs whose sync may create Pods now, and whether room has appeared since it began.
    trying: BTreeMap<String, bool>,
    places: u64,
}

impl Line {
    /// A sync of the Job begins. Out: for how long it is still to create nothing.
    fn begin(&mut self, key: &str, now: Instant) -> Option<Duration> {
        let until = self.waiting.get(key).and_then(|waiting| waiting.until);
        if let Some(until) = until.filter(|until| *until > now) {
            return Some(until - now);
        }
        if let Some(waiting) = self.take(key) {
            self.put(key, Waiting { until: None, ..waiting });
        }
        self.trying.insert(key.to_owned(), false);
        None
    }

    /// It was refused, perhaps after it had got some Pods. Out: whom to wake.
    fn join(&mut self, key: &str, lacks: &str, got_some: bool, now: Instant) -> Vec<String> {
        // Whoever got something goes to the end of the line.
        let before = self.take(key).filter(|_| !got_some);
        let (place, refusals) = before.map_or((self.places, 0), |before| (before.place, before.refusals));
        self.places += 1;
        // The more wait, the less often each tries: the first that gets through wakes the next.
        let others: usize = within(&mut self.alike, namespace(key)).map(|alike| alike.asleep.len() + alike.awake).sum();
        let delay = RETRY.delay(refusals).saturating_mul(u32::try_from(others + 1).unwrap_or(u32::MAX)).min(RETRY_CAP);
        let lacks = format!("{}/{lacks}", namespace(key));
        // One try is enough to know for all that lack the same.
        let is_tried = self.alike.get(&lacks).is_some_and(|alike| alike.awake > 0);
        self.put(key, Waiting { place, lacks, refusals: refusals.saturating_add(1), until: Some(now + delay) });
        let may_be_older_than_room = self.trying.remove(key) == Some(true);
        if !may_be_older_than_room || is_tried {
            return Vec::new();
        }
        self.retry(key);
        vec![key.to_owned()]
    }

    /// The Job has its Pods, wants none, or is gone. Out: whom to wake: if it was to try, the next one is.
    fn leave(&mut self, key: &str) -> Vec<String> {
        self.trying.remove(key);
        let tried = self.take(key).is_some_and(|waiting| waiting.until.is_none());
        if tried { self.wake(namespace(key)) } else { Vec::new() }
    }

    /// There may be room in the namespace. Out: whom to wake.
    fn room(&mut self, namespace: &str) -> Vec<String> {
        // Those that try now may be refused for the time before.
        within(&mut self.trying, namespace).for_each(|room| *room = true);
        self.wake(namespace)
    }

    /// Of those that lack the same, the one that waits longest.
    fn wake(&mut self, namespace: &str) -> Vec<String> {
        let woken: Vec<String> = within(&mut self.alike, namespace).filter_map(|alike| alike.asleep.values().next().cloned()).collect();
        woken.iter().for_each(|key| self.retry(key));
        woken
    }

    /// The Job may try when it is synced next.
    fn retry(&mut self, key: &str) {
        if let Some(waiting) = self.take(key) {
            self.put(key, Waiting { until: None, refusals: 0, ..waiting });
        }
    }

    /// The Job is not in the line.
    fn put(&mut self, key: &str, waiting: Waiting) {
        let alike = self.alike.entry(waiting.lacks.clone()).or_default();
        if waiting.until.is_some() {
            alike.asleep.insert(waiting.place, key.to_owned());
        } else {
            alike.awake += 1;
        }
        self.waiting.insert(key.to_owned(), waiting);
    }

    fn take(&mut self, key: &str) -> Option<Waiting> {
        let waiting = self.waiting.remove(key)?;
        let alike = self.alike.get_mut(&waiting.lacks).expect("`put` has counted it");
        if alike.asleep.remove(&waiting.place).is_none() {
            alike.awake -= 1;
        }
        if alike.asleep.is_empty() && alike.awake == 0 {
            self.alike.remove(&waiting.lacks);
        }
        Some(waiting)
    }
}

fn namespace(key: &str) -> &str {
    key.split_once('/').map_or("", |(namespace, _)| namespace)
}

/// What is known of one namespace.
fn within<'a, T>(all: &'a mut BTreeMap<String, T>, namespace: &str) -> impl Iterator<Item = &'a mut T> + use<'a, T> {
    let prefix = format!("{namespace}/");
    all.range_mut(prefix.clone()..).take_while(move |(key, _)| key.starts_with(&prefix)).map(|(_, value)| value)
}

/// The line and the queue of the Jobs that it wakes; clones share both.
#[derive(Clone)]
pub struct Refused {
    line: Arc<Mutex<Line>>,
    queue: Workqueue<String>,
}

impl Refused {
    pub fn new(queue: &Workqueue<String>) -> Self {
        Refused { line: Arc::default(), queue: queue.clone() }
    }

    fn line(&self) -> MutexGuard<'_, Line> {
        self.line.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn wake(&self, jobs: Vec<String>) {
        jobs.into_iter().for_each(|key| self.queue.add(key));
    }

    pub fn begin(&self, key: &str) -> Option<Duration> {
        self.line().begin(key, Instant::now())
    }

    pub fn join(&self, key: &str, lacks: &str, got_some: bool) {
        let woken = self.line().join(key, lacks, got_some, Instant::now());
        self.wake(woken);
    }

    pub fn leave(&self, key: &str) {
        let woken = self.line().leave(key);
        self.wake(woken);
    }

    /// The Job was changed: it may ask for less now.
    pub fn retry(&self, key: &str) {
        self.line().retry(key);
    }

    /// Out: whether anybody was woken.
    fn room(&self, namespace: Option<&str>) -> bool {
        let woken = self.line().room(namespace.unwrap_or_default());
        let any = !woken.is_empty();
        self.wake(woken);
        any
    }

    pub fn watch(&self, informers: &mut Informers, scope: &Scope) {
        let refused = self.clone();
        if *scope == Scope::Everything {
            informers.quotas.informer.add_handler(move |delta: &Delta<ResourceQuota>| {
                if quota::has_more_room(delta) {
                    // A raised limit has room for many; who was woken once is not again, so this ends.
                    while refused.room(delta.object().metadata.namespace.as_deref()) && quota::is_raised(delta) {}
                }
            });
        } else {
            // Nobody follows quotas there. The end of a Pod is the usual reason for room.
            informers.pods.informer.add_handler(move |delta: &Delta<Pod>| {
                let (old, new) = delta.sides();
                if old.is_some_and(|pod| !has_ended(pod)) && new.is_none_or(|pod| has_ended(pod)) {
                    refused.room(delta.object().metadata.namespace.as_deref());
                }
            });
        }
    }
}

/// What a quota has no room for, in the server's words: the quota and what was asked of it. None: that was not the reason.
pub fn lacking(error: &kube::Error) -> Option<String> {
    let kube::Error::Api(status) = error else { return None };
    let (_, quota) = status.message.split_once("exceeded quota: ").filter(|_| status.reason == "Forbidden")?;
    Some(quota.split_once(", used: ").map_or(quota, |(asked, _)| asked).to_owned())
}

#[cfg(test)]
#[path = "quota_waiters_tests.rs"]
mod tests;
