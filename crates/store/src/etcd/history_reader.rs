//! Changes of the recent past, read from the memory some at a time: for who watches from far back.
//!
//! In: a prefix, and the revisions that are missing. Out: their changes in order. Never: a change left out: when history was forgotten
//! meanwhile, it says `Compacted`; a hold on what the memory has forgotten, however slow the reader is.

use crate::error::Error;
use crate::memory::SharedMemory;
use crate::model::{Change, Revision};
use crate::watch::{CHANGES_PER_READ, Earlier};

/// The changes of some keys after one revision, up to another one.
#[derive(Debug)]
pub(super) struct RecentChanges {
    memory: SharedMemory,
    prefix: String,
    after: Revision,
    through: Revision,
}

impl RecentChanges {
    pub(super) fn new(memory: &SharedMemory, prefix: &str, after: Revision, through: Revision) -> Self {
        RecentChanges { memory: memory.clone(), prefix: prefix.to_owned(), after, through }
    }
}

impl Earlier for RecentChanges {
    fn read(&mut self) -> Option<Result<Vec<Change>, Error>> {
        if self.after >= self.through {
            return None;
        }
        let read = self.memory.read().changes_after(&self.prefix, self.after, self.through, CHANGES_PER_READ);
        self.after = read.as_ref().map_or(self.through, |(_, last)| *last);
        Some(read.map(|(changes, _)| changes))
    }
}
