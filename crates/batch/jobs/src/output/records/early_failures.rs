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
            "the first {count} items all failed with exit code {code}; press Ctrl-C to stop, or \
             use --max-fails N"
        ))
    }
}
