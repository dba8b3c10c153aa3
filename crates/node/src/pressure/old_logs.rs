//! Whose logs go when the disk is full. A kubelet removes those of all Pods that have ended before it evicts one; here they are mostly the
//! only record of a Job, so they go only if they are to blame.
//!
//! In: what is scarce, what logs of ended Pods take of it, the most that a running Pod takes. Out: which logs. Never: logs for nothing.

use std::cmp::Reverse;

use super::state::Scarce;

/// One in so many parts of the threshold is won back beyond it.
const SPARE_PARTS: i64 = 2;

/// Places in `logs`, the largest first, so that few Pods lose theirs. `running`: 0 if there is none. None of them if that would not end the
/// scarcity, or if a Pod that runs takes more than they all: it would fill their room too.
pub fn to_remove(logs: &[i64], running: i64, scarce: &Scarce) -> Vec<usize> {
    let missing = scarce.threshold.saturating_sub(scarce.observed.available);
    let all = logs.iter().fold(0, |sum: i64, taken| sum.saturating_add(*taken));
    if all < missing.max(running) {
        return Vec::new();
    }
    let mut places: Vec<usize> = (0..logs.len()).filter(|place| logs[*place] > 0).collect();
    places.sort_by_key(|place| Reverse(logs[*place]));
    // With no room to spare the next Pod would bring the pressure back. If logs cannot give that much, something else fills the disk.
    let with_spare = missing.saturating_add(scarce.threshold / SPARE_PARTS);
    let mut wanted = if all >= with_spare { with_spare } else { missing };
    let is_needed = |place: &usize| {
        let before = wanted;
        wanted = wanted.saturating_sub(logs[*place]);
        before > 0
    };
    places.into_iter().take_while(is_needed).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pressure::signal::{Observed, Signal};

    #[test]
    fn logs_go_if_they_are_to_blame() {
        // 10 are missing, and 50 more are wanted.
        let scarce = Scarce { signal: Signal::NodeDiskAvailable, threshold: 100, observed: Observed { available: 90, capacity: 1000 } };
        let rows: [(&[i64], i64, &[usize]); 7] = [
            (&[], 0, &[]),
            (&[4, 5], 0, &[]),
            (&[4, 0, 6], 0, &[2, 0]),
            (&[1, 30, 1, 1], 0, &[1]),
            (&[20, 70, 30], 0, &[1]),
            (&[20, 40, 30], 90, &[1, 2]),
            (&[20, 40, 30], 91, &[]),
        ];
        for (logs, running, expected) in rows {
            assert_eq!(to_remove(logs, running, &scarce), expected, "{logs:?}, {running}");
        }
    }
}
