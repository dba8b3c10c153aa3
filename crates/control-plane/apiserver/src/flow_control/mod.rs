//! Overload protection: fair queuing, concurrency limits and memory budgets (ADR 0029 to 0031).
//!
//! `intake` paces requests before authentication. After authorization, a handler uses its
//! [`Throttle`] to queue for a seat once the cost of the request is known.

pub(crate) mod body_budget;
pub(crate) mod intake;
pub(crate) mod long_running;
pub(crate) mod rejection_pacing;
pub(crate) mod response_budget;
pub(crate) mod seats;
pub(crate) mod suspension;

use std::sync::{Arc, OnceLock};

use self::{
    intake::InProcessIntake,
    long_running::LongRunningLimiter,
    seats::{Fairness, RequestPermit, WorkClass},
};
use crate::request::RequestInfo;

/// The queues and counters that all requests share.
pub(crate) struct FlowControl {
    pub(crate) fairness: Fairness,
    in_process_intake: InProcessIntake,
    watches: Arc<LongRunningLimiter>,
    streams: Arc<LongRunningLimiter>,
    /// The file descriptor limit of the process, if known.
    pub(crate) open_files: OnceLock<usize>,
}

impl FlowControl {
    /// Sizes the queues for the current tokio runtime.
    pub(crate) fn new() -> Self {
        FlowControl {
            fairness: Fairness::default(),
            in_process_intake: InProcessIntake::new(),
            watches: Arc::default(),
            streams: Arc::default(),
            open_files: OnceLock::new(),
        }
    }

    /// Lowers `limit` so that each item can have `files_each` file descriptors.
    pub(crate) fn cap_by_open_files(&self, limit: usize, files_each: usize) -> usize {
        self.open_files.get().map_or(limit, |files| (files / files_each).clamp(1, limit))
    }

    /// Returns the throttle of a request. The caller owns `seat`, so that the seat stays taken
    /// while the response is compressed.
    pub(crate) fn throttle<'a>(
        &'a self,
        request: &'a RequestInfo,
        seat: &'a OnceLock<RequestPermit>,
    ) -> Throttle<'a> {
        Throttle { control: self, request, seat, work_override: None }
    }
}

/// Applies flow control to one request.
pub(crate) struct Throttle<'a> {
    control: &'a FlowControl,
    request: &'a RequestInfo,
    seat: &'a OnceLock<RequestPermit>,
    /// Overrides the cost that the verb implies when the stored data is large.
    work_override: Option<WorkClass>,
}

impl Throttle<'_> {
    /// Paces large create requests from in-process clients, which bypass the listener's intake.
    pub(crate) async fn pace_create(&self, namespace: Option<&str>, body_bytes: usize) {
        if self.request.peer.is_none() {
            self.control.in_process_intake.admit_create(namespace, body_bytes).await;
        }
    }
}
