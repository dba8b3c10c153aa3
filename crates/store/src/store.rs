//! The one trait every backend implements.
//!
//! In: keys, prefixes, revisions, transactions. Out: entries, pages, watch streams. Never: a promise that only one backend can keep.

use std::sync::Arc;

use crate::error::Error;
use crate::model::{Change, Committed, Entry, Held, Page, Revision, Transaction};
use crate::watch::Watch;

/// What a watch says at a time: changes, which all watchers of a prefix share, or why it is over.
pub type Batch = Result<Arc<[Change]>, Error>;

#[async_trait::async_trait]
pub trait Store: Send + Sync + 'static {
    /// The newest revision that readers can see; whatever was acknowledged before the call, by whatever process, has been handed to
    /// watchers when it returns.
    async fn revision(&self) -> Result<Revision, Error>;
    /// The key's state and the store's revision at that moment.
    async fn get(&self, key: &str) -> Result<(Option<Entry>, Revision), Error>;
    /// Entries whose key begins with `prefix`, in key order, from `start` (inclusive) on, at most `limit` (0: all), as of `at` (None: now).
    /// `Compacted` when `at` is not in history (too old, lost in a crash, or never given out).
    async fn list(&self, prefix: &str, start: Option<&str>, limit: usize, at: Option<Revision>) -> Result<Page, Error>;
    /// Applies the transaction. After its future is dropped it may still happen, but it is not begun or tried again.
    async fn commit(&self, transaction: Transaction) -> Result<Committed, Error>;
    /// Whether transactions that are under way together are as a rule applied in the order of their first polls. Then it pays to send one
    /// that builds on another (`Expect::Value`) without waiting for that. Nothing but speed may depend on it.
    fn keeps_order(&self) -> bool {
        false
    }
    /// Changes to keys beginning with `prefix` after revision `after`. A slow receiver never blocks writers: past a named limit it gets
    /// `Compacted` instead of what waited for it, and may watch again from where it was.
    async fn watch(&self, prefix: &str, after: Revision) -> Result<Watch, Error>;
    /// Forgets history before `revision` (at most up to the present one).
    async fn compact(&self, revision: Revision) -> Result<(), Error>;
    /// `directory` ends with a slash. The answer is at least as new as the last read: in etcd it may lack what was committed since, also
    /// by the caller.
    fn held(&self, directory: &str) -> Held;
    /// Bytes of a key's value, as quickly and as old; 0 where there is none.
    fn size(&self, key: &str) -> usize;
    /// What the store has counted, in the Prometheus text format.
    fn metrics(&self) -> String {
        String::new()
    }
}
