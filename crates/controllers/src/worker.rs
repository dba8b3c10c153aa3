//! Workers on a queue: take a key, sync it, come back when told.
//!
//! In: a queue and a sync function. Out: calls, each key with one worker at a time. Never: gives up on a key; failures come back with
//! growing delay.

use crate::limits;
use jiff::Timestamp;
use piecework_client::{
    backoff::RetryLimits,
    error_log::{Told, is_ordinary, plain},
    workqueue::Workqueue,
};
use std::{
    fmt::{Debug, Display},
    future::Future,
    time::Duration,
};

/// When to look at a key again without an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Again {
    No,
    After(Duration),
}

impl Again {
    /// `None`: only an event brings the key back.
    pub fn at(at: Option<Timestamp>, now: Timestamp) -> Self {
        at.map_or(Again::No, |at| Again::After(until(at, now)))
    }
}

/// Nothing for a time that has come.
pub fn until(at: Timestamp, now: Timestamp) -> Duration {
    Duration::try_from(at.duration_since(now)).unwrap_or(Duration::ZERO)
}

/// By all workers: without rights, or without a server, all of them fail in the same way.
static TOLD: Told = Told::nothing();

// After a failed sync.
pub const RETRY: RetryLimits = RetryLimits { base: limits::RETRY_BASE, cap: limits::RETRY_CAP };
// The same where a cache only has to catch up.
pub const CATCH_UP: RetryLimits = RetryLimits { base: limits::CATCH_UP_BASE, cap: limits::RETRY_CAP };

/// Logs a failure that is tried again: as a warning if it is news. `what` names the work, `key` what it was for.
pub fn complain(what: &'static str, key: &impl Debug, error: &impl Display) {
    let line = plain(error);
    // Other numbers are no news: a full server names its bytes in each refusal.
    if !is_ordinary(&line) && TOLD.is_news(&line.replace(char::is_numeric, "")) {
        tracing::warn!(what, ?key, "sync failed; it will be tried again: {line}");
    } else {
        tracing::debug!(what, ?key, "sync failed again: {line}");
    }
}

/// One worker, for ever. `what` names the work in logs.
pub async fn work<K, E, F>(queue: Workqueue<K>, what: &'static str, sync: impl Fn(K) -> F)
where
    K: Ord + Clone + Debug,
    E: Display,
    F: Future<Output = Result<Again, E>>,
{
    loop {
        let key = queue.get().await;
        match sync(key.clone()).await {
            Ok(again) => {
                queue.forget(&key);
                if let Again::After(delay) = again {
                    queue.add_after(key.clone(), delay);
                }
            }
            Err(error) => {
                complain(what, &key, &error);
                queue.add_rate_limited(key.clone());
            }
        }
        queue.done(&key);
    }
}
