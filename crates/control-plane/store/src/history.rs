//! The change history: recent changes in memory, and the database locations of older ones.
//!
//! Changes are spilled from memory in whole transactions, and only after they are synced.

use std::{collections::VecDeque, time::Duration};

use crate::{
    history_index::HistoryIndex,
    model::{Change, Revision},
    record::{ChangeLocation, RecordedChange},
};

/// The approximate cost of a change in addition to its key and value.
const CHANGE_OVERHEAD_BYTES: usize = 256;

/// Retention limits for the history.
#[derive(Debug, Clone, Copy)]
pub(super) struct HistoryLimits {
    pub changes: usize,
    pub bytes: usize,
    pub age: Duration,
    /// The maximum number of revisions pruned per call.
    pub prune_batch: usize,
    /// Limits for the part kept in memory. `None` keeps everything, for backends without a local
    /// database.
    pub resident: Option<ResidentLimits>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct ResidentLimits {
    pub bytes: usize,
    pub age: Duration,
}

#[derive(Debug)]
struct ResidentChange {
    recorded: RecordedChange,
    published_at: Duration,
}

impl ResidentChange {
    fn bytes(&self) -> usize {
        let change = &self.recorded.change;
        change_bytes(change.key.len(), change.entry.as_ref().map_or(0, |entry| entry.value.len()))
    }

    fn memory_bytes(&self) -> usize {
        memory_bytes(&self.recorded.change)
    }

    fn revision(&self) -> Revision {
        self.recorded.change.revision
    }
}

/// Returns the size that a change counts for in the limits, whether in memory or spilled.
pub(super) fn change_bytes(key: usize, value: usize) -> usize {
    CHANGE_OVERHEAD_BYTES + key + value
}

/// Returns the memory that a change keeps alive. The previous value is usually shared with an
/// earlier change, but counts here if this one deletes or shrinks it.
pub(super) fn memory_bytes(change: &Change) -> usize {
    change_bytes(
        change.key.len(),
        change
            .entry
            .iter()
            .chain(&change.previous)
            .map(|entry| entry.value.len())
            .max()
            .unwrap_or(0),
    )
}

#[derive(Debug, Default)]
pub(super) struct History {
    /// Older than everything in `resident`.
    spilled: HistoryIndex,
    resident: VecDeque<ResidentChange>,
    /// The total size of spilled and resident changes.
    bytes: usize,
    /// The size of the resident changes, as computed by `memory_bytes`.
    resident_bytes: usize,
}

impl History {
    pub(super) fn push(&mut self, recorded: RecordedChange, published_at: Duration) {
        let item = ResidentChange { recorded, published_at };
        self.bytes += item.bytes();
        self.resident_bytes += item.memory_bytes();
        self.resident.push_back(item);
    }

    /// Adds a change loaded from the database at startup.
    pub(super) fn push_location(&mut self, location: ChangeLocation) {
        debug_assert!(self.resident.is_empty());
        self.bytes += location.bytes();
        self.spilled.push_back(location);
    }

    /// Estimates the steady-state size of the history from the recent write rate.
    pub(super) fn projected_bytes(&self, limits: &HistoryLimits) -> usize {
        let periods =
            limits.resident.map_or(1.0, |resident| limits.age.div_duration_f64(resident.age));
        (self.resident_bytes as f64 * periods) as usize
    }

    pub(super) fn clear(&mut self) {
        *self = History::default();
    }

    /// Drops the oldest changes from memory to meet the limits. Only rows below `synced` are
    /// eligible.
    pub(super) fn spill(&mut self, limits: &ResidentLimits, now: Duration, synced: i64) {
        while let Some(oldest) = self.resident.front() {
            let within_limits = self.resident_bytes <= limits.bytes
                && now.saturating_sub(oldest.published_at) <= limits.age;
            if within_limits || oldest.recorded.row >= synced {
                return;
            }
            let revision = oldest.revision();
            while let Some(item) = pop_if(&mut self.resident, |next| next.revision() == revision) {
                self.resident_bytes -= item.memory_bytes();
                self.spilled.push_back(ChangeLocation::from_recorded(
                    &item.recorded,
                    item.bytes(),
                    item.published_at,
                ));
            }
        }
    }

    /// Returns the oldest revision if the history exceeds the limits.
    pub(super) fn oldest_prunable(
        &self,
        limits: &HistoryLimits,
        now: Duration,
    ) -> Option<Revision> {
        let oldest =
            self.spilled.front().map(|location| (location.revision, location.published_at()));
        let (revision, published_at) = oldest.or_else(|| {
            self.resident.front().map(|oldest| (oldest.revision(), oldest.published_at))
        })?;
        let bytes = if limits.resident.is_some() { self.bytes } else { self.resident_bytes };
        let over_limit =
            self.spilled.len() + self.resident.len() > limits.changes || bytes > limits.bytes;
        (over_limit || now.saturating_sub(published_at) > limits.age).then_some(revision)
    }

    /// Removes changes up to `revision`, and appends the rows that become obsolete to `rows`.
    pub(super) fn prune_through(&mut self, revision: Revision, rows: &mut Vec<i64>) {
        while let Some(location) = self.spilled.pop_through(revision) {
            self.bytes -= location.bytes();
            rows.extend(location.obsolete_rows());
        }
        while let Some(item) = pop_if(&mut self.resident, |oldest| oldest.revision() <= revision) {
            self.bytes -= item.bytes();
            self.resident_bytes -= item.memory_bytes();
            rows.extend(
                ChangeLocation::from_recorded(&item.recorded, 0, Duration::ZERO).obsolete_rows(),
            );
        }
    }

    /// Returns the latest spilled revision, or 0 if there is none.
    pub(super) fn spilled_through(&self) -> Revision {
        self.spilled.back().map_or(0, |location| location.revision)
    }

    /// Returns the locations of the first `count` spilled changes after `after`, extended to the
    /// end of a transaction.
    pub(super) fn locations_after(&self, after: Revision, count: usize) -> Vec<ChangeLocation> {
        let mut locations: Vec<ChangeLocation> = Vec::new();
        for location in self.spilled.iter_after(after) {
            if locations.len() >= count
                && locations.last().is_some_and(|last| last.revision != location.revision)
            {
                break;
            }
            locations.push(location);
        }
        locations
    }

    /// Returns the in-memory changes with a revision above `after`.
    pub(super) fn changes_after(&self, after: Revision) -> impl Iterator<Item = &Change> {
        let first = self.resident.partition_point(|item| item.revision() <= after);
        self.resident.range(first..).map(|item| &item.recorded.change)
    }
}

fn pop_if<T>(queue: &mut VecDeque<T>, predicate: impl Fn(&T) -> bool) -> Option<T> {
    // Release the capacity left over from a burst.
    if queue.len() < queue.capacity() / 4 {
        queue.shrink_to(queue.capacity() / 2);
    }
    if queue.front().is_some_and(predicate) { queue.pop_front() } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn projected_size_counts_only_recent_changes() {
        let resident = ResidentLimits { bytes: usize::MAX, age: Duration::from_secs(10) };
        let limits = HistoryLimits {
            changes: 9,
            bytes: usize::MAX,
            age: Duration::from_secs(600),
            prune_batch: 1,
            resident: Some(resident),
        };
        let mut history = History::default();
        let change = Change { key: "k".into(), revision: 2, entry: None, previous: None };
        history.push(RecordedChange { change, row: 1, previous_row: None }, Duration::ZERO);
        assert_eq!(history.projected_bytes(&limits), 60 * change_bytes(1, 0));
        history.spill(&resident, Duration::from_secs(11), 2);
        assert_eq!(history.projected_bytes(&limits), 0);
    }
}
