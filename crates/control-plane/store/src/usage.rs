//! Tracks the memory used by current entries, in total and per directory.
//!
//! A key's directory is its prefix up to the last slash. Empty directories are removed.

use std::{collections::BTreeMap, ops::Bound};

use crate::{
    history::change_bytes,
    model::{Entry, StoreUsage},
};

#[derive(Debug, Default)]
pub(super) struct UsageTracker {
    total: usize,
    by_directory: BTreeMap<Box<str>, usize>,
}

impl UsageTracker {
    /// Accounts for a change to a key. `None` means that the key does not exist.
    pub(super) fn update(&mut self, key: &str, before: Option<&Entry>, after: Option<&Entry>) {
        let [before, after] = [before, after]
            .map(|entry| entry.map_or(0, |entry| change_bytes(key.len(), entry.value.len())));
        self.total = self.total + after - before;
        let directory = &key[..key.rfind('/').map_or(0, |slash| slash + 1)];
        match self.by_directory.get_mut(directory) {
            Some(bytes) if *bytes + after == before => drop(self.by_directory.remove(directory)),
            Some(bytes) => *bytes = *bytes + after - before,
            None if after > 0 => drop(self.by_directory.insert(directory.into(), after)),
            None => {}
        }
    }

    pub(super) fn usage(&self, directory: &str) -> StoreUsage {
        StoreUsage { total: self.total, in_directory: self.sizes_under(directory).sum() }
    }

    /// Returns whether the directory and its subdirectories have no entries.
    pub(super) fn is_empty(&self, directory: &str) -> bool {
        self.sizes_under(directory).next().is_none()
    }

    fn sizes_under(&self, directory: &str) -> impl Iterator<Item = usize> {
        let from =
            self.by_directory.range::<str, _>((Bound::Included(directory), Bound::Unbounded));
        from.take_while(move |(name, _)| name.starts_with(directory)).map(|(_, bytes)| *bytes)
    }
}
