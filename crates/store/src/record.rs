//! Changes and entries as the memory keeps them, with their places in a database.
//!
//! In and out: plain data. Never: a meaning of a row for a backend without rows; such a one writes 0.

use std::time::Duration;

use crate::model::{Change, Entry, Revision};

/// An entry with the database row that holds it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Stored {
    pub entry: Entry,
    pub row: i64,
}

/// A change with its own row and the row of the state before it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Recorded {
    pub change: Change,
    pub row: i64,
    pub previous_row: Option<i64>,
}

/// Where a database has a change, and the state before it. There may be hundreds of thousands, so it is small.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Place {
    pub revision: Revision,
    pub row: i64,
    /// The row of the state before the change, 0 where there was none; negative when the change deleted the key.
    before: i64,
    bytes: u32,
    /// The clock when it was published (or loaded), in seconds.
    at: u32,
}

// That a place is made of.
pub(super) const NUMBERS: usize = 5;

impl Place {
    /// `previous`: row of the state before; a deletion has one.
    pub(super) fn new(revision: Revision, row: i64, previous: Option<i64>, deletes: bool, bytes: usize, at: Duration) -> Self {
        let before = previous.unwrap_or(0);
        Place {
            revision,
            row,
            before: if deletes { -before } else { before },
            bytes: u32::try_from(bytes).unwrap_or(u32::MAX),
            at: u32::try_from(at.as_secs()).unwrap_or(u32::MAX),
        }
    }

    pub(super) fn of(recorded: &Recorded, bytes: usize, at: Duration) -> Self {
        let deletes = recorded.change.entry.is_none();
        Place::new(recorded.change.revision, recorded.row, recorded.previous_row, deletes, bytes, at)
    }

    pub(super) fn numbers(&self) -> [i64; NUMBERS] {
        [self.revision.cast_signed(), self.row, self.before, self.bytes.into(), self.at.into()]
    }

    /// What `numbers` gave.
    pub(super) fn from_numbers([revision, row, before, bytes, at]: [i64; NUMBERS]) -> Self {
        Place { revision: revision.cast_unsigned(), row, before, bytes: bytes as u32, at: at as u32 }
    }

    pub(super) fn previous_row(&self) -> Option<i64> {
        (self.before != 0).then_some(self.before.abs())
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes as usize
    }

    pub(super) fn at(&self) -> Duration {
        Duration::from_secs(self.at.into())
    }

    /// What nothing needs any more when the change is forgotten: the state before it, and a deletion itself.
    pub(super) fn needless_rows(&self) -> impl Iterator<Item = i64> + use<> {
        let deletion = (self.before < 0).then_some(self.row);
        self.previous_row().into_iter().chain(deletion)
    }
}

/// Revisions strictly between the two are lost: they had been reserved when the process died.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Gap {
    pub last_known: u64,
    pub resumed: u64,
}
