//! Event deduplication: a repeated note increments the count of the existing Event.

use k8s_openapi::api::core::v1::ObjectReference;

use super::{EventNote, bounded_map::BoundedMap};

/// Maximum Events tracked for deduplication. After eviction, a repeat creates a new Event.
pub const MAX_DEDUP_ENTRIES: usize = 4096;

/// Identifies notes that belong to the same Event. Hashed to keep entries small.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct EventKey(u64);

impl EventKey {
    pub(super) fn for_note(note: &EventNote) -> Self {
        let mut hash = hash_object(&note.object);
        for text in [
            note.object.field_path.as_deref(),
            Some(note.event_type.as_str()),
            Some(&note.reason),
            Some(&note.message),
        ] {
            hash.add_text(text);
        }
        hash.finish()
    }

    /// Hashes the object, type and reason, but not the message.
    pub(super) fn for_group(note: &EventNote) -> Self {
        let mut hash = hash_object(&note.object);
        for text in [note.event_type.as_str(), &note.reason] {
            hash.add_text(Some(text));
        }
        hash.finish()
    }

    /// Hashes only the object.
    pub(super) fn for_object(note: &EventNote) -> Self {
        hash_object(&note.object).finish()
    }
}

pub(super) fn hash_object(object: &ObjectReference) -> Fnv {
    let mut hash = Fnv::default();
    for text in [&object.kind, &object.namespace, &object.name, &object.uid] {
        hash.add_text(text.as_deref());
    }
    hash
}

/// The 128-bit FNV-1a hash: stable across hosts and builds, unlike the standard
/// library's.
pub(super) struct Fnv(pub(super) u128);

impl Default for Fnv {
    fn default() -> Self {
        Fnv(0x6c62_272e_07bb_0142_62b8_2175_6295_c58d)
    }
}

impl Fnv {
    fn finish(&self) -> EventKey {
        EventKey((self.0 >> 64) as u64 ^ self.0 as u64)
    }

    fn add(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = (self.0 ^ u128::from(*byte)).wrapping_mul((1 << 88) + 0x13b);
        }
    }

    /// Terminates each string with 0xff, which never occurs in UTF-8, so boundaries are
    /// unambiguous.
    pub(super) fn add_text(&mut self, text: Option<&str>) {
        self.add(text.unwrap_or_default().as_bytes());
        self.add(&[0xff]);
    }
}

/// An Event on the server.
#[derive(Debug, Clone, Copy)]
pub(super) struct StoredEvent {
    /// The timestamp in the Event's name, in microseconds since the Unix epoch.
    pub name_micros: u64,
    pub count: i32,
}

/// Stored Events, with the time of their last occurrence.
pub(super) type DedupCache = BoundedMap<StoredEvent, MAX_DEDUP_ENTRIES>;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hash_is_fnv_1a() {
        // Published 128-bit FNV-1a test vectors.
        for (text, expected) in [
            ("", 0x6c62_272e_07bb_0142_62b8_2175_6295_c58d),
            ("a", 0xd228_cb69_6f1a_8caf_7891_2b70_4e4a_8964_u128),
        ] {
            let mut hash = Fnv::default();
            hash.add(text.as_bytes());
            assert_eq!(hash.0, expected, "{text}");
        }
    }
}
