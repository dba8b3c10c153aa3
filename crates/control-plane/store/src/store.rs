//! The interface implemented by all backends.

use crate::{
    error::Error,
    model::{Committed, Entry, Op, Page, Revision, StoreUsage, Transaction},
    term_index::TermExtractor,
    watch::{Watch, WatchFilter},
};

/// A revisioned key-value store with transactions and watches.
#[async_trait::async_trait]
pub trait Store: Send + Sync + 'static {
    /// Returns the latest revision. By then, every write acknowledged before the call, by any
    /// process, has been published to watchers.
    async fn revision(&self) -> Result<Revision, Error>;
    /// Returns the key's entry and the store revision at which it was read.
    async fn get(&self, key: &str) -> Result<(Option<Entry>, Revision), Error>;
    /// Lists the entries under `prefix` in key order, beginning at `start` (inclusive). A `limit`
    /// of 0 means unlimited. Reads at `at_revision`, or at the latest revision.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Compacted`] if `at_revision` is too old, lost in a crash or not yet issued.
    /// Also fails if the store is closed or unavailable.
    async fn list(
        &self,
        prefix: &str,
        start: Option<&str>,
        limit: usize,
        at_revision: Option<Revision>,
    ) -> Result<Page, Error>;
    /// Indexes the entries under `prefix` in this process's memory, for [`Store::list_by_term`].
    /// Replaces an index of the same prefix, and must not overlap with any other.
    fn add_index(&self, _prefix: &str, _extract: TermExtractor) {}
    /// Lists the latest entries under `prefix` that have `term`, and possibly others, in key order.
    /// Returns `None` if no index covers `prefix`, or if the entries are too many for one page.
    async fn list_by_term(&self, _prefix: &str, _term: &[u8]) -> Result<Option<Page>, Error> {
        Ok(None)
    }
    /// Applies a transaction. If the future is dropped, an attempt in flight may still be applied,
    /// but no new attempt starts.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Conflict`] if a precondition fails, and [`Error::TimedOut`] if the outcome
    /// is unknown. Also fails if the transaction is invalid or too large, or the backend cannot
    /// write.
    async fn commit(&self, transaction: Transaction) -> Result<Committed, Error>;
    /// Watches the keys under `prefix` for changes after revision `after`.
    ///
    /// A slow receiver never blocks writers. When its buffer overflows, it gets
    /// [`Error::Compacted`] instead of the buffered changes and can watch again from its last
    /// revision.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Compacted`] if `after` is not in the history. Also fails if the store is
    /// closed or unavailable.
    async fn watch(&self, prefix: &str, after: Revision) -> Result<Watch, Error> {
        self.watch_filtered(prefix, None, after).await
    }
    /// Like [`Store::watch`], but omits new changes that match `filter` neither before nor after.
    /// History is replayed unfiltered.
    ///
    /// # Errors
    ///
    /// See [`Store::watch`].
    async fn watch_filtered(
        &self,
        prefix: &str,
        filter: Option<&WatchFilter>,
        after: Revision,
    ) -> Result<Watch, Error>;
    /// Discards the history before `revision`, which is capped at the latest revision.
    ///
    /// # Errors
    ///
    /// Fails if the store is closed or the backend cannot write.
    async fn compact(&self, revision: Revision) -> Result<(), Error>;
    /// Returns the total memory usage and that of `directory`, which must end with a slash.
    ///
    /// The result is at least as recent as the last read. With etcd it may miss later commits,
    /// including the caller's.
    fn usage(&self, directory: &str) -> StoreUsage;
    /// Returns the size of a key's value in bytes, or 0 if it does not exist. May be stale like
    /// [`Store::usage`].
    fn size(&self, key: &str) -> usize;
    /// Returns the store's metrics in the Prometheus text format.
    fn metrics(&self) -> String {
        String::new()
    }
}

/// Fails if a key appears in more than one operation.
pub(crate) fn reject_duplicate_keys(ops: &[Op]) -> Result<(), Error> {
    let mut keys: Vec<&str> = ops.iter().map(|op| &**op.key()).collect();
    keys.sort_unstable();
    match keys.windows(2).find(|pair| pair[0] == pair[1]) {
        Some(duplicate) => Err(Error::DuplicateKey(duplicate[0].into())),
        None => Ok(()),
    }
}
