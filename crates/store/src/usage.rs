//! What the present entries take: all together, and by directory, which is a key up to its last slash.
//!
//! In: entries that come and go. Out: bytes. Never: a place for a directory without entries.

use std::collections::BTreeMap;
use std::ops::Bound;

use crate::history::change_bytes;
use crate::model::{Entry, Held};

#[derive(Debug, Default)]
pub(super) struct Sizes {
    all: usize,
    by_directory: BTreeMap<Box<str>, usize>,
}

impl Sizes {
    /// A key's state changes; None: it does not exist.
    pub(super) fn change(&mut self, key: &str, before: Option<&Entry>, after: Option<&Entry>) {
        let [before, after] = [before, after].map(|entry| entry.map_or(0, |entry| change_bytes(key.len(), entry.value.len())));
        self.all = self.all + after - before;
        let directory = &key[..key.rfind('/').map_or(0, |slash| slash + 1)];
        match self.by_directory.get_mut(directory) {
            Some(bytes) if *bytes + after == before => drop(self.by_directory.remove(directory)),
            Some(bytes) => *bytes = *bytes + after - before,
            None if after > 0 => drop(self.by_directory.insert(directory.into(), after)),
            None => {}
        }
    }

    pub(super) fn held(&self, directory: &str) -> Held {
        Held { all: self.all, in_directory: self.below(directory).sum() }
    }

    /// Whether nothing lies in the directory, or below it.
    pub(super) fn is_empty(&self, directory: &str) -> bool {
        self.below(directory).next().is_none()
    }

    fn below(&self, directory: &str) -> impl Iterator<Item = usize> {
        let from = self.by_directory.range::<str, _>((Bound::Included(directory), Bound::Unbounded));
        from.take_while(move |(below, _)| below.starts_with(directory)).map(|(_, bytes)| *bytes)
    }
}
