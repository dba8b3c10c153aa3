//! The simulated wall clock: tokio's paused time plus injected jumps.

use std::{
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
    time::Duration,
};

use jiff::{SignedDuration, Timestamp};
use piecework_client::clock::Clock;
use tokio::time::Instant;

/// The Unix time at which every simulation starts: 2026-01-01T00:00:00Z.
const EPOCH_SECONDS: i64 = 1_767_225_600;

/// A simulated wall clock. Clones share its state.
#[derive(Debug, Clone)]
pub struct SimulatedClock {
    started: Instant,
    offset_seconds: Arc<AtomicI64>,
}

impl SimulatedClock {
    /// Starts the clock at the epoch. Requires a tokio runtime with paused time.
    pub fn start() -> Self {
        SimulatedClock { started: Instant::now(), offset_seconds: Arc::default() }
    }

    /// Returns the simulated time since the start, excluding jumps.
    pub fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    /// Moves the wall clock by `seconds`, backward if negative. Timers are unaffected.
    pub fn jump(&self, seconds: i64) {
        self.offset_seconds.fetch_add(seconds, Ordering::Relaxed);
    }

    /// Returns the time at which every simulation starts.
    pub fn epoch() -> Timestamp {
        Timestamp::from_second(EPOCH_SECONDS).expect("the year 2026 is in range")
    }
}

impl Clock for SimulatedClock {
    fn now(&self) -> Timestamp {
        let elapsed =
            SignedDuration::try_from(self.started.elapsed()).unwrap_or(SignedDuration::ZERO);
        let offset = SignedDuration::from_secs(self.offset_seconds.load(Ordering::Relaxed));
        Self::epoch().checked_add(elapsed + offset).unwrap_or(Timestamp::MAX)
    }
}
