//! Tracks since when this process has used a repository without a pause.
//!
//! An upload is a series of requests, and only its end refers to its blobs. Whatever was written or
//! leased before the last pause belongs to an upload that is over.

use std::{sync::Arc, time::Duration};

use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use tokio::time::Instant;

/// The shortest time without a request that counts as a pause.
const PAUSE: Duration = Duration::from_secs(5);
/// How far the times of files can lag behind the clock.
const CLOCK_MARGIN: SignedDuration = SignedDuration::from_secs(2);

#[derive(Default)]
pub(crate) struct Activity {
    requests: usize,
    last_end: Option<Instant>,
    busy_since: Timestamp,
}

impl Activity {
    /// Returns a time before all writes and leases of unfinished and future uploads.
    pub(crate) fn find_start(&self, now: Timestamp) -> Timestamp {
        let is_busy = self.requests > 0 || self.last_end.is_some_and(|end| end.elapsed() < PAUSE);
        if is_busy { self.busy_since } else { now - CLOCK_MARGIN }
    }
}

/// Counts as a request until it is dropped.
pub(crate) struct ActivityGuard(Arc<Mutex<Activity>>);

impl ActivityGuard {
    pub(crate) fn new(activity: Arc<Mutex<Activity>>, now: Timestamp) -> Self {
        let mut state = activity.lock();
        state.busy_since = state.find_start(now);
        state.requests += 1;
        drop(state);
        Self(activity)
    }
}

impl Drop for ActivityGuard {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        state.requests -= 1;
        state.last_end = Some(Instant::now());
    }
}
