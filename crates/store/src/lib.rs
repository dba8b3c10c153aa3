//! Revisioned keys and bytes with watches, durable before acknowledged. Knows no Kubernetes.
//!
//! In: transactions of compare + put/delete. Out: entries, pages at one revision, watch streams. Never: parses a value, reads a clock.
//! Laws: one global revision, strictly increasing by one per committed transaction that changes something; a commit is durable before
//! `commit` returns (unless it is marked relaxed); every watcher sees every change after its start revision exactly once and in order, or
//! is told `Compacted`.

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod conformance;
mod contract;
mod copy;
pub mod embedded;
mod error;
pub mod etcd;
mod history;
mod memory;
mod model;
#[cfg(test)]
mod model_test;
mod places;
mod recorded;
mod sizes;
mod watch;
mod watchers;

pub use contract::{Batch, Store};
pub use copy::{Copied, check_whole, copy, mark_whole};
pub use embedded::{CommitMode, DATABASE_FILE, EmbeddedOptions, EmbeddedStore, HISTORY_AGE};
pub use error::Error;
pub use etcd::{EtcdOptions, EtcdStore};
pub use model::{Change, Committed, Entry, Expect, Held, Op, Page, Revision, Transaction};
pub use watch::Watch;
