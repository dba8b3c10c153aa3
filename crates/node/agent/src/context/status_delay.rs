//! Delays the first status update of a new Pod, so that a short-lived Pod needs one write instead
//! of three.
//!
//! The delay grows with the number of new Pods on the node and with the server's latency, up to a
//! fixed limit. A terminal status is written immediately.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use tokio::time::Instant;

use super::server_latency::ServerLatency;
use crate::limits::{
    BURST_STATUS_DELAY, CONCURRENT_STARTS, FIRST_STATUS_DELAY, STATUS_DELAY_PER_POD,
    STATUS_DELAY_ROUND_TRIPS,
};

/// Number of Pods on the node with no status update yet.
pub type NewPods = Arc<AtomicUsize>;

/// The delay before one Pod's first status update.
pub struct StatusDelay {
    since: Instant,
    /// `None` once a status has been written.
    new_pods: Option<NewPods>,
}

impl StatusDelay {
    /// Starts the delay and counts the Pod as new.
    pub fn begin(new_pods: &NewPods) -> Self {
        new_pods.fetch_add(1, Ordering::Relaxed);
        StatusDelay { since: Instant::now(), new_pods: Some(Arc::clone(new_pods)) }
    }

    /// Returns when the delay expires, or `None` if it was ended.
    pub fn deadline(&self, latency: &ServerLatency) -> Option<Instant> {
        let waiting = self.new_pods.as_ref()?.load(Ordering::Relaxed);
        let for_server = (latency.estimate() * STATUS_DELAY_ROUND_TRIPS).min(BURST_STATUS_DELAY);
        Some(self.since + compute_delay(waiting).max(for_server))
    }

    /// Ends the delay. Idempotent.
    pub fn end(&mut self) {
        if let Some(new_pods) = self.new_pods.take() {
            new_pods.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

/// Computes the delay for a node with `new_pods` new Pods. It does not depend on the CPU count, so
/// that simulations are deterministic across hosts.
fn compute_delay(new_pods: usize) -> Duration {
    match u32::try_from(new_pods) {
        Ok(number) if new_pods <= CONCURRENT_STARTS => {
            (STATUS_DELAY_PER_POD * number).max(FIRST_STATUS_DELAY)
        }
        // More Pods than can start at once. Reporting each as waiting, running and finished would
        // slow all of them down.
        _ => BURST_STATUS_DELAY,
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
    fn delay_scales_with_new_pods() {
        for (new_pods, milliseconds) in
            [(1, 50), (2, 50), (8, 200), (16, 400), (17, 1000), (usize::MAX, 1000)]
        {
            assert_eq!(compute_delay(new_pods), Duration::from_millis(milliseconds), "{new_pods}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn delay_is_longer_during_a_burst() {
        let new_pods = NewPods::default();
        let latency = ServerLatency::default();
        let mut first = StatusDelay::begin(&new_pods);
        assert_eq!(first.deadline(&latency), Some(Instant::now() + FIRST_STATUS_DELAY));
        let others: Vec<StatusDelay> =
            (0..CONCURRENT_STARTS).map(|_| StatusDelay::begin(&new_pods)).collect();
        assert_eq!(first.deadline(&latency), Some(Instant::now() + BURST_STATUS_DELAY));
        first.end();
        first.end();
        assert_eq!(
            (first.deadline(&latency), new_pods.load(Ordering::Relaxed)),
            (None, CONCURRENT_STARTS)
        );
        drop((first, others));
        assert_eq!(new_pods.load(Ordering::Relaxed), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn delay_is_longer_while_the_server_is_slow() {
        let latency = ServerLatency::default();
        let get_delay =
            || StatusDelay::begin(&NewPods::default()).deadline(&latency).unwrap() - Instant::now();
        let round_trip = Duration::from_millis(20);
        let request = latency.time_request();
        tokio::time::advance(round_trip).await;
        assert_eq!(get_delay(), round_trip * STATUS_DELAY_ROUND_TRIPS);
        tokio::time::advance(Duration::from_secs(60)).await;
        drop(request);
        drop(latency.time_request());
        assert_eq!(get_delay(), BURST_STATUS_DELAY);
        tokio::time::advance(BURST_STATUS_DELAY).await;
        assert_eq!(get_delay(), FIRST_STATUS_DELAY);
    }
}
