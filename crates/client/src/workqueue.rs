//! Workqueue: keys to work on, each at most once at a time, with delays and per-key exponential retry (spec/jobs.md 4.1).
//!
//! In: keys, now or later, from informer handlers and workers. Out: keys in a deterministic order: flows take turns, and within each it is
//! first in, first out; delayed ones by due time.
//! Never: hands a key to two workers at once; loses a key that was added while it was being worked on; reads the wall clock.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use piecework_fairness::FairQueue;
use tokio::sync::Notify;
use tokio::time::Instant;

pub use crate::backoff::RetryLimits;

/// Delays are cut to this (a year), so that a due time always exists.
const DELAY_LIMIT: Duration = Duration::from_secs(365 * 24 * 3600);

/// When a delayed key is due, and its place among those due at the same time.
type Due = (Instant, u64);

/// Whose work a key is, and which part of it (`piecework_fairness::name` makes both). Flows take turns, and so do the parts of each.
pub type Flow = [u64; 2];

struct State<K> {
    flow: Box<dyn Fn(&K) -> Flow + Send>,
    /// Keys to hand out; none is in it twice.
    ready: FairQueue<K>,
    /// Keys that wait: in `ready`, or added while being worked on.
    dirty: BTreeSet<K>,
    processing: BTreeSet<K>,
    delayed: BTreeMap<Due, K>,
    due_of: BTreeMap<K, Due>,
    next_sequence: u64,
    failures: BTreeMap<K, u32>,
}

struct Shared<K> {
    state: Mutex<State<K>>,
    changed: Notify,
    limits: RetryLimits,
}

/// A handle to a queue; clones share it.
pub struct Workqueue<K> {
    shared: Arc<Shared<K>>,
}

impl<K> std::fmt::Debug for Workqueue<K> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Workqueue").field("limits", &self.shared.limits).finish_non_exhaustive()
    }
}

impl<K> Clone for Workqueue<K> {
    fn clone(&self) -> Self {
        Workqueue { shared: Arc::clone(&self.shared) }
    }
}

impl<K: Ord + Clone> State<K> {
    /// Out: whether there is more to hand out now.
    fn add(&mut self, key: K) -> bool {
        let is_ready = self.dirty.insert(key.clone()) && !self.processing.contains(&key);
        if is_ready {
            self.line_up(key);
        }
        is_ready
    }

    fn line_up(&mut self, key: K) {
        self.ready.push(&(self.flow)(&key), key);
    }

    fn add_at(&mut self, key: K, at: Instant) {
        if let Some(due) = self.due_of.get(&key) {
            if due.0 <= at {
                return;
            }
            self.delayed.remove(due);
        }
        let due = (at, self.next_sequence);
        self.next_sequence += 1;
        self.due_of.insert(key.clone(), due);
        self.delayed.insert(due, key);
    }

    fn release_due(&mut self, now: Instant) {
        while let Some(first) = self.delayed.first_entry() {
            if first.key().0 > now {
                return;
            }
            let key = first.remove();
            self.due_of.remove(&key);
            self.add(key);
        }
    }

    fn release_delayed(&mut self) {
        self.due_of.clear();
        for key in std::mem::take(&mut self.delayed).into_values() {
            self.add(key);
        }
        // Their workers may have reckoned the next delay already.
        self.dirty.extend(self.processing.iter().cloned());
    }
}

impl<K: Ord + Clone> Workqueue<K> {
    /// All keys are of one flow.
    pub fn new(limits: RetryLimits) -> Self {
        Self::fair(limits, |_| Flow::default())
    }

    /// `flow` is asked whenever a key begins to wait, and must not use this queue.
    pub fn fair(limits: RetryLimits, flow: impl Fn(&K) -> Flow + Send + 'static) -> Self {
        Workqueue {
            shared: Arc::new(Shared {
                state: Mutex::new(State {
                    flow: Box::new(flow),
                    ready: FairQueue::default(),
                    dirty: BTreeSet::new(),
                    processing: BTreeSet::new(),
                    delayed: BTreeMap::new(),
                    due_of: BTreeMap::new(),
                    next_sequence: 0,
                    failures: BTreeMap::new(),
                }),
                changed: Notify::new(),
                limits,
            }),
        }
    }

    fn state(&self) -> MutexGuard<'_, State<K>> {
        self.shared.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds the key to the end of its flow. A key that waits already stays where it is; one being worked on comes again after `done`.
    pub fn add(&self, key: K) {
        if self.state().add(key) {
            self.shared.changed.notify_one();
        }
    }

    /// Adds the key after `delay`. Of several pending times for one key the earliest wins; a key that waits already is not held back.
    pub fn add_after(&self, key: K, delay: Duration) {
        if delay.is_zero() {
            return self.add(key);
        }
        let at = Instant::now() + delay.min(DELAY_LIMIT);
        self.state().add_at(key, at);
        self.shared.changed.notify_one();
    }

    /// Adds the key after its backoff, which doubles with each call until `forget`.
    pub fn add_rate_limited(&self, key: K) {
        let mut state = self.state();
        let failures = state.failures.entry(key.clone()).or_default();
        let delay = self.shared.limits.delay(*failures);
        *failures = failures.saturating_add(1);
        drop(state);
        self.add_after(key, delay);
    }

    /// Makes every delayed key due at once, in the order of their due times; keys being worked on come again after `done`. For delays that
    /// stood for times of a clock which was set. Backoffs end early too, and the next ones go on doubling.
    pub fn release_delayed(&self) {
        self.state().release_delayed();
        self.shared.changed.notify_one();
    }

    /// Takes back `add_after`, for a key whose object is gone.
    pub fn cancel_delay(&self, key: &K) {
        let mut state = self.state();
        if let Some(due) = state.due_of.remove(key) {
            state.delayed.remove(&due);
        }
    }

    /// Starts the key's backoff over. Does not take it out of the queue.
    pub fn forget(&self, key: &K) {
        self.state().failures.remove(key);
    }

    /// How many keys are being worked on.
    pub fn in_progress(&self) -> usize {
        self.state().processing.len()
    }

    /// The next key, which then counts as being worked on until `done`. Dropping the future loses nothing.
    pub async fn get(&self) -> K {
        loop {
            let changed = self.shared.changed.notified();
            tokio::pin!(changed);
            // Registered before looking, so that no change in between is missed.
            changed.as_mut().enable();
            let next_due = {
                let mut state = self.state();
                state.release_due(Instant::now());
                if let Some(key) = state.ready.pop() {
                    state.dirty.remove(&key);
                    state.processing.insert(key.clone());
                    let more = !state.ready.is_empty() || !state.delayed.is_empty();
                    drop(state);
                    if more {
                        // Another worker takes the rest, or watches over the next due time.
                        self.shared.changed.notify_one();
                    }
                    return key;
                }
                state.delayed.first_key_value().map(|(due, _)| due.0)
            };
            match next_due {
                None => changed.await,
                Some(at) => {
                    tokio::select! {
                        biased;
                        () = changed => {}
                        () = tokio::time::sleep_until(at) => {}
                    }
                }
            }
        }
    }

    /// The key's work is finished; if it was added meanwhile it comes again.
    pub fn done(&self, key: &K) {
        let mut state = self.state();
        if state.processing.remove(key) && state.dirty.contains(key) {
            state.line_up(key.clone());
            drop(state);
            self.shared.changed.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use tokio::task::JoinSet;

    const LIMITS: RetryLimits = RetryLimits { base: Duration::from_secs(1), cap: Duration::from_secs(5) };

    fn seconds(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    async fn take(queue: &Workqueue<&'static str>) -> &'static str {
        let key = queue.get().await;
        queue.done(&key);
        key
    }

    #[tokio::test(start_paused = true)]
    async fn first_in_first_out_and_once() {
        let queue = Workqueue::new(LIMITS);
        for key in ["b", "a", "b", "c", "a"] {
            queue.add(key);
        }
        let order = [take(&queue).await, take(&queue).await, take(&queue).await];
        assert_eq!(order, ["b", "a", "c"]);
        assert_eq!(queue.get().now_or_never(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn flows_take_turns_also_with_keys_that_come_again() {
        let queue = Workqueue::fair(LIMITS, |key: &&str| [piecework_fairness::name(&key[..1]), 0]);
        queue.add("b1");
        assert_eq!(queue.get().await, "b1");
        for key in ["a1", "a2", "a3", "b1"] {
            queue.add(key);
        }
        queue.done(&"b1");
        assert_eq!([take(&queue).await, take(&queue).await, take(&queue).await], ["a1", "b1", "a2"]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_key_is_with_one_worker_at_a_time() {
        let queue = Workqueue::new(LIMITS);
        queue.add("a");
        assert_eq!(queue.get().await, "a");
        queue.add("a");
        queue.add("a");
        assert_eq!(queue.get().now_or_never(), None);
        queue.done(&"a");
        assert_eq!(queue.get().await, "a");
        queue.done(&"a");
        assert_eq!(queue.get().now_or_never(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn delays_order_by_due_time_then_by_call() {
        let queue = Workqueue::new(LIMITS);
        let start = Instant::now();
        for (key, delay) in [("late", 9), ("x", 3), ("a", 3), ("soon", 1), ("now", 0)] {
            queue.add_after(key, seconds(delay));
        }
        for (key, at) in [("now", 0), ("soon", 1), ("x", 3), ("a", 3), ("late", 9)] {
            assert_eq!(take(&queue).await, key);
            assert_eq!(start.elapsed().as_secs(), at, "{key}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_earliest_pending_time_wins() {
        let queue = Workqueue::new(LIMITS);
        let start = Instant::now();
        for delay in [7, 2, 5] {
            queue.add_after("a", seconds(delay));
        }
        queue.add_after("end", seconds(20));
        assert_eq!(take(&queue).await, "a");
        assert_eq!(start.elapsed().as_secs(), 2);
        // The later times are gone with the earliest.
        assert_eq!(take(&queue).await, "end");
        assert_eq!(start.elapsed().as_secs(), 20);
    }

    #[tokio::test(start_paused = true)]
    async fn an_earlier_delay_wakes_a_waiting_worker() {
        let queue = Workqueue::new(LIMITS);
        queue.add_after("late", seconds(100));
        let worker = tokio::spawn({
            let queue = queue.clone();
            async move { (queue.get().await, queue.get().await) }
        });
        tokio::task::yield_now().await;
        queue.add_after("soon", seconds(1));
        assert_eq!(worker.await.expect("the worker ends"), ("soon", "late"));
    }

    #[tokio::test(start_paused = true)]
    async fn released_keys_are_due_at_once() {
        let queue = Workqueue::new(LIMITS);
        let start = Instant::now();
        queue.add("busy");
        assert_eq!(queue.get().await, "busy");
        queue.add_after("tomorrow", seconds(86_400));
        queue.add_after("tonight", seconds(3600));
        let worker = tokio::spawn({
            let queue = queue.clone();
            async move { (take(&queue).await, take(&queue).await) }
        });
        tokio::task::yield_now().await;
        queue.release_delayed();
        assert_eq!(worker.await.expect("the worker ends"), ("tonight", "tomorrow"));
        queue.add_after("busy", seconds(60));
        queue.done(&"busy");
        assert_eq!(take(&queue).await, "busy");
        assert_eq!(start.elapsed().as_secs(), 0);
        // Delays of later calls hold.
        assert_eq!(take(&queue).await, "busy");
        assert_eq!(start.elapsed().as_secs(), 60);
        assert_eq!(queue.get().now_or_never(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn retries_back_off_until_forgotten() {
        let queue = Workqueue::new(LIMITS);
        let mut last = Instant::now();
        for expected in [1, 2, 4, 5, 5] {
            queue.add_rate_limited("a");
            assert_eq!(take(&queue).await, "a");
            assert_eq!(last.elapsed().as_secs(), expected);
            last = Instant::now();
        }
        queue.forget(&"a");
        queue.add_rate_limited("a");
        assert_eq!(take(&queue).await, "a");
        assert_eq!(last.elapsed().as_secs(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn several_workers_get_everything_once() {
        let queue = Workqueue::new(LIMITS);
        let got: Arc<Mutex<Vec<(usize, u64)>>> = Arc::default();
        let mut workers: JoinSet<()> = JoinSet::new();
        for worker in 0..4 {
            let (queue, got) = (queue.clone(), got.clone());
            workers.spawn(async move {
                loop {
                    let key = queue.get().await;
                    got.lock().unwrap().push((worker, key));
                    tokio::time::sleep(Duration::from_millis(1)).await;
                    queue.done(&key);
                }
            });
        }
        tokio::task::yield_now().await;
        for key in 0..50u64 {
            queue.add(key);
            queue.add_after(100 + key, Duration::from_millis(key));
        }
        tokio::time::sleep(seconds(10)).await;
        let got = got.lock().unwrap();
        assert_eq!(got.iter().map(|(worker, _)| *worker).collect::<BTreeSet<_>>().len(), 4, "all four get some");
        let mut all: Vec<u64> = got.iter().map(|(_, key)| *key).collect();
        all.sort_unstable();
        assert_eq!(all, (0..50).chain(100..150).collect::<Vec<_>>());
    }

    #[tokio::test(start_paused = true)]
    async fn a_dropped_get_loses_nothing() {
        let queue = Workqueue::new(LIMITS);
        for _ in 0..3 {
            let outcome = tokio::time::timeout(seconds(1), queue.get()).await;
            assert!(outcome.is_err());
        }
        queue.add("a");
        assert_eq!(take(&queue).await, "a");
        queue.add_after("huge", Duration::MAX);
        assert_eq!(queue.get().now_or_never(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_delay_that_was_taken_back_brings_nothing() {
        let second = Duration::from_secs(1);
        let queue = Workqueue::new(RetryLimits { base: second, cap: second });
        queue.add_after("gone", second);
        queue.add_after("stays", 2 * second);
        queue.cancel_delay(&"gone");
        assert_eq!(queue.get().await, "stays");
    }
}
