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
pub(super) struct CachedHistoryReader {
    cache: SharedCache,
    prefix: String,
    after: Revision,
    through: Revision,
}

impl CachedHistoryReader {
    pub(super) fn new(
        cache: &SharedCache,
        prefix: &str,
        after: Revision,
        through: Revision,
    ) -> Self {
        CachedHistoryReader { cache: cache.clone(), prefix: prefix.to_owned(), after, through }
    }
}

impl HistorySource for CachedHistoryReader {
    fn read(&mut self) -> Option<Result<Vec<Change>, Error>> {
        if self.after >= self.through {
            return None;
        }
        let result = self.cache.read().changes_after(
            &self.prefix,
            self.after,
            self.through,
            CHANGES_PER_READ,
        );
        self.after = result.as_ref().map_or(self.through, |(_, last)| *last);
        Some(result.map(|(changes, _)| changes))
    }
}
