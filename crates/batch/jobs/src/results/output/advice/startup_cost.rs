//! Detects a command whose containers take longer to start than its items to run.

use jiff::SignedDuration;
use piecework_batch_api::{history::Attempt, items::ItemRow};

/// How many items are timed.
const SAMPLE_ITEMS: u32 = 20;
/// With fewer items, batches would save too little to mention.
const MIN_TOTAL_ITEMS: u32 = 100;

/// The times of a Job's first successes.
#[derive(Default)]
pub(super) struct StartupCost {
    items: u32,
    starting: SignedDuration,
    running: SignedDuration,
}

impl StartupCost {
    /// Takes the changed rows of a Job with `total` items. Returns a notice at most once.
    pub fn observe(&mut self, rows: &[ItemRow], total: u32) -> Option<String> {
        if total < MIN_TOTAL_ITEMS || self.items >= SAMPLE_ITEMS {
            return None;
        }
        for entry in rows.iter().filter_map(ItemRow::find_chosen) {
            self.add(&entry.attempt);
        }
        (self.items >= SAMPLE_ITEMS && self.starting > self.running).then(|| {
            "starting a container takes longer than running an item; --batch auto is faster if \
             items may share one"
                .to_owned()
        })
    }

    fn add(&mut self, attempt: &Attempt) {
        if let Some((accepted_at, started_at)) = attempt.accepted_at.zip(attempt.started_at)
            && attempt.has_succeeded()
            && attempt.pull_started_at.is_none()
        {
            self.items += 1;
            self.starting = self.starting.saturating_add(started_at.duration_since(accepted_at));
            self.running =
                self.running.saturating_add(attempt.finished_at.duration_since(started_at));
        }
    }
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;
    use piecework_batch_api::{history::AttemptEntry, items::ItemOutcome};

    use super::*;

    fn count_notices(total: u32, running_millis: i64) -> usize {
        let started_at = Timestamp::UNIX_EPOCH + SignedDuration::from_millis(50);
        let attempt = Attempt {
            accepted_at: Some(Timestamp::UNIX_EPOCH),
            started_at: Some(started_at),
            finished_at: started_at + SignedDuration::from_millis(running_millis),
            exit_code: Some(0),
            ..Attempt::default()
        };
        let attempts = vec![AttemptEntry { attempt, inline_output: None }];
        let rows = [ItemRow {
            index: 0,
            outcome: ItemOutcome::Succeeded,
            attempts,
            chosen: Some(0),
            unrecorded: 0,
        }];
        let mut cost = StartupCost::default();
        (0..total).filter_map(|_| cost.observe(&rows, total)).count()
    }

    #[test]
    fn suggests_batches_once_for_many_short_items() {
        assert_eq!(count_notices(1000, 5), 1);
        assert_eq!(count_notices(1000, 60), 0);
        assert_eq!(count_notices(50, 5), 0);
    }
}
