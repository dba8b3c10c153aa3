//! How long nothing is told of a new Pod, unless it ends: what is over by then is one write instead of three.
//!
//! In: how many Pods of this node are as new. Out: the moment from which on a status that is no end is written. Never: silence for longer
//! than the named limits.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use crate::limits::{CONCURRENT_STARTS, CROWDED_STATUS_DELAY, FIRST_STATUS_DELAY, SHARED_STATUS_DELAY};

/// Pods of one node of which nothing was told yet.
pub type NewPods = Arc<AtomicUsize>;

/// The silence about one Pod.
pub struct StatusDelay {
    since: Instant,
    /// None once something was told.
    new_pods: Option<NewPods>,
}

impl StatusDelay {
    pub fn begin(new_pods: &NewPods) -> Self {
        new_pods.fetch_add(1, Ordering::Relaxed);
        StatusDelay { since: Instant::now(), new_pods: Some(Arc::clone(new_pods)) }
    }

    /// None: the silence is over.
    pub fn until(&self) -> Option<Instant> {
        let waiting = self.new_pods.as_ref()?.load(Ordering::Relaxed);
        Some(self.since + delay(waiting))
    }

    pub fn end(&mut self) {
        if let Some(new_pods) = self.new_pods.take() {
            new_pods.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

/// Not by the number of processors: a simulation has to be the same on every machine.
fn delay(new_pods: usize) -> Duration {
    match u32::try_from(new_pods) {
        Ok(number) if new_pods <= CONCURRENT_STARTS => (SHARED_STATUS_DELAY * number).max(FIRST_STATUS_DELAY),
        // More than can start at once: each of them would be told to wait, then to run, then to be over, and all of them would take longer.
        _ => CROWDED_STATUS_DELAY,
    }
}

impl Drop for StatusDelay {
    fn drop(&mut self) {
        self.end();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn as_long_as_so_many_pods_take_to_start() {
        for (new_pods, milliseconds) in [(1, 50), (2, 50), (8, 200), (16, 400), (17, 1000), (usize::MAX, 1000)] {
            assert_eq!(delay(new_pods), Duration::from_millis(milliseconds), "{new_pods}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn longer_in_a_crowd() {
        let new_pods = NewPods::default();
        let mut first = StatusDelay::begin(&new_pods);
        assert_eq!(first.until(), Some(Instant::now() + FIRST_STATUS_DELAY));
        let others: Vec<StatusDelay> = (0..CONCURRENT_STARTS).map(|_| StatusDelay::begin(&new_pods)).collect();
        assert_eq!(first.until(), Some(Instant::now() + CROWDED_STATUS_DELAY));
        first.end();
        first.end();
        assert_eq!((first.until(), new_pods.load(Ordering::Relaxed)), (None, CONCURRENT_STARTS));
        drop((first, others));
        assert_eq!(new_pods.load(Ordering::Relaxed), 0);
    }
}
