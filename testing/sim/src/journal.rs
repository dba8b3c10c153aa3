//! An ordered log of a simulation, used in failure reports and to compare two runs of one seed.
//! Every line must be deterministic.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::clock::SimulatedClock;

/// The log. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct Journal(Arc<Mutex<Vec<String>>>);

impl Journal {
    fn lines(&self) -> MutexGuard<'_, Vec<String>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Appends a line, prefixed with the simulated time in seconds.
    pub fn record(&self, clock: &SimulatedClock, line: impl FnOnce() -> String) {
        let elapsed = clock.elapsed();
        self.lines().push(format!(
            "{:>5}.{:03} {}",
            elapsed.as_secs(),
            elapsed.subsec_millis(),
            line()
        ));
    }

    /// Appends a line without a timestamp.
    pub fn record_untimed(&self, line: String) {
        self.lines().push(line);
    }

    /// Removes and returns all lines.
    pub fn take(&self) -> Vec<String> {
        std::mem::take(&mut *self.lines())
    }
}
