//! Building blocks shared by the ReplicaSet, Deployment and StatefulSet reconcilers.

mod availability;
pub(crate) mod claim;
mod template;

pub use availability::{compute_available_time, find_next_available_time, is_available};
pub use claim::{Claimed, claim};
pub use piecework_api::pod::is_active;
pub use template::{build_pod, compute_template_hash};

/// Counts items as the `i32` that status fields use.
pub fn count(items: impl Iterator) -> i32 {
    i32::try_from(items.count()).unwrap_or(i32::MAX)
}

/// Returns `None` for zero, because the API omits most counters that are zero.
pub fn omit_zero(count: i32) -> Option<i32> {
    (count != 0).then_some(count)
}
