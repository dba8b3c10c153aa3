//! The data types of the store's API. Keys and values are reference-counted, so clones are cheap.

use std::sync::Arc;

use bytes::Bytes;

/// A point in the store's history. An empty new store is at 1, so 0 is never a revision.
pub type Revision = u64;

/// One version of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    pub key: Arc<str>,
    pub value: Bytes,
    /// Revision of the transaction that created the key (again, after a delete).
    pub create_revision: Revision,
    /// Revision of the transaction that wrote this value.
    pub mod_revision: Revision,
}

/// A precondition on a key's current state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Expect {
    /// No precondition.
    Anything,
    /// The key does not exist.
    Absent,
    /// The key exists with this `mod_revision`.
    Revision(Revision),
}

impl Expect {
    pub(crate) fn is_met_by(&self, current: Option<&Entry>) -> bool {
        match self {
            Expect::Anything => true,
            Expect::Absent => current.is_none(),
            Expect::Revision(revision) => {
                current.is_some_and(|entry| entry.mod_revision == *revision)
            }
        }
    }
}

/// An operation in a [`Transaction`].
#[derive(Debug, Clone)]
pub enum Op {
    /// Creates or replaces a key.
    Put { key: Arc<str>, expect: Expect, value: Bytes },
    /// Deletes a key. Deleting an absent key (with `Expect::Anything` or `Absent`) changes nothing.
    Delete { key: Arc<str>, expect: Expect },
    /// Checks a precondition without changing the key.
    Check { key: Arc<str>, expect: Expect },
}

impl Op {
    /// Returns the key that the operation applies to.
    pub fn key(&self) -> &Arc<str> {
        match self {
            Op::Put { key, .. } | Op::Delete { key, .. } | Op::Check { key, .. } => key,
        }
    }

    /// Returns the operation's precondition.
    pub fn expect(&self) -> &Expect {
        match self {
            Op::Put { expect, .. } | Op::Delete { expect, .. } | Op::Check { expect, .. } => expect,
        }
    }
}

/// Operations that are applied atomically at one revision. A key may appear only once.
///
/// A transaction that deletes nothing and writes only unchanged values is a no-op: it creates no
/// revision and no watch event.
#[derive(Debug, Clone, Default)]
pub struct Transaction {
    pub ops: Vec<Op>,
    /// May be acknowledged before it is synced (Events, Leases).
    pub relaxed: bool,
}

/// The result of a commit.
///
/// For a no-op, `revision` is the highest `mod_revision` of the transaction's keys, or the store's
/// revision if none of them exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Committed {
    pub revision: Revision,
}

/// The memory used by current entries, in bytes: keys, values and a fixed cost per entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoreUsage {
    pub total: usize,
    /// The usage of the entries under the requested directory.
    pub in_directory: usize,
}

/// One page of a list.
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

/// A change to one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    pub key: Arc<str>,
    pub revision: Revision,
    /// The new state, or `None` if the key was deleted.
    pub entry: Option<Entry>,
    /// State before the change.
    pub previous: Option<Entry>,
}
