//! Limits how long a reservation keeps capacity idle for Pods that may never end (ADR 0049).
//!
//! When the time is up, the reservation lapses until those Pods have ended. Others may have taken
//! their place by then, so it waits longer each time, and eventually outlasts any stream of Pods.

use jiff::{SignedDuration, Timestamp};

/// How long a reservation first keeps capacity idle behind a Pod without a time limit.
const FIRST_WAIT: SignedDuration = SignedDuration::from_secs(30);
/// The factor by which each further wait is longer.
const GROWTH: i32 = 4;

/// The current wait of a reservation.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Patience {
    length: SignedDuration,
    pub ends_at: Timestamp,
}

impl Patience {
    fn begin(length: SignedDuration, now: Timestamp) -> Self {
        Patience { length, ends_at: now.checked_add(length).unwrap_or(Timestamp::MAX) }
    }

    /// Returns the wait that applies `now`, if any. `is_blocked` says whether a Pod without a time
    /// limit is in the way that has run for at least the given time.
    pub fn advance(
        previous: Option<Self>,
        now: Timestamp,
        is_blocked: impl Fn(SignedDuration) -> bool,
    ) -> Option<Self> {
        if !is_blocked(SignedDuration::MIN) {
            return None;
        }
        let Some(wait) = previous else { return Some(Self::begin(FIRST_WAIT, now)) };
        if now < wait.ends_at || is_blocked(now.duration_since(wait.ends_at)) {
            return previous;
        }
        Some(Self::begin(wait.length.saturating_mul(GROWTH), now))
    }
}
