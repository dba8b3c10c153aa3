//! Batches of writes, for controllers that decide about many objects at once (ADR 0064).
//!
//! A controller waits for a batch only while it makes progress. Writes that hang, for example on
//! an admission webhook, continue in the background.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use futures::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use parking_lot::Mutex;
use tokio::{
    sync::{Semaphore, oneshot},
    task::JoinSet,
    time::timeout,
};

use crate::{limits::WRITE_STALL_TIMEOUT, worker::propagate_panic};

/// The requests that carry out one decision.
pub struct PlannedWrite<T> {
    /// Identifies the object. The write waits for an unfinished one with the same key.
    pub key: String,
    /// Writes that are likely to hang together, such as those of one namespace, share a lane.
    pub lane: String,
    /// If the lane is full, the write is dropped without an outcome instead of queued.
    pub is_optional: bool,
    /// Must not own the pool, or dropping the controller would not cancel it.
    pub requests: BoxFuture<'static, T>,
}

/// Runs writes and keeps their outcomes. Dropping it cancels them.
pub struct WritePool<T> {
    concurrency: usize,
    keys: Semaphores,
    lanes: Semaphores,
    batches: JoinSet<()>,
    finished: Arc<Mutex<Vec<FinishedWrite<T>>>>,
    wake: Arc<dyn Fn() + Send + Sync>,
}

struct FinishedWrite<T> {
    outcome: T,
    /// Keeps the key busy until the controller has seen the outcome.
    _key: Arc<Semaphore>,
}

impl<T: Send + 'static> WritePool<T> {
    /// `concurrency` limits each lane, and each batch until it stalls. `wake` is called for every
    /// write that finishes in the background.
    pub fn new(concurrency: usize, wake: impl Fn() + Send + Sync + 'static) -> Self {
        WritePool {
            concurrency,
            keys: Semaphores::default(),
            lanes: Semaphores::default(),
            batches: JoinSet::new(),
            finished: Arc::default(),
            wake: Arc::new(wake),
        }
    }

    /// Returns whether the outcome of a write with this key has yet to be taken.
    pub fn is_busy(&self, key: &str) -> bool {
        self.keys.get(key).is_some()
    }

    /// Returns whether no key is busy.
    pub fn is_idle(&self) -> bool {
        self.keys.0.values().all(|key| key.strong_count() == 0)
    }

    /// Starts the writes in order. Returns when all have finished, or when none has for
    /// [`WRITE_STALL_TIMEOUT`].
    pub async fn run(&mut self, writes: Vec<PlannedWrite<T>>) {
        if writes.is_empty() {
            return;
        }
        self.keys.remove_unused();
        self.lanes.remove_unused();
        let mut waiting =
            Vec::from_iter(writes.into_iter().map(|write| self.enqueue(write))).into_iter();
        let concurrency = self.concurrency;
        let wake = self.wake.clone();
        let (caller, released) = oneshot::channel::<()>();
        self.batches.spawn(async move {
            let mut caller = Some(caller);
            let mut running = FuturesUnordered::from_iter(waiting.by_ref().take(concurrency));
            while !running.is_empty() {
                if timeout(WRITE_STALL_TIMEOUT, running.next()).await.is_err() {
                    drop(caller.take());
                    running.extend(waiting.by_ref().take(concurrency));
                    continue;
                }
                running.extend(waiting.next());
                if caller.is_none() {
                    wake();
                }
            }
        });
        let _ = released.await;
    }

    fn enqueue(&mut self, write: PlannedWrite<T>) -> BoxFuture<'static, ()> {
        let PlannedWrite { key, lane, is_optional, requests } = write;
        let key = self.keys.get_or_create(key, 1);
        let lane = self.lanes.get_or_create(lane, self.concurrency);
        // A later batch may start its write for this key before this batch does.
        let turn = key.clone().try_acquire_owned().ok();
        let finished = self.finished.clone();
        async move {
            let _turn = if turn.is_some() { turn } else { key.clone().acquire_owned().await.ok() };
            if is_optional && lane.available_permits() == 0 {
                return;
            }
            let _slot = lane.acquire_owned().await;
            let outcome = requests.await;
            finished.lock().push(FinishedWrite { outcome, _key: key });
        }
        .boxed()
    }

    /// Returns whether [`Self::take_outcomes`] would return any.
    pub fn has_outcomes(&self) -> bool {
        !self.finished.lock().is_empty()
    }

    /// Returns the outcomes of the writes that have finished since the last call.
    pub fn take_outcomes(&mut self) -> Vec<T> {
        while let Some(batch) = self.batches.try_join_next() {
            propagate_panic(batch);
        }
        let finished = std::mem::take(&mut *self.finished.lock());
        finished.into_iter().map(|write| write.outcome).collect()
    }

    /// Waits for the writes in the background.
    #[cfg(test)]
    pub async fn join(&mut self) {
        while let Some(batch) = self.batches.join_next().await {
            propagate_panic(batch);
        }
    }
}

/// Semaphores by name, which exist only while a write refers to them.
#[derive(Default)]
struct Semaphores(BTreeMap<String, Weak<Semaphore>>);

impl Semaphores {
    fn get(&self, name: &str) -> Option<Arc<Semaphore>> {
        self.0.get(name)?.upgrade()
    }

    fn get_or_create(&mut self, name: String, permits: usize) -> Arc<Semaphore> {
        let semaphore = self.get(&name).unwrap_or_else(|| Arc::new(Semaphore::new(permits)));
        self.0.insert(name, Arc::downgrade(&semaphore));
        semaphore
    }

    fn remove_unused(&mut self) {
        self.0.retain(|_, semaphore| semaphore.strong_count() > 0);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::{sync::Notify, time::sleep};

    use super::*;

    /// Plans a write whose outcome is its duration.
    fn plan(key: &str, lane: &str, milliseconds: u64) -> PlannedWrite<u64> {
        let requests = async move {
            sleep(Duration::from_millis(milliseconds)).await;
            milliseconds
        };
        PlannedWrite {
            key: key.into(),
            lane: lane.into(),
            is_optional: false,
            requests: requests.boxed(),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn waits_for_a_batch_that_makes_progress() {
        let mut pool = WritePool::new(1, || {});
        pool.run(vec![plan("a", "x", 200), plan("b", "y", 150), plan("c", "z", 100)]).await;
        assert!(pool.is_busy("a") && !pool.is_idle());
        assert_eq!(pool.take_outcomes(), [200, 150, 100]);
        assert!(!pool.is_busy("a") && pool.is_idle());
    }

    #[tokio::test(start_paused = true)]
    async fn a_hanging_write_delays_only_its_key_and_lane() {
        let woken = Arc::new(Notify::new());
        let wake = woken.clone();
        let mut pool = WritePool::new(1, move || wake.notify_one());
        pool.run(vec![plan("a", "x", 30_000), plan("b", "x", 1)]).await;
        pool.run(vec![plan("a", "y", 20), plan("c", "y", 3)]).await;
        assert!(timeout(Duration::from_secs(1), woken.notified()).await.is_ok());
        assert_eq!(pool.take_outcomes(), [3]);
        pool.join().await;
        assert_eq!(pool.take_outcomes(), [30_000, 1, 20]);
    }

    #[tokio::test(start_paused = true)]
    async fn an_optional_write_does_not_hold_its_key_behind_a_full_lane() {
        let mut pool = WritePool::new(1, || {});
        for key in ["a", "b"] {
            pool.run(vec![PlannedWrite { is_optional: true, ..plan(key, "x", 30_000) }]).await;
        }
        pool.run(vec![plan("b", "y", 1)]).await;
        pool.join().await;
        assert_eq!(pool.take_outcomes(), [1, 30_000]);
    }
}
