//! Batches the events of network watches when there are very many.
//!
//! One event for a thousand watches costs a thousand wakeups, encryptions and system calls, almost
//! regardless of its size. Clients with the most watches are therefore written to less often, in
//! larger batches. A watch that has been idle is not delayed.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use crate::flow_control::long_running::LongRunningPermit;

/// Target writes per second across all network watches. Clients with few watches can add up to the
/// same amount again.
pub const WATCH_WRITES_PER_SECOND: u32 = 20_000;

/// The pacing state of one watch.
#[derive(Debug)]
pub(crate) struct PacedWatch {
    permit: LongRunningPermit,
    next_write_at: Option<Instant>,
}

impl PacedWatch {
    pub(crate) fn new(permit: LongRunningPermit) -> Self {
        PacedWatch { permit, next_write_at: None }
    }

    /// Waits until the watch may write. Cancel safe.
    pub(crate) async fn ready(&self) {
        if let Some(next) = self.next_write_at {
            sleep_until(next).await;
        }
    }

    /// Records a write and schedules the next allowed one.
    pub(crate) fn record_write(&mut self) {
        let pause =
            Duration::from_secs(self.permit.share_divisor() as u64) / WATCH_WRITES_PER_SECOND;
        // Timers have millisecond resolution.
        self.next_write_at = (pause >= Duration::from_millis(1)).then(|| Instant::now() + pause);
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::flow_control::long_running::{LongRunningLimiter, MAX_OPEN_WATCHES};

    /// Measures the time from the first write to the third.
    async fn measure_delay(watch: &mut PacedWatch) -> Duration {
        watch.ready().await;
        let start = Instant::now();
        for _ in 0..3 {
            watch.ready().await;
            watch.record_write();
        }
        start.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn paces_only_clients_with_many_watches() {
        let watches = Arc::new(LongRunningLimiter::default());
        let open_watch =
            |client_id| PacedWatch::new(watches.open(client_id, MAX_OPEN_WATCHES, "").unwrap());
        let mut many = Vec::from([[1, 1]; 998].map(open_watch));
        for watch in &mut [[1, 2], [2, 1]].map(open_watch) {
            assert_eq!(
                [measure_delay(&mut many[0]).await, measure_delay(watch).await],
                [Duration::from_millis(100), Duration::ZERO]
            );
        }
        many.truncate(1);
        assert_eq!(measure_delay(&mut many[0]).await, Duration::ZERO);
    }
}
