//! Adapts the target size of a group commit to the number of concurrent writers (ADR 0034).
//!
//! Writers that are acknowledged together run the same code while it is in the CPU caches, so on a
//! saturated host large groups save more than just syncs. Waiting for more writers than exist
//! leaves CPUs idle, though, so large groups are tried periodically and kept only while they fill.

use std::time::Duration;

use crate::embedded::options::{
    LARGE_GROUP_SYNCS, LARGE_GROUP_TIMEOUT, LARGE_GROUP_TRANSACTIONS, MANY_WRITERS,
    SMALL_GROUP_TIMEOUT, SMALL_GROUP_TRANSACTIONS, SMALL_GROUPS_BETWEEN_TRIALS, TRIAL_SYNCS,
};

#[derive(Debug, Default)]
pub(super) struct GroupTarget {
    /// The remaining syncs that target a large group.
    large_syncs: usize,
    /// Full small groups since the last trial.
    full_small_groups: usize,
}

impl GroupTarget {
    /// Returns the target size of the next group and the maximum time to wait for it.
    pub(super) fn next(&self) -> (usize, Duration) {
        if self.large_syncs > 0 {
            (LARGE_GROUP_TRANSACTIONS, LARGE_GROUP_TIMEOUT)
        } else {
            (SMALL_GROUP_TRANSACTIONS, SMALL_GROUP_TIMEOUT)
        }
    }

    /// Records the actual size of a group.
    pub(super) fn observe(&mut self, transactions: usize) {
        if transactions >= MANY_WRITERS {
            self.large_syncs = LARGE_GROUP_SYNCS;
        } else if self.large_syncs > 0 {
            self.large_syncs -= 1;
        } else if transactions >= SMALL_GROUP_TRANSACTIONS {
            self.full_small_groups += 1;
            if self.full_small_groups == SMALL_GROUPS_BETWEEN_TRIALS {
                *self = GroupTarget { large_syncs: TRIAL_SYNCS, full_small_groups: 0 };
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how many of `syncs` target a large group with `writers` closed-loop writers.
    fn count_large_syncs(syncs: usize, target: &mut GroupTarget, writers: usize) -> usize {
        let is_large = |_: &usize| {
            let (size, _) = target.next();
            target.observe(size.min(writers));
            size == LARGE_GROUP_TRANSACTIONS
        };
        (0..syncs).filter(is_large).count()
    }

    #[test]
    fn targets_large_groups_only_with_many_writers() {
        let (syncs, target) =
            (10 * (SMALL_GROUPS_BETWEEN_TRIALS + TRIAL_SYNCS), &mut GroupTarget::default());
        assert_eq!(
            count_large_syncs(syncs, target, SMALL_GROUP_TRANSACTIONS - 1),
            0,
            "a few writers"
        );
        assert_eq!(
            count_large_syncs(syncs, target, MANY_WRITERS - 1),
            10 * TRIAL_SYNCS,
            "moderate load: periodic trials"
        );
        assert_eq!(
            count_large_syncs(syncs, target, MANY_WRITERS),
            syncs - SMALL_GROUPS_BETWEEN_TRIALS,
            "many writers: large groups after the first trial"
        );
        assert_eq!(count_large_syncs(syncs, target, 2), LARGE_GROUP_SYNCS, "back to a few writers");
    }
}
