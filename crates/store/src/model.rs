//! The values that cross the store's boundary: entries, writes with expectations, pages, changes.
//!
//! In and out: plain data, cheap to clone (keys and values are shared, never copied). Never: behaviour of a backend.

use std::sync::Arc;

use bytes::Bytes;

use crate::error::Error;

/// A point in the store's history. An empty new store is at 1, so 0 is never a revision.
pub type Revision = u64;

/// A key's present (or once present) state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    pub key: Arc<str>,
    pub value: Bytes,
    /// Revision of the transaction that created the key (again, after a delete).
    pub create_revision: Revision,
    /// Revision of the transaction that wrote this value.
    pub mod_revision: Revision,
}

/// What a write demands of the key's present state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Expect {
    Anything,
    Absent,
    /// The key exists and its `mod_revision` is this one.
    Revision(Revision),
    /// The key exists and holds these bytes: for a write that builds on one whose revision is not known yet.
    Value(Bytes),
}

impl Expect {
    pub(crate) fn is_met_by(&self, present: Option<&Entry>) -> bool {
        match self {
            Expect::Anything => true,
            Expect::Absent => present.is_none(),
            Expect::Revision(revision) => present.is_some_and(|entry| entry.mod_revision == *revision),
            Expect::Value(value) => present.is_some_and(|entry| entry.value == *value),
        }
    }
}

#[derive(Debug, Clone)]
pub enum Op {
    Put {
        key: Arc<str>,
        expect: Expect,
        value: Bytes,
    },
    /// Deleting an absent key (with `Expect::Anything` or `Absent`) changes nothing.
    Delete {
        key: Arc<str>,
        expect: Expect,
    },
    /// Changes nothing: a condition for the other operations.
    Check {
        key: Arc<str>,
        expect: Expect,
    },
}

impl Op {
    pub fn key(&self) -> &Arc<str> {
        match self {
            Op::Put { key, .. } | Op::Delete { key, .. } | Op::Check { key, .. } => key,
        }
    }

    pub fn expect(&self) -> &Expect {
        match self {
            Op::Put { expect, .. } | Op::Delete { expect, .. } | Op::Check { expect, .. } => expect,
        }
    }
}

/// Writes of a transaction apply all or not at all, at one revision. A key may appear only once.
///
/// A transaction whose puts all equal the stored bytes (and that deletes nothing) changes nothing: no revision, no event.
#[derive(Debug, Clone, Default)]
pub struct Transaction {
    pub ops: Vec<Op>,
    /// May be acknowledged before it is synced (Events, Leases).
    pub relaxed: bool,
}

/// `revision` is the transaction's revision. When nothing changed it is the newest `mod_revision` of the keys named
/// (the store's revision if none of them exists): for one key, the revision its value carries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Committed {
    pub revision: Revision,
}

/// What present entries take of this process's memory, in bytes: their keys and values, and a fixed cost for each.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Held {
    pub all: usize,
    /// Those whose key begins with the directory that was asked for.
    pub in_directory: usize,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Page {
    pub entries: Vec<Entry>,
    /// The revision the page is a snapshot of.
    pub revision: Revision,
    /// Key to pass as `start` for the next page.
    pub next: Option<Arc<str>>,
    /// How many entries follow this page.
    pub remaining: usize,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    pub key: Arc<str>,
    pub revision: Revision,
    /// None: deleted.
    pub entry: Option<Entry>,
    /// State before the change.
    pub previous: Option<Entry>,
}

/// A transaction names each key once.
pub(crate) fn refuse_duplicates(ops: &[Op]) -> Result<(), Error> {
    let mut keys: Vec<&str> = ops.iter().map(|op| &**op.key()).collect();
    keys.sort_unstable();
    match keys.windows(2).find(|pair| pair[0] == pair[1]) {
        Some(twice) => Err(Error::DuplicateKey(twice[0].into())),
        None => Ok(()),
    }
}
