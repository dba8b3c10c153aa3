//! A write that is under way, or has to wait after a failure.
//!
//! In: what became of the last try. Out: whether the next may begin, and when. Never: two at a time; a failure that is tried again at once.

use piecework_client::backoff::{Backoff, RetryLimits};
use tokio::time::Instant;

use crate::limits::{WRITE_RETRY_BASE, WRITE_RETRY_CAP};

pub struct Gate {
    busy: bool,
    not_before: Option<Instant>,
    backoff: Backoff,
}

impl Gate {
    pub fn new() -> Self {
        Gate { busy: false, not_before: None, backoff: Backoff::new(RetryLimits { base: WRITE_RETRY_BASE, cap: WRITE_RETRY_CAP }) }
    }

    pub fn is_open(&self, now: Instant) -> bool {
        !self.busy && !self.waits(now)
    }

    /// After a failure, whatever else is under way.
    pub fn waits(&self, now: Instant) -> bool {
        self.opens_at().is_some_and(|time| time > now)
    }

    /// When a failure is tried again.
    pub fn opens_at(&self) -> Option<Instant> {
        self.not_before
    }

    pub fn begin(&mut self) {
        self.busy = true;
    }

    pub fn succeeded(&mut self) {
        *self = Gate::new();
    }

    pub fn failed(&mut self, now: Instant) {
        self.busy = false;
        self.not_before = Some(now + self.backoff.fail());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_at_a_time_and_not_at_once_after_a_failure() {
        let now = Instant::now();
        let mut gate = Gate::new();
        assert!(gate.is_open(now));
        gate.begin();
        assert!(!gate.is_open(now) && !gate.waits(now));
        gate.failed(now);
        assert!(!gate.is_open(now) && gate.waits(now));
        assert!(gate.is_open(now + WRITE_RETRY_CAP));
        gate.succeeded();
        assert!(gate.is_open(now));
    }
}
