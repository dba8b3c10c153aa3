//! Cancels a Pod's queued starts when the Pod or the agent stops. Work that has already started is
//! not interrupted.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

/// A per-Pod cancellation flag. Clones share state.
#[derive(Clone, Default)]
pub struct Cancellation(Arc<AtomicBool>);

impl Cancellation {
    /// Sets or clears the flag.
    pub fn set(&self, cancelled: bool) {
        self.0.store(cancelled, Ordering::Relaxed);
    }

    /// Runs `work`, or returns `None` if the flag is set when this future is first polled.
    pub async fn run_unless_cancelled<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        if self.is_set() { None } else { Some(work.await) }
    }

    /// Returns whether work that has not begun should be skipped.
    pub fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}
