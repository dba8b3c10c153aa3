//! How many writes the next sync waits for (ADR 0034).
//!
//! In: the size of each group. Out: a number and a time. Never: a long wait where few write; a clock.
//!
//! Writers that are answered together go on together through the same code, which is then in the processor's caches. So on a full machine
//! large groups save more than syncs. But who waits for more writers than there are leaves the processors without work, and how many there
//! are shows only by trying.

use std::time::Duration;

use crate::embedded::options::{
    LARGE_GROUP_SYNCS, LARGE_GROUP_TIMEOUT, LARGE_GROUP_TRANSACTIONS, MANY_WRITERS, SMALL_GROUP_TIMEOUT, SMALL_GROUP_TRANSACTIONS,
    SMALL_GROUPS_BETWEEN_TRIALS, TRIAL_SYNCS,
};

#[derive(Debug, Default)]
pub(super) struct GroupTarget {
    /// Syncs that are still to wait for a large group.
    large_syncs: usize,
    /// Since the last trial.
    full_small_groups: usize,
}

impl GroupTarget {
    /// So many transactions, or fewer after so long.
    pub(super) fn next(&self) -> (usize, Duration) {
        if self.large_syncs > 0 { (LARGE_GROUP_TRANSACTIONS, LARGE_GROUP_TIMEOUT) } else { (SMALL_GROUP_TRANSACTIONS, SMALL_GROUP_TIMEOUT) }
    }

    /// So many have come.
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

    /// Out: how many of the syncs waited for a large group, while so many wrote again as soon as they were answered.
    fn large_of(syncs: usize, target: &mut GroupTarget, writers: usize) -> usize {
        let is_large = |_: &usize| {
            let (wanted, _) = target.next();
            target.observe(wanted.min(writers));
            wanted == LARGE_GROUP_TRANSACTIONS
        };
        (0..syncs).filter(is_large).count()
    }

    #[test]
    fn large_groups_are_waited_for_as_long_as_many_write() {
        let (syncs, target) = (10 * (SMALL_GROUPS_BETWEEN_TRIALS + TRIAL_SYNCS), &mut GroupTarget::default());
        assert_eq!(large_of(syncs, target, SMALL_GROUP_TRANSACTIONS - 1), 0, "a few writers");
        assert_eq!(large_of(syncs, target, MANY_WRITERS - 1), 10 * TRIAL_SYNCS, "some: a trial now and then");
        assert_eq!(large_of(syncs, target, MANY_WRITERS), syncs - SMALL_GROUPS_BETWEEN_TRIALS, "many: all from the first trial on");
        assert_eq!(large_of(syncs, target, 2), LARGE_GROUP_SYNCS, "a few again");
    }
}
