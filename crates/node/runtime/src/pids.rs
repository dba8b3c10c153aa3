//! The host's PID capacity and the share available to Pods. Threads count as PIDs too.
//!
//! Some PIDs are reserved so that logins and `exec` keep working.

use procfs::sys::kernel::{pid_max, threads_max};

/// A tenth of the PIDs is reserved. This matches the default eviction threshold, so Pods that use
/// up the rest trigger eviction.
const RESERVED_PID_DIVISOR: i64 = 10;

/// Returns the lower of `pid_max` and `threads-max`. Blocks briefly.
pub fn read_capacity() -> Option<i64> {
    [pid_max().map(i64::from), threads_max().map(i64::from)].into_iter().flatten().min()
}

/// Returns the limit for all Pods combined.
pub(crate) fn compute_pod_limit() -> Option<i64> {
    read_capacity().map(|total| total - total / RESERVED_PID_DIVISOR)
}
