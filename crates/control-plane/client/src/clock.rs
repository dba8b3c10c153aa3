//! A wall clock abstraction that tests and simulations can replace.
//!
//! `clippy.toml` forbids reading the system clock outside such adapters. Timers use tokio's clock,
//! which tests can pause.

use jiff::Timestamp;

/// A source of wall-clock time.
pub trait Clock: Send + Sync + 'static {
    /// Returns the current time.
    fn now(&self) -> Timestamp;
}

/// The system's wall clock.
#[derive(Debug, Clone, Copy, Default)]
pub struct SystemClock;

impl Clock for SystemClock {
    #[allow(clippy::disallowed_methods)] // All other code reads the time through `Clock`.
    fn now(&self) -> Timestamp {
        Timestamp::now()
    }
}
