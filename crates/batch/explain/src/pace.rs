//! Estimates when a sweep will end from the pace of its finished items.

use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
use piecework_batch_api::{
    history::JobRecord,
    items::{ItemIndexes, batch::slots, steering::list_cancelled},
};

/// The progress of a sweep during a period that lasts until now.
#[derive(Debug, Clone, Copy, Default)]
pub struct Pace {
    pub period: Duration,
    /// The items that have finished in that period.
    pub finished: u64,
    /// The items that have not finished, including those that are running.
    pub left: u64,
    pub running: u64,
    /// How long the running items have run on average.
    pub running_for: Duration,
}

impl Pace {
    /// Measures a Job whose first item began at `start`, and whose running items at the times
    /// `running`. Returns `None` unless it has a fixed number of items.
    pub fn measure(
        job: &Job,
        start: Timestamp,
        running: &[Timestamp],
        now: Timestamp,
    ) -> Option<Self> {
        let since =
            |time: &Timestamp| Duration::try_from(now.duration_since(*time)).unwrap_or_default();
        let total = u64::try_from(job.spec.as_ref()?.completions?).ok()?;
        let succeeded = u64::try_from(job.status.as_ref()?.succeeded.unwrap_or(0)).ok()?;
        let failed = ItemIndexes::failed(job);
        let count = u32::try_from(running.len()).ok()?;
        Some(Self {
            period: since(&start),
            // Cancelled items say nothing about how long an item takes.
            finished: succeeded
                + u64::from(failed.difference(&list_cancelled(&job.metadata)).len()),
            left: total.saturating_sub(succeeded + u64::from(failed.len())),
            running: count.into(),
            running_for: running.iter().map(since).sum::<Duration>() / count.max(1),
        })
    }

    /// Returns the seconds until the last item ends, or `None` if that cannot be told.
    ///
    /// The time that the running items have had is left out of the rate and deducted from the
    /// result. Otherwise the estimate for long items would grow until the next one ends.
    pub fn estimate_seconds(self) -> Option<u64> {
        if self.finished == 0 || self.left == 0 {
            return None;
        }
        let [finished, left, running] =
            [self.finished, self.left, self.running.min(self.left)].map(|count| count as f64);
        let period = self.period.as_secs_f64();
        // Beyond this, the running items have taken longer than the finished ones.
        let usual = period * running / (finished + running);
        let spent = self.running_for.as_secs_f64().min(usual);
        let has_only_stragglers = spent >= usual && self.running >= self.left;
        (!has_only_stragglers).then(|| (left * (period - spent) / finished - spent).ceil() as u64)
    }
}

/// Returns when a Job's first item began. Its own start, which includes its time in the queue,
/// serves only if there is no record.
pub fn find_start(job: &Job, record: Option<&JobRecord>) -> Option<Timestamp> {
    match record {
        Some(record) => record.totals.started_at,
        None => Some(job.status.as_ref()?.start_time.as_ref()?.0),
    }
}

/// Returns when the current items of a running Pod began.
pub(crate) fn list_item_starts(pod: &Pod) -> Vec<Timestamp> {
    let start = pod.status.as_ref().and_then(|status| status.start_time.as_ref());
    let start = start.and_then(|time| time.0.checked_add(slots::estimate_start_delay(pod)).ok());
    start.map(|time| vec![time; slots::count_occupied(pod)]).unwrap_or_default()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use serde_json::json;

    use super::*;

    fn estimate(period: u64, finished: u64, running: u64, running_for: u64) -> Option<u64> {
        let [period, running_for] = [period, running_for].map(Duration::from_secs);
        Pace { period, finished, left: 40 - finished, running, running_for }.estimate_seconds()
    }

    #[test]
    fn counts_down_steadily_while_long_items_run_five_at_a_time() {
        for now in (100..800).step_by(30) {
            assert_eq!(estimate(now, now / 100 * 5, 5, now % 100), Some(800 - now), "at {now}");
        }
    }

    #[test]
    fn grows_while_nothing_finishes() {
        assert!(estimate(1000, 5, 5, 900) > estimate(500, 5, 5, 400));
        assert_eq!(estimate(1000, 5, 0, 900), Some(7000));
    }

    #[test]
    fn needs_a_finished_item_and_cannot_tell_when_stragglers_end() {
        assert_eq!(estimate(99, 0, 5, 99), None);
        assert_eq!(estimate(900, 35, 5, 200), None);
    }

    #[test]
    fn cancelled_items_are_neither_progress_nor_left() {
        let job = json!({
            "metadata": {"annotations": {"piecework.dev/cancelled-items": "5-9"}},
            "spec": {"completions": 10, "completionMode": "Indexed", "template": {}},
            "status": {"succeeded": 1, "failedIndexes": "1,5-9"},
        });
        let job = serde_json::from_value(job).unwrap();
        let at = |second| Timestamp::from_second(second).unwrap();
        let pace = Pace::measure(&job, at(0), &[at(20)], at(24)).unwrap();
        assert_eq!(pace.estimate_seconds(), Some(26));
    }
}
