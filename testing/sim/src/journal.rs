//! An ordered log of a simulation, used in failure reports and to compare two runs of one seed.
//! Every line must be deterministic.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::clock::SimulatedClock;

/// The log. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct Journal(Arc<Mutex<Vec<String>>>);

impl Journal {
    /// Appends a line, prefixed with the simulated time in seconds.
    pub fn record(&self, clock: &SimulatedClock, line: impl FnOnce() -> String) {
        let elapsed = clock.elapsed();
        self.0.lock().push(format!(
            "{:>5}.{:03} {}",
            elapsed.as_secs(),
            elapsed.subsec_millis(),
            line()
        ));
    }

    /// Appends a line without a timestamp.
    pub fn record_untimed(&self, line: String) {
        self.0.lock().push(line);
    }

    /// Removes and returns all lines.
    pub fn take(&self) -> Vec<String> {
        std::mem::take(&mut *self.0.lock())
    }
}
