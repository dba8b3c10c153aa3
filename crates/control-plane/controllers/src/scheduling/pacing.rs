//! Limits how often rounds look beyond the head of the queue (ADR 0053).

use piecework_scheduler::queue::{SchedulingQueue, Scope};
use tokio::time::Instant;

use crate::limits::{
    ALL_GROUPS_DELAY_PER_POD, BUSY_REVIEW_INTERVAL, QUEUE_HEAD, REPORTS_PER_ROUND, REVIEW_INTERVAL,
};

/// The timers for rounds over all groups and for reviews.
pub(super) struct Pacing {
    /// Until this time, rounds cover only the head.
    pub all_groups_at: Instant,
    reviewed_at: Instant,
    /// The number of Pods bound since `reviewed_at`.
    pub bindings: usize,
    /// Whether the current round began with a request for reviews.
    pub is_reviewing: bool,
    /// The number of reviews requested since the cluster last changed.
    reviews: usize,
}

impl Pacing {
    pub fn new() -> Self {
        Pacing {
            all_groups_at: Instant::now(),
            reviewed_at: Instant::now(),
            bindings: 0,
            is_reviewing: false,
            reviews: 0,
        }
    }

    /// Has every Pod reviewed once more, continuing from the current place in the queue.
    pub fn restart_reviews(&mut self) {
        self.reviews = 0;
    }

    /// Returns the scope of the next round, and requests the reviews that are due. They wait while
    /// earlier reports are unwritten.
    pub fn choose_scope(
        &mut self,
        queue: &mut SchedulingQueue,
        has_unwritten_reports: bool,
    ) -> Scope {
        let now = Instant::now();
        self.is_reviewing = self.find_next_review(queue.len()).is_some_and(|time| time <= now);
        if now < self.all_groups_at {
            return Scope::Head;
        }
        if self.is_reviewing {
            queue.request_reviews(REPORTS_PER_ROUND);
            self.reviews += REPORTS_PER_ROUND;
            self.reviewed_at = now;
            self.bindings = 0;
        }
        Scope::AllGroups { reviews: if has_unwritten_reports { 0 } else { REPORTS_PER_ROUND } }
    }

    /// Records that a round over all groups left `unbound` Pods of their fronts waiting.
    pub fn record_all_groups(&mut self, unbound: usize) {
        if unbound > QUEUE_HEAD {
            let delay = ALL_GROUPS_DELAY_PER_POD * u32::try_from(unbound).unwrap_or(u32::MAX);
            self.all_groups_at = Instant::now() + delay;
        }
    }

    /// Returns when more reviews are due, or `None` if all Pods have had one.
    pub fn find_next_review(&self, queue_length: usize) -> Option<Instant> {
        let interval =
            if self.bindings < QUEUE_HEAD { REVIEW_INTERVAL } else { BUSY_REVIEW_INTERVAL };
        (self.reviews < queue_length).then(|| (self.reviewed_at + interval).max(self.all_groups_at))
    }
}
