//! Remembers which Events were written, so that a repeat becomes a higher count.
//!
//! In: notes. Out: the Event that already tells the same, if it is remembered. Never: I/O, or more than a bounded number of entries.

use k8s_openapi::api::core::v1::ObjectReference;

use super::{EventNote, bounded_map::Recent};

/// Events remembered for folding; the one repeated longest ago is forgotten first and then starts a new Event.
pub const FOLDED_EVENTS: usize = 4096;

/// Two notes with the same identity are one Event. A hash, because thousands are remembered.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Identity(u64);

impl Identity {
    pub(super) fn of(note: &EventNote) -> Self {
        let mut hash = object_hash(&note.object);
        for text in [note.object.field_path.as_deref(), Some(note.event_type.as_str()), Some(&note.reason), Some(&note.message)] {
            hash.add_text(text);
        }
        hash.identity()
    }

    /// Of the object, the type and the reason: all that tell it, whatever their message.
    pub(super) fn of_kind(note: &EventNote) -> Self {
        let mut hash = object_hash(&note.object);
        for text in [note.event_type.as_str(), &note.reason] {
            hash.add_text(Some(text));
        }
        hash.identity()
    }

    /// Of the object alone.
    pub(super) fn of_object(note: &EventNote) -> Self {
        object_hash(&note.object).identity()
    }
}

pub(super) fn object_hash(object: &ObjectReference) -> Fnv {
    let mut hash = Fnv::default();
    for text in [&object.kind, &object.namespace, &object.name, &object.uid] {
        hash.add_text(text.as_deref());
    }
    hash
}

/// The 128-bit FNV-1a hash: the same on every machine and in every build, unlike the standard library's.
pub(super) struct Fnv(pub(super) u128);

impl Default for Fnv {
    fn default() -> Self {
        Fnv(0x6c62_272e_07bb_0142_62b8_2175_6295_c58d)
    }
}

impl Fnv {
    fn identity(&self) -> Identity {
        Identity((self.0 >> 64) as u64 ^ self.0 as u64)
    }

    fn add(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = (self.0 ^ u128::from(*byte)).wrapping_mul((1 << 88) + 0x13b);
        }
    }

    /// UTF-8 has no byte 0xff, so no two lists of texts look the same.
    pub(super) fn add_text(&mut self, text: Option<&str>) {
        self.add(text.unwrap_or_default().as_bytes());
        self.add(&[0xff]);
    }
}

/// An Event on the server.
#[derive(Debug, Clone, Copy)]
pub(super) struct Written {
    /// What its name was made of, beside its object.
    pub microsecond: u64,
    pub count: i32,
}

/// With the time of their last repeat.
pub(super) type Folds = Recent<Written, FOLDED_EVENTS>;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hash_is_fnv_1a() {
        // The published test vector of an empty text, and of one letter, of FNV-1a, 128 bits.
        for (text, expected) in [("", 0x6c62_272e_07bb_0142_62b8_2175_6295_c58d), ("a", 0xd228_cb69_6f1a_8caf_7891_2b70_4e4a_8964_u128)] {
            let mut hash = Fnv::default();
            hash.add(text.as_bytes());
            assert_eq!(hash.0, expected, "{text}");
        }
    }
}
