//! How soon a Job with many Pods is looked at again.
//!
//! In: how many Pods a sync has read. Out: how long it has to last. Never: a pause for a small Job; a longer one than upstream's.
//!
//! Each sync reads all Pods that are not counted yet. Where thousands wait for a node and one ends after the other, syncs without a pause
//! would take a processor from the containers.

use crate::limits::{LONGEST_SYNC_PACE, PACED_PODS, SYNC_PACE_PER_POD};
use std::time::Duration;

/// None: the next sync may follow at once.
pub(super) fn least_duration(pods: usize) -> Option<Duration> {
    (pods >= PACED_PODS).then(|| SYNC_PACE_PER_POD.saturating_mul(u32::try_from(pods).unwrap_or(u32::MAX)).min(LONGEST_SYNC_PACE))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_grows_with_the_pods_up_to_a_second() {
        for (pods, milliseconds) in [(0, None), (PACED_PODS - 1, None), (10_000, Some(200)), (usize::MAX, Some(1000))] {
            assert_eq!(least_duration(pods), milliseconds.map(Duration::from_millis), "{pods}");
        }
    }
}
