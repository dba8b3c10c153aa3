//! The worker loop shared by the controllers. Failed keys are retried indefinitely with backoff.

use std::{
    fmt::{Debug, Display},
    future::Future,
    time::Duration,
};

use futures::{StreamExt, stream};
use jiff::Timestamp;
use piecework_client::{
    backoff::RetryLimits,
    error_log::{RecentErrors, format_api_error, is_stale_cache_error},
    workqueue::Workqueue,
};
use tokio::task::{JoinError, JoinSet};

use crate::limits;

/// When to sync a key again if no event arrives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Requeue {
    No,
    After(Duration),
}

impl Requeue {
    /// Requeues at the given time, or not at all for `None`.
    pub fn deadline(deadline: Option<Timestamp>, now: Timestamp) -> Self {
        deadline.map_or(Requeue::No, |deadline| Requeue::After(duration_until(deadline, now)))
    }
}

/// Returns the time until `deadline`, or zero if it has passed.
pub fn duration_until(deadline: Timestamp, now: Timestamp) -> Duration {
    Duration::try_from(deadline.duration_since(now)).unwrap_or(Duration::ZERO)
}

/// Shared by all workers, because an outage or a missing permission fails them all in the same way.
static RECENT_ERRORS: RecentErrors = RecentErrors::new();

/// Backoff after a failed sync.
pub const RETRY: RetryLimits = RetryLimits { base: limits::RETRY_BASE, cap: limits::RETRY_CAP };
/// A faster backoff for failures that usually come from a stale cache.
pub const CONFLICT_RETRY: RetryLimits =
    RetryLimits { base: limits::CONFLICT_RETRY_BASE, cap: limits::RETRY_CAP };

/// Logs a sync error: as a warning if it is new and unexpected, and at debug level otherwise.
pub fn log_sync_error(controller: &'static str, key: &impl Debug, error: &impl Display) {
    let message = format_api_error(error);
    // Ignore digits when deduplicating, because errors from a full store include its size.
    if !is_stale_cache_error(&message)
        && RECENT_ERRORS.insert(&message.replace(char::is_numeric, ""))
    {
        tracing::warn!(controller, ?key, "sync failed; will retry: {message}");
    } else {
        tracing::debug!(controller, ?key, "sync failed again: {message}");
    }
}

/// Processes keys from `queue` forever. `controller` identifies the worker in logs.
pub async fn run_worker<K, E, F>(
    queue: Workqueue<K>,
    controller: &'static str,
    sync: impl Fn(K) -> F,
) where
    K: Ord + Clone + Debug,
    E: Display,
    F: Future<Output = Result<Requeue, E>>,
{
    loop {
        let key = queue.get().await;
        process(&queue, controller, key.clone(), sync(key)).await;
    }
}

/// Like [`run_worker`], with up to `count` syncs at once. Each has a task only while it runs.
pub async fn run_workers<E, F>(
    queue: Workqueue<String>,
    controller: &'static str,
    count: usize,
    sync: impl Fn(String) -> F,
) where
    E: Display + Send + 'static,
    F: Future<Output = Result<Requeue, E>> + Send + 'static,
{
    let mut running = JoinSet::new();
    loop {
        let has_room = running.len() < count;
        tokio::select! {
            biased;
            Some(outcome) = running.join_next() => propagate_panic(outcome),
            key = queue.get(), if has_room => {
                let (queue, syncing) = (queue.clone(), sync(key.clone()));
                running.spawn(async move { process(&queue, controller, key, syncing).await });
            }
        }
    }
}

/// Continues the panic of a finished task, if it had one.
pub fn propagate_panic(outcome: Result<(), JoinError>) {
    if let Err(error) = outcome
        && error.is_panic()
    {
        std::panic::resume_unwind(error.into_panic());
    }
}

async fn process<K: Ord + Clone + Debug, E: Display>(
    queue: &Workqueue<K>,
    controller: &'static str,
    key: K,
    sync: impl Future<Output = Result<Requeue, E>>,
) {
    match sync.await {
        Ok(requeue) => {
            queue.forget(&key);
            if let Requeue::After(delay) = requeue {
                queue.add_after(key.clone(), delay);
            }
        }
        Err(error) => {
            log_sync_error(controller, &key, &error);
            queue.add_rate_limited(key.clone());
        }
    }
    queue.done(&key);
}

/// A worker of a controller whose writes may wait for a hanging admission webhook (ADR 0064).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Worker {
    Regular,
    /// Takes keys at a slow pace, without waiting for its earlier syncs.
    Spare,
}

impl Worker {
    /// Returns `count` regular workers and a spare one.
    pub fn list(count: usize) -> impl Iterator<Item = Self> {
        std::iter::repeat_n(Worker::Regular, count).chain([Worker::Spare])
    }

    /// Processes keys forever, like [`run_worker`].
    pub async fn run<E: Display, F: Future<Output = Result<Requeue, E>>>(
        self,
        queue: Workqueue<String>,
        controller: &'static str,
        sync: impl Fn(String) -> F,
    ) {
        if self == Worker::Regular {
            return run_worker(queue, controller, sync).await;
        }
        let keys = stream::unfold(queue.clone(), |queue| async move {
            tokio::time::sleep(limits::SPARE_SYNC_INTERVAL).await;
            let key = queue.get().await;
            Some((key, queue))
        });
        let start = |key: String| process(&queue, controller, key.clone(), sync(key));
        keys.for_each_concurrent(limits::MAX_SPARE_SYNCS, start).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn hanging_syncs_do_not_stop_the_spare_worker() {
        let queue = Workqueue::new(RETRY);
        for key in ["a", "b", "c"] {
            queue.add(key.to_owned());
        }
        let hang = |_| std::future::pending::<Result<Requeue, String>>();
        let worker = Worker::Spare.run(queue.clone(), "test", hang);
        let _ = tokio::time::timeout(Duration::from_secs(1), worker).await;
        assert_eq!(queue.in_progress(), 3);
    }
}
