//! Entries and changes paired with their database rows. The etcd backend uses 0 for all rows.

use std::time::Duration;

use crate::model::{Change, Entry, Revision};

/// An entry with the database row that holds it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct StoredEntry {
    pub entry: Entry,
    pub row: i64,
}

/// A change with its own row and the row of the state before it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct RecordedChange {
    pub change: Change,
    pub row: i64,
    pub previous_row: Option<i64>,
}

/// The database rows of a change and its previous state. Kept small, because there can be hundreds
/// of thousands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ChangeLocation {
    pub revision: Revision,
    pub row: i64,
    /// The row of the state before the change, 0 where there was none; negative when the change
    /// deleted the key.
    before: i64,
    bytes: u32,
    /// The time at which the change was published or loaded, in seconds.
    published_at: u32,
}

/// The number of fields in a `ChangeLocation`.
pub(super) const FIELD_COUNT: usize = 5;

impl ChangeLocation {
    /// Creates a location. `previous` is the row of the previous state, which a deletion always
    /// has.
    pub(super) fn new(
        revision: Revision,
        row: i64,
        previous: Option<i64>,
        is_delete: bool,
        bytes: usize,
        published_at: Duration,
    ) -> Self {
        let before = previous.unwrap_or(0);
        ChangeLocation {
            revision,
            row,
            before: if is_delete { -before } else { before },
            bytes: u32::try_from(bytes).unwrap_or(u32::MAX),
            published_at: u32::try_from(published_at.as_secs()).unwrap_or(u32::MAX),
        }
    }

    pub(super) fn from_recorded(
        recorded: &RecordedChange,
        bytes: usize,
        published_at: Duration,
    ) -> Self {
        let is_delete = recorded.change.entry.is_none();
        ChangeLocation::new(
            recorded.change.revision,
            recorded.row,
            recorded.previous_row,
            is_delete,
            bytes,
            published_at,
        )
    }

    pub(super) fn fields(&self) -> [i64; FIELD_COUNT] {
        [
            self.revision.cast_signed(),
            self.row,
            self.before,
            self.bytes.into(),
            self.published_at.into(),
        ]
    }

    /// The inverse of `fields`.
    pub(super) fn from_fields(
        [revision, row, before, bytes, published_at]: [i64; FIELD_COUNT],
    ) -> Self {
        ChangeLocation {
            revision: revision.cast_unsigned(),
            row,
            before,
            bytes: bytes as u32,
            published_at: published_at as u32,
        }
    }

    pub(super) fn previous_row(&self) -> Option<i64> {
        (self.before != 0).then_some(self.before.abs())
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes as usize
    }

    pub(super) fn published_at(&self) -> Duration {
        Duration::from_secs(self.published_at.into())
    }

    /// Returns the rows that become obsolete when the change is pruned: the previous state and, for
    /// a deletion, the change itself.
    pub(super) fn obsolete_rows(&self) -> impl Iterator<Item = i64> + use<> {
        let deletion = (self.before < 0).then_some(self.row);
        self.previous_row().into_iter().chain(deletion)
    }
}

/// Revisions strictly between the two bounds were reserved at the time of a crash and are lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RevisionGap {
    /// The last revision that survived the crash.
    pub last_known: u64,
    /// The revision at which the store continued.
    pub resumed: u64,
}
