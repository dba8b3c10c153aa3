//! The write path of the embedded store.
//!
//! Transactions enter through `queue`. `group_commit` decides how long to wait for more of them,
//! `staging` checks their preconditions, and `committer` writes the group with a single sync.

mod committer;
mod group_commit;
mod group_target;
mod queue;
mod staging;

pub(super) use committer::Committer;
pub(super) use queue::CommitPath;
