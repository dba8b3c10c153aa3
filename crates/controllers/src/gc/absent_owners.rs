//! A bounded cache of owners that are confirmed to be deleted.
//!
//! UIDs are never reused, so one lookup serves all Pods of a deleted Job. Entries also include the
//! kind and name, so that a malformed reference cannot mark the real owner as absent.

use std::collections::VecDeque;

use parking_lot::Mutex;

use super::GcKey;
use crate::limits::GC_ABSENT_OWNERS;

/// The most recent `GC_ABSENT_OWNERS` deleted owners.
#[derive(Default)]
pub struct AbsentOwners(Mutex<PackedOwners>);

/// Entries in insertion order, packed into one string. They outlive the deleted Jobs, so separate
/// strings would each pin an allocator page (7 MiB for 500 owners).
#[derive(Default)]
struct PackedOwners {
    /// The concatenated key and UID of each owner.
    text: String,
    owners: VecDeque<EntryLayout>,
}

#[derive(PartialEq)]
struct EntryLayout {
    kind: usize,
    name_bytes: usize,
    uid_bytes: usize,
}

impl EntryLayout {
    fn new((kind, name): &GcKey, uid: &str) -> Self {
        EntryLayout { kind: *kind, name_bytes: name.len(), uid_bytes: uid.len() }
    }

    fn total_bytes(&self) -> usize {
        self.name_bytes + self.uid_bytes
    }
}

impl PackedOwners {
    fn contains(&self, key: &GcKey, uid: &str) -> bool {
        let (target, mut rest) = (EntryLayout::new(key, uid), self.text.as_str());
        // Lookups usually hit the newest entry.
        self.owners.iter().rev().any(|layout| {
            let text;
            (rest, text) = rest.split_at(rest.len() - layout.total_bytes());
            *layout == target && text.strip_suffix(uid) == Some(&key.1)
        })
    }
}

impl AbsentOwners {
    /// Returns `true` if this owner is known to be deleted.
    pub fn contains(&self, key: &GcKey, uid: &str) -> bool {
        self.0.lock().contains(key, uid)
    }

    /// Records a deleted owner, evicting the oldest entry if the cache is full.
    pub fn add(&self, key: &GcKey, uid: &str) {
        let mut packed = self.0.lock();
        if packed.contains(key, uid) {
            return;
        }
        if packed.owners.len() >= GC_ABSENT_OWNERS
            && let Some(oldest) = packed.owners.pop_front()
        {
            packed.text.drain(..oldest.total_bytes());
        }
        packed.text.extend([&key.1, uid]);
        packed.owners.push_back(EntryLayout::new(key, uid));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_newest_owners_by_key_and_uid() {
        let absent = AbsentOwners::default();
        let key = |name: &str| (1, format!("default/{name}"));
        for number in 0..=GC_ABSENT_OWNERS {
            absent.add(&key("a"), &number.to_string());
            absent.add(&key("a"), &number.to_string());
        }
        assert!(!absent.contains(&key("a"), "0") && absent.contains(&key("a"), "1"));
        assert!(!absent.contains(&key("b"), "1") && !absent.contains(&(2, key("a").1), "1"));
        absent.add(&key("é"), "12");
        assert!(absent.contains(&key("é"), "12") && !absent.contains(&key("é1"), "2"));
        assert!(!absent.contains(&key("a"), "1") && absent.contains(&key("a"), "2"));
    }
}
