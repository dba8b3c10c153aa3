//! The host's PID capacity and the share available to Pods. Threads count as PIDs too.
//!
//! Some PIDs are reserved so that logins and `exec` keep working.

use std::fs;

/// A tenth of the PIDs is reserved. This matches the default eviction threshold, so Pods that use
/// up the rest trigger eviction.
const RESERVED_PID_DIVISOR: i64 = 10;

/// Returns the lower of `pid_max` and `threads-max`. Blocks briefly.
pub fn read_capacity() -> Option<i64> {
    parse_min_limit(
        ["pid_max", "threads-max"]
            .map(|name| fs::read_to_string(format!("/proc/sys/kernel/{name}")).unwrap_or_default()),
    )
}

fn parse_min_limit(texts: [String; 2]) -> Option<i64> {
    texts.iter().filter_map(|text| text.trim().parse().ok()).min()
}

/// Returns the limit for all Pods combined.
pub(crate) fn compute_pod_limit() -> Option<i64> {
    read_capacity().map(|total| total - total / RESERVED_PID_DIVISOR)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uses_lowest_readable_limit() {
        for (texts, expected) in
            [(["32768\n", "1000\n"], Some(1000)), (["500\n", ""], Some(500)), (["", ""], None)]
        {
            assert_eq!(parse_min_limit(texts.map(str::to_owned)), expected, "{texts:?}");
        }
    }
}
