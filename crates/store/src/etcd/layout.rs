//! Maps store keys and revisions to those in etcd. All keys are under one prefix:
//!
//! ```text
//! PREFIX format        layout version, revision offset and creator of the store
//! PREFIX newest        ID of the last transaction; its revision is the store's revision
//! PREFIX fence         written after a create times out, to invalidate creates in flight
//! PREFIX objects KEY   the values
//! ```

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
const LAYOUT_VERSION: u64 = 1;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Layout {
    prefix: String,
    objects: Vec<u8>,
    newest: Vec<u8>,
    /// Added to etcd's revisions, so that a copied store continues above its source.
    offset: u64,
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

/// The condition that a key was last changed at `revision` (0: does not exist).
pub(super) fn unchanged(key: Vec<u8>, revision: i64) -> Compare {
    Compare {
        result: CompareResult::Equal as i32,
        target: CompareTarget::Mod as i32,
        key,
        mod_revision: Some(revision),
    }
}

/// The condition that a key was not written after `revision`.
pub(super) fn not_after(key: Vec<u8>, revision: i64) -> Compare {
    Compare { result: CompareResult::Less as i32, ..unchanged(key, revision.saturating_add(1)) }
}

pub(super) fn put(key: Vec<u8>, value: Bytes) -> RequestOp {
    Request::Put(PutRequest { key, value }).into()
}

pub(super) fn delete(key: Vec<u8>) -> RequestOp {
    Request::DeleteRange(DeleteRangeRequest { key }).into()
}

impl Layout {
    pub(super) fn parse(prefix: &str, text: &[u8]) -> Result<Self, Error> {
        let foreign = || {
            Error::InvalidFormat(format!(
                "{prefix}format in etcd was not written by piecework: choose another --etcd-prefix"
            ))
        };
        let text = std::str::from_utf8(text).map_err(|_| foreign())?;
        let number = |name: &str| {
            text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse::<u64>().ok())
        };
        if !text.starts_with("piecework store\n") {
            return Err(foreign());
        }
        let version = number("version ").ok_or_else(foreign)?;
        if version > LAYOUT_VERSION {
            return Err(Error::InvalidFormat(format!(
                "the store in etcd has layout version {version} and was written by a newer \
                 piecework; this one supports versions up to {LAYOUT_VERSION}"
            )));
        }
        Ok(Layout::new(prefix, number("offset ").ok_or_else(foreign)?))
    }

    pub(super) fn new(prefix: &str, offset: u64) -> Self {
        Layout {
            prefix: prefix.to_owned(),
            objects: format!("{prefix}objects").into_bytes(),
            newest: format!("{prefix}newest").into_bytes(),
            offset,
        }
    }

    pub(super) fn object(&self, key: &str) -> Vec<u8> {
        [&self.objects, key.as_bytes()].concat()
    }

    pub(super) fn newest(&self) -> Vec<u8> {
        self.newest.clone()
    }

    pub(super) fn fence(&self) -> Vec<u8> {
        format!("{}fence", self.prefix).into_bytes()
    }

    pub(super) fn is_newest(&self, key: &[u8]) -> bool {
        key == self.newest
    }

    /// Converts an etcd key to a store key. Returns `None` for metadata keys.
    pub(super) fn key<'a>(&self, key: &'a [u8]) -> Option<&'a str> {
        std::str::from_utf8(key.strip_prefix(&self.objects[..])?).ok()
    }

    /// Returns the half-open key range that covers the store.
    pub(super) fn range(&self) -> (Vec<u8>, Vec<u8>) {
        let mut end = self.prefix.clone().into_bytes();
        if let Some(last) = end.last_mut() {
            *last += 1;
        }
        (self.prefix.clone().into_bytes(), end)
    }

    pub(super) fn revision(&self, etcd: i64) -> Revision {
        u64::try_from(etcd).unwrap_or(0) + self.offset
    }

    pub(super) fn etcd_revision(&self, revision: Revision) -> i64 {
        i64::try_from(revision.saturating_sub(self.offset)).unwrap_or(i64::MAX)
    }

    /// Converts a key-value pair to an entry. Returns `None` for metadata keys.
    pub(super) fn entry(&self, pair: &KeyValue) -> Option<Entry> {
        let key: Arc<str> = self.key(&pair.key)?.into();
        Some(self.entry_with_key(key, pair))
    }

    /// Like `entry`, but reuses an allocated key.
    pub(super) fn entry_with_key(&self, key: Arc<str>, pair: &KeyValue) -> Entry {
        Entry {
            key,
            // Copy the value. A slice would keep the entire response alive, which can hold a
            // thousand transactions.
            value: Bytes::copy_from_slice(&pair.value),
            create_revision: self.revision(pair.create_revision),
            mod_revision: self.revision(pair.mod_revision),
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn keys_and_revisions_round_trip() {
        let layout = Layout::parse("/piecework/", format_value(1000, "me").as_bytes()).unwrap();
        assert_eq!(layout, Layout::new("/piecework/", 1000));
        assert_eq!(layout.object("/core/pods/a/b"), b"/piecework/objects/core/pods/a/b");
        assert_eq!(layout.key(b"/piecework/objects/core/pods/a/b"), Some("/core/pods/a/b"));
        for other in ["/piecework/newest", "/piecework/format", "/other/objects/a"] {
            assert_eq!(layout.key(other.as_bytes()), None);
        }
        assert_eq!(layout.range(), (b"/piecework/".to_vec(), b"/piecework0".to_vec()));
        assert_eq!(
            (layout.revision(5), layout.etcd_revision(1005), layout.etcd_revision(3)),
            (1005, 5, 0)
        );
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
        let entry = Layout::new("/p/", 0).entry(&pair).unwrap();
        drop(pair);
        assert_eq!(entry.value, "xxx");
        assert!(message.is_unique());
    }

    #[test]
    fn rejects_foreign_and_newer_layouts() {
        for (text, expected) in [
            ("hello", "was not written by piecework"),
            ("piecework store\noffset 3\n", "was not written by piecework"),
            ("piecework store\nversion 2\noffset 3\n", "written by a newer piecework"),
        ] {
            let error = Layout::parse("/p/", text.as_bytes()).unwrap_err();
            assert!(error.to_string().contains(expected), "{error}");
        }
    }
}
