//! Watches over sockets, when there are very many: those of who has most are written to less often, and get more at once.
//!
//! In: watches that write, and their shares. Out: when one may write again. Never: a delay for somebody who has just had nothing to read.
//!
//! An event for a thousand watches is a thousand wake-ups, encryptions and system calls, whose cost hardly depends on how much they carry.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use crate::flow_control::long_running::Open;

/// How often all watches over sockets together are written to in a second, when events come faster than that. Those of who has few come on
/// top, up to as much again.
pub const WATCH_WRITES_PER_SECOND: u32 = 20_000;

/// One watch.
#[derive(Debug)]
pub(crate) struct PacedWatch {
    open: Open,
    next: Option<Instant>,
}

impl PacedWatch {
    pub(crate) fn new(open: Open) -> Self {
        PacedWatch { open, next: None }
    }

    /// Resolves when it may write. Dropping the future loses nothing.
    pub(crate) async fn turn(&self) {
        if let Some(next) = self.next {
            sleep_until(next).await;
        }
    }

    /// It is about to write.
    pub(crate) fn write(&mut self) {
        let pause = Duration::from_secs(self.open.parts() as u64) / WATCH_WRITES_PER_SECOND;
        // A timer is no finer than that.
        self.next = (pause >= Duration::from_millis(1)).then(|| Instant::now() + pause);
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::flow_control::long_running::{LongRunning, OPEN_WATCHES};

    /// From the first write to the third.
    async fn waits(watch: &mut PacedWatch) -> Duration {
        watch.turn().await;
        let begun = Instant::now();
        for _ in 0..3 {
            watch.turn().await;
            watch.write();
        }
        begun.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn who_has_many_waits_and_who_has_few_does_not() {
        let watches = Arc::new(LongRunning::default());
        let open = |holder| PacedWatch::new(watches.open(holder, OPEN_WATCHES, "").unwrap());
        let mut many = Vec::from([[1, 1]; 998].map(open));
        for watch in &mut [[1, 2], [2, 1]].map(open) {
            assert_eq!([waits(&mut many[0]).await, waits(watch).await], [Duration::from_millis(100), Duration::ZERO]);
        }
        many.truncate(1);
        assert_eq!(waits(&mut many[0]).await, Duration::ZERO);
    }
}
