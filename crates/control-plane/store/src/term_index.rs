//! Finds the current entries under a prefix by terms in their values.

use std::{
    collections::BTreeSet,
    hash::{DefaultHasher, Hasher},
    sync::Arc,
};

use crate::model::Entry;

/// The number of entries with one term beyond which a paginated scan is used instead.
const MAX_MATCHES: usize = 5000;

/// Returns the terms of a value. It must be fast, because it runs while readers are blocked.
pub type TermExtractor = fn(&[u8]) -> Vec<&[u8]>;

/// Keeps only hashes of the terms, so a lookup can have false positives.
#[derive(Debug)]
pub(super) struct TermIndex {
    pub(super) extract: TermExtractor,
    keys: BTreeSet<(u64, Arc<str>)>,
}

impl TermIndex {
    pub(super) fn new(extract: TermExtractor) -> Self {
        TermIndex { extract, keys: BTreeSet::new() }
    }

    /// Accounts for a change to a key. `None` means that the key does not exist.
    pub(super) fn update(&mut self, key: &Arc<str>, before: Option<&Entry>, after: Option<&Entry>) {
        let extract = self.extract;
        let before = before.map(|entry| extract(&entry.value)).unwrap_or_default();
        let after = after.map(|entry| extract(&entry.value)).unwrap_or_default();
        if before != after {
            for term in before {
                self.keys.remove(&(hash(term), key.clone()));
            }
            self.keys.extend(after.into_iter().map(|term| (hash(term), key.clone())));
        }
    }

    /// Returns the keys under `prefix` that may have `term`, in order, unless they are too many.
    pub(super) fn find(&self, prefix: &str, term: &[u8]) -> Option<Vec<&str>> {
        let wanted = hash(term);
        let keys = (self.keys.range((wanted, Arc::<str>::from(prefix))..))
            .take_while(|(hash, key)| *hash == wanted && key.starts_with(prefix))
            .map(|(_, key)| &**key);
        Some(Vec::from_iter(keys.take(MAX_MATCHES + 1))).filter(|keys| keys.len() <= MAX_MATCHES)
    }
}

fn hash(term: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(term);
    hasher.finish()
}
