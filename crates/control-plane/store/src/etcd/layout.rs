//! Maps store keys and revisions to those in etcd. All keys are under one prefix:
//!
//! ```text
//! PREFIX format        layout version, revision offset and creator of the store
//! PREFIX newest        ID of the last transaction; its revision is the store's revision
//! PREFIX fence         written after a timeout, to invalidate creates and groups in flight
//! PREFIX objects KEY   the values
//! ```
//!
//! An etcd transaction holds a group of store transactions, so each etcd revision stands for a
//! range of store revisions. The last member of a group gets the end of the range. The revisions of
//! the others are stored as a *distance* from it: after each value, for snapshots, and after the ID
//! in `newest`, because a deletion has no value.

use std::sync::Arc;

use bytes::Bytes;

use super::proto::{
    Compare, CompareResult, CompareTarget, DeleteRangeRequest, KeyValue, PutRequest, RangeRequest,
    Request, RequestOp,
};
use crate::{
    error::Error,
    model::{Entry, Revision},
};

/// The layout version. Stores with a higher version are rejected.
pub(super) const LAYOUT_VERSION: u64 = 2;
/// The number of store revisions per etcd revision, and so the maximum size of a group.
pub(super) const REVISION_STEP: u8 = 64;
/// Precedes the distances after a value. Plain JSON, as written with `etcdctl put`, never has it.
const TRAILER_MARK: u8 = 0;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct KeyLayout {
    prefix: String,
    objects_prefix: Vec<u8>,
    newest_key: Vec<u8>,
    /// Added to etcd's revisions, so that a copied store continues above its source.
    revision_offset: u64,
}

/// Returns the value of `newest` for a group. `distances` has one item per changed key, in order.
pub(super) fn encode_newest(id: &[u8], distances: &[u8]) -> Bytes {
    [id, b"\n", distances].concat().into()
}

/// Splits the value of `newest` into the ID and the distances, which only a group has.
pub(super) fn parse_newest(value: &[u8]) -> (&[u8], &[u8]) {
    let mut parts = value.splitn(2, |byte| *byte == b'\n');
    (parts.next().unwrap_or_default(), parts.next().unwrap_or_default())
}

/// Returns the value of the format key. `creator` makes it unique to this store.
pub(super) fn format_value(offset: u64, creator: &str) -> String {
    format!("piecework store\nversion {LAYOUT_VERSION}\noffset {offset}\nmade by {creator}\n")
}

/// Returns the key that marks a prefix as a store.
pub(super) fn format_key(prefix: &str) -> Vec<u8> {
    format!("{prefix}format").into_bytes()
}

/// Builds a request that reads one key.
pub(super) fn get(key: Vec<u8>) -> RangeRequest {
    RangeRequest { key, ..RangeRequest::default() }
}

/// Builds the condition that a key was last changed at `revision` (0: does not exist).
pub(super) fn require_mod_revision(key: Vec<u8>, revision: i64) -> Compare {
    Compare {
        result: CompareResult::Equal as i32,
        target: CompareTarget::Mod as i32,
        key,
        mod_revision: Some(revision),
    }
}

/// Builds the condition that a key was not written after `revision`.
pub(super) fn require_unchanged_since(key: Vec<u8>, revision: i64) -> Compare {
    Compare {
        result: CompareResult::Less as i32,
        ..require_mod_revision(key, revision.saturating_add(1))
    }
}

pub(super) fn put(key: Vec<u8>, value: Bytes) -> RequestOp {
    Request::Put(PutRequest { key, value }).into()
}

pub(super) fn delete(key: Vec<u8>) -> RequestOp {
    Request::DeleteRange(DeleteRangeRequest { key }).into()
}

/// The contents of the format key.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct StoreFormat {
    pub version: u64,
    pub offset: u64,
}

impl StoreFormat {
    pub(super) fn parse(prefix: &str, text: &[u8]) -> Result<Self, Error> {
        let foreign_format_error = || {
            Error::InvalidFormat(format!(
                "{prefix}format in etcd was not written by piecework: choose another --etcd-prefix"
            ))
        };
        let text = std::str::from_utf8(text).map_err(|_| foreign_format_error())?;
        let parse_number = |name: &str| {
            text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse::<u64>().ok())
        };
        if !text.starts_with("piecework store\n") {
            return Err(foreign_format_error());
        }
        let version = parse_number("version ").ok_or_else(foreign_format_error)?;
        if version > LAYOUT_VERSION {
            return Err(Error::InvalidFormat(format!(
                "the store in etcd has layout version {version} and was written by a newer \
                 piecework; this one supports versions up to {LAYOUT_VERSION}"
            )));
        }
        let offset = parse_number("offset ").ok_or_else(foreign_format_error)?;
        Ok(StoreFormat { version, offset })
    }
}

impl KeyLayout {
    pub(super) fn new(prefix: &str, revision_offset: u64) -> Self {
        KeyLayout {
            prefix: prefix.to_owned(),
            objects_prefix: format!("{prefix}objects").into_bytes(),
            newest_key: format!("{prefix}newest").into_bytes(),
            revision_offset,
        }
    }

    pub(super) fn object_key(&self, key: &str) -> Vec<u8> {
        [&self.objects_prefix, key.as_bytes()].concat()
    }

    pub(super) fn newest_key(&self) -> Vec<u8> {
        self.newest_key.clone()
    }

    pub(super) fn fence_key(&self) -> Vec<u8> {
        format!("{}fence", self.prefix).into_bytes()
    }

    pub(super) fn is_newest_key(&self, key: &[u8]) -> bool {
        key == self.newest_key
    }

    /// Converts an etcd key to a store key. Returns `None` for metadata keys.
    pub(super) fn to_store_key<'a>(&self, key: &'a [u8]) -> Option<&'a str> {
        std::str::from_utf8(key.strip_prefix(&self.objects_prefix[..])?).ok()
    }

    /// Returns the half-open key range that covers the store.
    pub(super) fn key_range(&self) -> (Vec<u8>, Vec<u8>) {
        let mut end = self.prefix.clone().into_bytes();
        if let Some(last) = end.last_mut() {
            *last += 1;
        }
        (self.prefix.clone().into_bytes(), end)
    }

    /// Returns the last store revision that belongs to an etcd revision.
    pub(super) fn to_store_revision(&self, etcd: i64) -> Revision {
        u64::try_from(etcd).unwrap_or(0) * u64::from(REVISION_STEP) + self.revision_offset
    }

    pub(super) fn to_etcd_revision(&self, revision: Revision) -> i64 {
        let scaled = revision.saturating_sub(self.revision_offset);
        i64::try_from(scaled.div_ceil(REVISION_STEP.into())).unwrap_or(i64::MAX)
    }

    /// Appends the distances of this write and of the key's creation to a value.
    pub(super) fn encode_value(
        &self,
        value: &Bytes,
        distance: u8,
        previous: Option<&Entry>,
    ) -> Bytes {
        let created = previous.map_or(distance, |entry| {
            let last = self.to_store_revision(self.to_etcd_revision(entry.create_revision));
            (last - entry.create_revision) as u8
        });
        [&value[..], &[TRAILER_MARK, distance, created]].concat().into()
    }

    /// Converts a key-value pair to an entry. Returns `None` for metadata keys.
    pub(super) fn to_entry(&self, pair: &KeyValue) -> Option<Entry> {
        let key: Arc<str> = self.to_store_key(&pair.key)?.into();
        Some(self.to_entry_with_key(key, pair))
    }

    /// Like `to_entry`, but reuses an allocated key.
    pub(super) fn to_entry_with_key(&self, key: Arc<str>, pair: &KeyValue) -> Entry {
        let (value, modified, created) = match &pair.value[..] {
            [value @ .., TRAILER_MARK, modified, created] => (value, *modified, *created),
            value => (value, 0, 0),
        };
        let revision =
            |etcd, distance: u8| self.to_store_revision(etcd).saturating_sub(distance.into());
        Entry {
            key,
            // Copy the value. A slice would keep the entire response alive, which can hold a
            // thousand transactions.
            value: Bytes::copy_from_slice(value),
            create_revision: revision(pair.create_revision, created),
            mod_revision: revision(pair.mod_revision, modified),
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn keys_and_revisions_round_trip() {
        let format =
            StoreFormat::parse("/piecework/", format_value(1000, "me").as_bytes()).unwrap();
        assert_eq!(format, StoreFormat { version: LAYOUT_VERSION, offset: 1000 });
        let layout = KeyLayout::new("/piecework/", format.offset);
        assert_eq!(layout.object_key("/core/pods/a/b"), b"/piecework/objects/core/pods/a/b");
        assert_eq!(
            layout.to_store_key(b"/piecework/objects/core/pods/a/b"),
            Some("/core/pods/a/b")
        );
        for other in ["/piecework/newest", "/piecework/format", "/other/objects/a"] {
            assert_eq!(layout.to_store_key(other.as_bytes()), None);
        }
        assert_eq!(layout.key_range(), (b"/piecework/".to_vec(), b"/piecework0".to_vec()));
        assert_eq!(layout.to_store_revision(5), 1320);
        let revisions = [3, 1256, 1257, 1320, 1321];
        assert_eq!(revisions.map(|revision| layout.to_etcd_revision(revision)), [0, 4, 5, 5, 6]);
    }

    #[test]
    fn entry_does_not_retain_response_buffer() {
        let message = Bytes::from(vec![b'x'; 1000]);
        let pair = KeyValue {
            key: Bytes::from("/p/objects/a"),
            value: message.slice(..3),
            create_revision: 1,
            mod_revision: 1,
        };
        let entry = KeyLayout::new("/p/", 0).to_entry(&pair).unwrap();
        drop(pair);
        assert_eq!(entry.value, "xxx");
        assert!(message.is_unique());
    }

    #[test]
    fn rejects_foreign_and_newer_layouts() {
        for (text, expected) in [
            ("hello", "was not written by piecework"),
            ("piecework store\noffset 3\n", "was not written by piecework"),
            ("piecework store\nversion 3\noffset 3\n", "written by a newer piecework"),
        ] {
            let error = StoreFormat::parse("/p/", text.as_bytes()).unwrap_err();
            assert!(error.to_string().contains(expected), "{error}");
        }
    }
}
