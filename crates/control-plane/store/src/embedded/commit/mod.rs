//! The write path of the embedded store.
//!
//! Transactions enter through `queue`, `staging` checks their preconditions, and `committer` writes
//! all that have queued with a single sync.

mod committer;
mod queue;
mod staging;

pub(super) use committer::Committer;
pub(super) use queue::CommitPath;
