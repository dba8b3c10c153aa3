//! Detects wall clock jumps, caused by setting the clock or suspending the host.
//!
//! Monotonic timers stop during suspend and ignore clock changes, so delays computed from
//! wall-clock deadlines must be recomputed after a jump. Otherwise a CronJob on a laptop would be
//! late by however long the laptop slept.

use std::time::Duration;

use jiff::SignedDuration;
use tokio::time::{Instant, sleep};

use crate::clock::Clock;

/// How often the wall clock is compared with the monotonic clock. Also caps the node agent's timers
/// for wall-clock deadlines.
pub const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// The largest difference between the clocks that does not count as a jump.
pub const MAX_CLOCK_DRIFT: Duration = Duration::from_secs(5);

/// Waits until the wall clock diverges from the monotonic clock and returns the offset, positive
/// for a forward jump.
pub async fn wait_for_jump(clock: &dyn Clock) -> SignedDuration {
    let wall_start = clock.now();
    let start = Instant::now();
    loop {
        sleep(CLOCK_CHECK_INTERVAL).await;
        let elapsed = SignedDuration::try_from(start.elapsed()).unwrap_or(SignedDuration::MAX);
        let difference = clock.now().duration_since(wall_start).saturating_sub(elapsed);
        if difference.unsigned_abs() > MAX_CLOCK_DRIFT {
            return difference;
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::sync::atomic::{AtomicI64, Ordering};

    use jiff::Timestamp;
    use tokio::time::timeout;

    use super::*;

    /// Follows tokio's clock with an adjustable offset in seconds.
    struct OffsetClock {
        start: Instant,
        offset: AtomicI64,
    }

    impl Clock for OffsetClock {
        fn now(&self) -> Timestamp {
            let elapsed = SignedDuration::try_from(self.start.elapsed()).unwrap();
            let offset = SignedDuration::from_secs(self.offset.load(Ordering::Relaxed));
            Timestamp::from_second(1_800_000_000).unwrap().checked_add(elapsed + offset).unwrap()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn reports_each_jump_once() {
        let clock = OffsetClock { start: Instant::now(), offset: AtomicI64::new(0) };
        let mut next = Box::pin(wait_for_jump(&clock));
        // (clock step, expected jump) in seconds. Small steps accumulate.
        let rows = [
            (0, None),
            (4, None),
            (4, Some(8)),
            (0, None),
            (8 * 3600, Some(8 * 3600)),
            (0, None),
            (-3600, Some(-3600)),
            (0, None),
        ];
        for (step, expected) in rows {
            clock.offset.fetch_add(step, Ordering::Relaxed);
            let detected = timeout(3 * CLOCK_CHECK_INTERVAL, &mut next).await.ok();
            assert_eq!(detected.map(|offset| offset.as_secs()), expected, "after {step} s");
            if detected.is_some() {
                next = Box::pin(wait_for_jump(&clock));
            }
        }
    }
}
