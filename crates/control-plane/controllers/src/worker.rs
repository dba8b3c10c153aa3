//! The worker loop shared by the controllers. Failed keys are retried indefinitely with backoff.

use std::{
    fmt::{Debug, Display},
    future::Future,
    time::Duration,
};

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
///
/// While all hang, for example on an admission webhook, more start at a slow pace (ADR 0064).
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
    let mut stalled_at = tokio::time::Instant::now();
    loop {
        let is_full = running.len() >= count;
        let has_room = running.len() < count + limits::MAX_SPARE_SYNCS;
        let source = &queue;
        let next_key = async move {
            if is_full {
                tokio::time::sleep_until(stalled_at).await;
            }
            source.get().await
        };
        tokio::select! {
            biased;
            Some(outcome) = running.join_next() => propagate_panic(outcome),
            key = next_key, if has_room => {
                stalled_at = tokio::time::Instant::now() + limits::SPARE_SYNC_INTERVAL;
                let queue = queue.clone();
                let syncing = sync(key.clone());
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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn hanging_syncs_do_not_block_other_keys() {
        let queue = Workqueue::new(RETRY);
        for key in ["a", "b", "c"] {
            queue.add(key.to_owned());
        }
        let hang = |_| std::future::pending::<Result<Requeue, String>>();
        let worker = run_workers(queue.clone(), "test", 1, hang);
        let _ = tokio::time::timeout(Duration::from_secs(1), worker).await;
        assert_eq!(queue.in_progress(), 3);
    }
}
