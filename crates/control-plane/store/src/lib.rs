//! A revisioned key-value store with transactions and watches, backed by SQLite or etcd.
//!
//! Values are opaque bytes; this crate does not depend on Kubernetes types. Every backend upholds
//! these invariants:
//!
//! - Each transaction that changes something increases a single, store-wide revision, not
//!   necessarily by one.
//! - A transaction is durable when [`Store::commit`] returns, unless it is marked
//!   [`relaxed`](Transaction::relaxed).
//! - A watch delivers every change after its start revision exactly once and in order, or ends
//!   with [`Error::Compacted`].
//!
//! # Layout
//!
//! - [`Store`] is the interface that both backends implement.
//! - [`embedded`] keeps the data in a local SQLite database owned by one process.
//! - [`etcd`] keeps it in an etcd cluster shared by several servers.
//! - [`copy()`] migrates data between stores.
//! - The private modules `cache`, `history` and `watchers` serve reads for both backends.
//!
//! # Examples
//!
//! ```
//! use piecework_store::{EmbeddedOptions, EmbeddedStore, Error, Expect, Op, Store, Transaction};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let directory = tempfile::tempdir()?;
//! let store = EmbeddedStore::open(directory.path(), EmbeddedOptions::default())?;
//!
//! let put = Op::Put { key: "/jobs/pi".into(), expect: Expect::Absent, value: "{}".into() };
//! let create = Transaction { ops: vec![put], relaxed: false };
//! let committed = store.commit(create.clone()).await?;
//!
//! let (entry, _) = store.get("/jobs/pi").await?;
//! assert_eq!(entry.map(|entry| entry.mod_revision), Some(committed.revision));
//!
//! // The key exists now, so the precondition fails.
//! assert!(matches!(store.commit(create).await, Err(Error::Conflict { .. })));
//! # Ok(())
//! # }
//! ```

mod cache;
mod copy;
pub mod embedded;
mod error;
pub mod etcd;
mod history;
mod history_index;
mod model;
mod record;
mod store;
mod term_index;
mod usage;
mod watch;
mod watchers;

#[cfg(test)]
mod tests;

pub use copy::{CopySummary, check_complete, copy, copy_snapshot, mark_complete};
pub use embedded::{CommitMode, DATABASE_FILE, EmbeddedOptions, EmbeddedStore, HISTORY_AGE};
pub use error::{BackupError, CopyError, Error};
pub use etcd::{EtcdOptions, EtcdStore, with_read_scope};
pub use model::{Change, Committed, Entry, Expect, Op, Page, Revision, StoreUsage, Transaction};
pub use store::Store;
pub use term_index::TermExtractor;
pub use watch::{Watch, WatchBatch, WatchFilter};
