//! Allows one write at a time and backs off after failures.

use piecework_client::backoff::{Backoff, RetryLimits};
use tokio::time::Instant;

use crate::limits::{WRITE_RETRY_BASE, WRITE_RETRY_CAP};

/// The in-flight and backoff state of one kind of write.
pub struct WriteGate {
    busy: bool,
    not_before: Option<Instant>,
    backoff: Backoff,
}

impl WriteGate {
    /// Creates an open gate.
    pub fn new() -> Self {
        WriteGate {
            busy: false,
            not_before: None,
            backoff: Backoff::new(RetryLimits { base: WRITE_RETRY_BASE, cap: WRITE_RETRY_CAP }),
        }
    }

    /// Returns `true` if a new write may start.
    pub fn is_open(&self, now: Instant) -> bool {
        !self.busy && !self.is_backing_off(now)
    }

    /// Returns `true` during the backoff after a failure, even if a write is in flight.
    pub fn is_backing_off(&self, now: Instant) -> bool {
        self.opens_at().is_some_and(|time| time > now)
    }

    /// Returns when the backoff ends, if the last write failed.
    pub fn opens_at(&self) -> Option<Instant> {
        self.not_before
    }

    /// Marks a write as in flight.
    pub fn begin(&mut self) {
        self.busy = true;
    }

    /// Reopens the gate and resets the backoff.
    pub fn record_success(&mut self) {
        *self = WriteGate::new();
    }

    /// Ends the write and keeps the gate closed for the next backoff delay.
    pub fn record_failure(&mut self, now: Instant) {
        self.busy = false;
        self.not_before = Some(now + self.backoff.record_failure());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn serializes_writes_and_backs_off() {
        let now = Instant::now();
        let mut gate = WriteGate::new();
        assert!(gate.is_open(now));
        gate.begin();
        assert!(!gate.is_open(now) && !gate.is_backing_off(now));
        gate.record_failure(now);
        assert!(!gate.is_open(now) && gate.is_backing_off(now));
        assert!(gate.is_open(now + WRITE_RETRY_CAP));
        gate.record_success();
        assert!(gate.is_open(now));
    }
}
