//! Selects logs of finished Pods to remove under disk pressure.
//!
//! The kubelet removes all of them before evicting a Pod. Here they are often the only record of a
//! Job, so they are removed only if they cause the pressure.

use std::cmp::Reverse;

use super::state::Shortage;

/// The threshold divided by this is reclaimed as extra headroom.
const HEADROOM_DIVISOR: i64 = 2;

/// Returns the indices of the `logs` to remove, largest first so that few Pods lose theirs.
///
/// `running` is the highest usage of a running Pod, or 0. The result is empty if removal would not
/// relieve the pressure, or if that Pod uses more than all logs and would refill the space.
pub fn select_for_removal(logs: &[i64], running: i64, shortage: &Shortage) -> Vec<usize> {
    let deficit = shortage.threshold.saturating_sub(shortage.observed.available);
    let total = logs.iter().fold(0, |sum: i64, size| sum.saturating_add(*size));
    if total < deficit.max(running) {
        return Vec::new();
    }
    let mut indices: Vec<usize> = (0..logs.len()).filter(|index| logs[*index] > 0).collect();
    indices.sort_by_key(|index| Reverse(logs[*index]));
    // Without headroom, the next Pod would bring the pressure back. If logs cannot provide it,
    // something else is filling the disk.
    let with_headroom = deficit.saturating_add(shortage.threshold / HEADROOM_DIVISOR);
    let mut remaining = if total >= with_headroom { with_headroom } else { deficit };
    let is_needed = |index: &usize| {
        let before = remaining;
        remaining = remaining.saturating_sub(logs[*index]);
        before > 0
    };
    indices.into_iter().take_while(is_needed).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pressure::signal::{Measurement, Signal};

    #[test]
    fn removes_logs_only_if_they_cause_pressure() {
        // The deficit is 10, plus 50 of headroom.
        let shortage = Shortage {
            signal: Signal::NodeDiskAvailable,
            threshold: 100,
            observed: Measurement { available: 90, capacity: 1000 },
        };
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
            assert_eq!(
                select_for_removal(logs, running, &shortage),
                expected,
                "{logs:?}, {running}"
            );
        }
    }
}
