//! The decisions that the batch product adds to the Job controller (spec/extensions.md).
//!
//! [`crate::job`] calls them for Jobs with `piecework.dev/` annotations.

pub(crate) mod abort;
pub(crate) mod batches;
pub mod deadlines;
pub mod dependencies;
pub mod gang_quota;
pub mod items;
pub(crate) mod node_faults;
pub mod notice;
pub mod oom;
pub mod oom_kill;
pub mod quota_claim;
pub mod records;
pub mod retirement;
pub(crate) mod retry_placement;
pub(crate) mod steering;
pub mod variables;
pub mod webhook;
