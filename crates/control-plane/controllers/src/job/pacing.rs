//! Limits the sync rate of Jobs with many Pods.
//!
//! Each sync reads all uncounted Pods. With thousands pending, back-to-back syncs would take a full
//! CPU away from the containers.

use std::time::Duration;

use crate::limits::{MAX_SYNC_INTERVAL, SYNC_INTERVAL_PER_POD, SYNC_PACING_THRESHOLD};

/// Returns the minimum duration of a sync that read `pods` Pods, or `None` for a small Job.
pub(super) fn min_sync_duration(pods: usize) -> Option<Duration> {
    (pods >= SYNC_PACING_THRESHOLD).then(|| {
        SYNC_INTERVAL_PER_POD
            .saturating_mul(u32::try_from(pods).unwrap_or(u32::MAX))
            .min(MAX_SYNC_INTERVAL)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_grows_with_pods_up_to_one_second() {
        for (pods, milliseconds) in [
            (0, None),
            (SYNC_PACING_THRESHOLD - 1, None),
            (10_000, Some(200)),
            (usize::MAX, Some(1000)),
        ] {
            assert_eq!(min_sync_duration(pods), milliseconds.map(Duration::from_millis), "{pods}");
        }
    }
}
