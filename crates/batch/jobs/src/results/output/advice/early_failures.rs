//! Detects a command whose first items all fail alike.

use std::collections::BTreeSet;

use piecework_batch_api::{history::STOPPED_REASON, items::ItemRow};

/// How many items must have failed.
const MIN_FAILED_ITEMS: usize = 5;

/// The failures of a Job before anything else has happened.
#[derive(Default)]
pub(super) struct EarlyFailures {
    indexes: BTreeSet<u32>,
    exit_code: Option<i32>,
    is_decided: bool,
}

impl EarlyFailures {
    /// Takes the changed rows of a Job with `total` items. Returns a notice at most once.
    pub fn observe(&mut self, rows: &[ItemRow], total: u32) -> Option<String> {
        for attempt in rows.iter().flat_map(|row| &row.attempts).map(|entry| &entry.attempt) {
            self.is_decided |= attempt.has_succeeded() || attempt.reason == STOPPED_REASON;
            if let Some(code) = attempt.exit_code.filter(|_| attempt.failed && !self.is_decided) {
                self.is_decided = *self.exit_code.get_or_insert(code) != code;
                self.indexes.extend(attempt.index);
            }
        }
        let count = self.indexes.len();
        let code = self.exit_code?;
        if self.is_decided || !(MIN_FAILED_ITEMS..total as usize).contains(&count) {
            return None;
        }
        self.is_decided = true;
        Some(format!(
            "the first {count} items to finish have failed with exit code {code}; press Ctrl-C to stop, or \
             use --max-fails N"
        ))
    }
}

#[cfg(test)]
mod tests {
    use piecework_batch_api::{history::Attempt, items::ItemOutcome};

    use super::*;

    fn build_row(index: u32, exit_code: i32) -> ItemRow {
        let failed = exit_code != 0;
        let attempt = Attempt {
            index: Some(index),
            exit_code: Some(exit_code),
            failed,
            ..Attempt::default()
        };
        let attempts = vec![attempt.into()];
        ItemRow { index, outcome: ItemOutcome::Pending, attempts, chosen: None, unrecorded: 0 }
    }

    #[test]
    fn reports_once_and_only_if_the_failures_are_alike() {
        let list_notices = |first_code: i32, total: u32| {
            let mut failures = EarlyFailures::default();
            // Rows can be repeated.
            let later = (1..total).flat_map(|index| vec![build_row(index, 1); 2]);
            let rows = [build_row(0, first_code)].into_iter().chain(later);
            Vec::from_iter(rows.filter_map(|row| failures.observe(&[row], total)))
        };
        let notices = list_notices(1, 20);
        assert_eq!(notices.len(), 1);
        assert!(
            notices[0].starts_with("the first 5 items to finish have failed with exit code 1;")
        );
        for (first_code, total) in [(1, 5), (0, 20), (2, 20)] {
            assert!(list_notices(first_code, total).is_empty());
        }
    }
}
