//! What has happened: the newest changes whole, older ones as places in a database.
//!
//! In: recorded changes in order, limits. Out: changes after a revision, places of older ones, rows that became needless.
//! Never: a change spilled that its database does not hold yet; a transaction of which one half is spilled.

use std::collections::VecDeque;
use std::time::Duration;

use crate::history_index::Places;
use crate::model::{Change, Revision};
use crate::record::{Place, Recorded};

/// What a change costs beside its key and value, roughly.
const CHANGE_OVERHEAD_BYTES: usize = 256;

/// How much of the past is kept.
#[derive(Debug, Clone, Copy)]
pub(super) struct HistoryLimits {
    pub changes: usize,
    pub bytes: usize,
    pub age: Duration,
    /// Revisions that are forgotten at a time.
    pub at_once: usize,
    /// How much of it stays in memory; None: all, because there is no database of ours to read it from again.
    pub resident: Option<ResidentLimits>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct ResidentLimits {
    pub bytes: usize,
    pub age: Duration,
}

#[derive(Debug)]
struct Remembered {
    recorded: Recorded,
    /// The clock when it was published.
    at: Duration,
}

impl Remembered {
    fn bytes(&self) -> usize {
        let change = &self.recorded.change;
        change_bytes(change.key.len(), change.entry.as_ref().map_or(0, |entry| entry.value.len()))
    }

    fn held_bytes(&self) -> usize {
        held_bytes(&self.recorded.change)
    }

    fn revision(&self) -> Revision {
        self.recorded.change.revision
    }
}

/// The same number whether the change is in memory or not, so that the limits mean the same.
pub(super) fn change_bytes(key: usize, value: usize) -> usize {
    CHANGE_OVERHEAD_BYTES + key + value
}

/// What a change keeps in memory. As a rule the state before it is kept by a change of its own, but not one that it deletes or empties.
pub(super) fn held_bytes(change: &Change) -> usize {
    change_bytes(change.key.len(), change.entry.iter().chain(&change.previous).map(|entry| entry.value.len()).max().unwrap_or(0))
}

#[derive(Debug, Default)]
pub(super) struct History {
    /// Older than everything in `resident`.
    spilled: Places,
    resident: VecDeque<Remembered>,
    /// Of both.
    bytes: usize,
    /// By `held_bytes`.
    resident_bytes: usize,
}

impl History {
    pub(super) fn push(&mut self, recorded: Recorded, at: Duration) {
        let remembered = Remembered { recorded, at };
        self.bytes += remembered.bytes();
        self.resident_bytes += remembered.held_bytes();
        self.resident.push_back(remembered);
    }

    /// A change that was in the database before this memory existed.
    pub(super) fn push_place(&mut self, place: Place) {
        debug_assert!(self.resident.is_empty());
        self.bytes += place.bytes();
        self.spilled.push_back(place);
    }

    /// How many are whole in memory.
    pub(super) fn resident_changes(&self) -> usize {
        self.resident.len()
    }

    /// What it comes to if changes go on as they did in the time that is in memory.
    pub(super) fn lasting_bytes(&self, limits: &HistoryLimits) -> usize {
        let periods = limits.resident.map_or(1.0, |resident| limits.age.div_duration_f64(resident.age));
        (self.resident_bytes as f64 * periods) as usize
    }

    pub(super) fn clear(&mut self) {
        *self = History::default();
    }

    /// Leaves the oldest changes to the database alone, as far as it has them: rows below `synced`.
    pub(super) fn spill(&mut self, limits: &ResidentLimits, now: Duration, synced: i64) {
        while let Some(oldest) = self.resident.front() {
            let stays = self.resident_bytes <= limits.bytes && now.saturating_sub(oldest.at) <= limits.age;
            if stays || oldest.recorded.row >= synced {
                return;
            }
            let revision = oldest.revision();
            while let Some(remembered) = pop_if(&mut self.resident, |next| next.revision() == revision) {
                self.resident_bytes -= remembered.held_bytes();
                self.spilled.push_back(Place::of(&remembered.recorded, remembered.bytes(), remembered.at));
            }
        }
    }

    /// The oldest revision, if it exceeds the limits.
    pub(super) fn surplus(&self, limits: &HistoryLimits, now: Duration) -> Option<Revision> {
        let oldest = self.spilled.front().map(|place| (place.revision, place.at()));
        let (revision, at) = oldest.or_else(|| self.resident.front().map(|oldest| (oldest.revision(), oldest.at)))?;
        let bytes = if limits.resident.is_some() { self.bytes } else { self.resident_bytes };
        let too_much = self.spilled.len() + self.resident.len() > limits.changes || bytes > limits.bytes;
        (too_much || now.saturating_sub(at) > limits.age).then_some(revision)
    }

    /// Forgets changes up to `revision`; adds the rows that nothing needs any more.
    pub(super) fn forget_through(&mut self, revision: Revision, rows: &mut Vec<i64>) {
        while let Some(place) = self.spilled.pop_through(revision) {
            self.bytes -= place.bytes();
            rows.extend(place.needless_rows());
        }
        while let Some(remembered) = pop_if(&mut self.resident, |oldest| oldest.revision() <= revision) {
            self.bytes -= remembered.bytes();
            self.resident_bytes -= remembered.held_bytes();
            rows.extend(Place::of(&remembered.recorded, 0, Duration::ZERO).needless_rows());
        }
    }

    /// The newest revision of which only a database knows the changes; 0 if there is none.
    pub(super) fn spilled_through(&self) -> Revision {
        self.spilled.back().map_or(0, |place| place.revision)
    }

    /// Places of the first spilled changes after `after`: `count` of them, and the rest of the last one's transaction.
    pub(super) fn places_after(&self, after: Revision, count: usize) -> Vec<Place> {
        let mut places: Vec<Place> = Vec::new();
        for place in self.spilled.after(after) {
            if places.len() >= count && places.last().is_some_and(|last| last.revision != place.revision) {
                break;
            }
            places.push(place);
        }
        places
    }

    /// Changes in memory after `after`.
    pub(super) fn changes_after(&self, after: Revision) -> impl Iterator<Item = &Change> {
        let first = self.resident.partition_point(|remembered| remembered.revision() <= after);
        self.resident.range(first..).map(|remembered| &remembered.recorded.change)
    }
}

fn pop_if<T>(queue: &mut VecDeque<T>, wanted: impl Fn(&T) -> bool) -> Option<T> {
    // A queue keeps the room of its busiest hour otherwise.
    if queue.len() < queue.capacity() / 4 {
        queue.shrink_to(queue.capacity() / 2);
    }
    if queue.front().is_some_and(wanted) { queue.pop_front() } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_recent_changes_say_how_much_will_last() {
        let resident = ResidentLimits { bytes: usize::MAX, age: Duration::from_secs(10) };
        let limits = HistoryLimits { changes: 9, bytes: usize::MAX, age: Duration::from_secs(600), at_once: 1, resident: Some(resident) };
        let mut history = History::default();
        let change = Change { key: "k".into(), revision: 2, entry: None, previous: None };
        history.push(Recorded { change, row: 1, previous_row: None }, Duration::ZERO);
        assert_eq!(history.lasting_bytes(&limits), 60 * change_bytes(1, 0));
        history.spill(&resident, Duration::from_secs(11), 2);
        assert_eq!(history.lasting_bytes(&limits), 0);
    }
}
