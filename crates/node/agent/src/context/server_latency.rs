//! Measures how long starting Pods wait for the API server.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::limits::BURST_STATUS_DELAY;

/// The durations of current and recent requests.
#[derive(Default)]
pub struct ServerLatency(Mutex<Requests>);

#[derive(Default)]
struct Requests {
    /// The start of each unanswered request, oldest first.
    pending: Vec<Instant>,
    /// The duration and the end of the slowest recent request.
    slowest: Option<(Duration, Instant)>,
}

impl Requests {
    fn get_recent_peak(&self) -> Duration {
        let recent = self.slowest.filter(|(_, end)| end.elapsed() < BURST_STATUS_DELAY);
        recent.map_or(Duration::ZERO, |(duration, _)| duration)
    }
}

/// Times one request until it is dropped.
pub struct RequestTimer<'a> {
    latency: &'a ServerLatency,
    start: Instant,
}

impl ServerLatency {
    /// Starts to time a request.
    pub fn time_request(&self) -> RequestTimer<'_> {
        let mut requests = self.0.lock();
        let start = Instant::now();
        requests.pending.push(start);
        RequestTimer { latency: self, start }
    }

    /// Returns the longest duration of a pending or recent request.
    pub fn estimate(&self) -> Duration {
        let requests = self.0.lock();
        let pending = requests.pending.first().map_or(Duration::ZERO, Instant::elapsed);
        pending.max(requests.get_recent_peak())
    }
}

impl Drop for RequestTimer<'_> {
    fn drop(&mut self) {
        let mut requests = self.latency.0.lock();
        if let Ok(index) = requests.pending.binary_search(&self.start) {
            requests.pending.remove(index);
        }
        let duration = self.start.elapsed();
        if duration >= requests.get_recent_peak() {
            requests.slowest = Some((duration, Instant::now()));
        }
    }
}
