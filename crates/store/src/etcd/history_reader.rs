//! Replays in-memory history in batches, for watches that start at an old revision.
//!
//! A slow reader does not keep history alive. If the changes are pruned before it reads them, it
//! fails with `Compacted`.

use crate::{
    cache::SharedCache,
    error::Error,
    model::{Change, Revision},
    watch::{CHANGES_PER_READ, HistorySource},
};

/// Reads the changes under a key prefix within a range of revisions.
#[derive(Debug)]
pub(super) struct HistoryReader {
    memory: SharedCache,
    prefix: String,
    after: Revision,
    through: Revision,
}

impl HistoryReader {
    pub(super) fn new(
        memory: &SharedCache,
        prefix: &str,
        after: Revision,
        through: Revision,
    ) -> Self {
        HistoryReader { memory: memory.clone(), prefix: prefix.to_owned(), after, through }
    }
}

impl HistorySource for HistoryReader {
    fn read(&mut self) -> Option<Result<Vec<Change>, Error>> {
        if self.after >= self.through {
            return None;
        }
        let read = self.memory.read().changes_after(
            &self.prefix,
            self.after,
            self.through,
            CHANGES_PER_READ,
        );
        self.after = read.as_ref().map_or(self.through, |(_, last)| *last);
        Some(read.map(|(changes, _)| changes))
    }
}
