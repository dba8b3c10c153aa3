//! Lets a new Pod wait for the Service changes that its node has seen but not applied yet.
//!
//! A Pod starts faster than the pause between two rule updates. Its first connection would fail
//! although its Service was ready before the Pod was created.

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::{
    sync::{Notify, watch},
    time::timeout,
};

use crate::limits::{FORWARDING_INTERVAL, SERVICE_RULES_WAIT};

/// Counts the changes to Services and EndpointSlices.
#[derive(Default)]
pub struct ServiceBacklog {
    seen: AtomicU64,
    applied: watch::Sender<u64>,
    awaited: Notify,
}

impl ServiceBacklog {
    /// Records a change that is already in its informer's cache.
    pub(super) fn record_change(&self) {
        self.seen.fetch_add(1, Ordering::SeqCst);
    }

    /// Runs an update of the DNS names and rules, which must read the caches when it is polled.
    pub(super) async fn apply<E>(
        &self,
        update: impl Future<Output = Result<(), E>>,
    ) -> Result<(), E> {
        let seen = self.seen.load(Ordering::SeqCst);
        let result = update.await;
        // No Pod waits while updates fail, because it may not need Services.
        self.applied.send_replace(if result.is_ok() { seen } else { u64::MAX });
        result
    }

    /// Lets changes accumulate for [`FORWARDING_INTERVAL`], unless a Pod waits for them.
    pub(super) async fn pause(&self) {
        let _ = timeout(FORWARDING_INTERVAL, self.awaited.notified()).await;
    }

    /// Waits until the changes so far are applied, for at most [`SERVICE_RULES_WAIT`].
    pub async fn flush(&self) {
        let seen = self.seen.load(Ordering::SeqCst);
        let mut applied = self.applied.subscribe();
        if *applied.borrow() < seen {
            self.awaited.notify_one();
            let _ = timeout(SERVICE_RULES_WAIT, applied.wait_for(|count| *count >= seen)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_flush_ends_the_pause_and_needs_an_update_that_began_after_the_change() {
        let backlog = ServiceBacklog::default();
        let overtaken = async {
            backlog.record_change();
            Ok::<_, ()>(())
        };
        assert!(backlog.apply(overtaken).await.is_ok());
        assert_eq!(backlog.pause().now_or_never(), None);
        let mut flush = pin!(backlog.flush());
        assert_eq!(flush.as_mut().now_or_never(), None);
        assert_eq!(backlog.pause().now_or_never(), Some(()));
        assert!(backlog.apply(async { Ok::<_, ()>(()) }).await.is_ok());
        assert_eq!(flush.now_or_never(), Some(()));
    }

    #[tokio::test(start_paused = true)]
    async fn failing_updates_delay_no_pod() {
        let backlog = ServiceBacklog::default();
        assert!(backlog.apply(async { Err("no rules") }).await.is_err());
        backlog.record_change();
        assert_eq!(backlog.flush().now_or_never(), Some(()));
    }
}
