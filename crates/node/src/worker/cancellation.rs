//! Whether what waits for its turn to be made for a Pod is still wanted. A node may have a thousand such starts.
//!
//! In: the worker's word that the Pod or the agent stops. Out: work that is not begun. Never: cuts off what has begun.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// One for each Pod; clones say the same.
#[derive(Clone, Default)]
pub struct Withdrawal(Arc<AtomicBool>);

impl Withdrawal {
    pub fn set(&self, withdrawn: bool) {
        self.0.store(withdrawn, Ordering::Relaxed);
    }

    /// Asks when it is first polled. None: the work was not begun.
    pub async fn unless<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        if self.0.load(Ordering::Relaxed) { None } else { Some(work.await) }
    }
}
