//! When objects were removed. The store does not know, and a Pod that went at once is shown with that time (`deletion::mark_removed`).
//!
//! In: revisions of removals, as this server hears of them. Out: one time for each, the same to everybody who asks. Never: an agreement
//! with other servers, or with this one before its restart; a true time after a store was set back under a server that runs.

use std::{
    collections::VecDeque,
    sync::{Mutex, PoisonError},
};

use jiff::Timestamp;
use piecework_store::Revision;

/// Seconds with removals that are remembered, for watchers that come late: more than the store has history of.
pub const REMOVAL_SECONDS: usize = 1024;

/// For each such second its newest removal, in the order of revisions.
#[derive(Default)]
pub(crate) struct RemovalTimes(Mutex<VecDeque<(Revision, Timestamp)>>);

impl RemovalTimes {
    /// When this removal, or a later one, was first heard of: `now` if that is now. Exact to the second, as objects carry times.
    pub(crate) fn of(&self, revision: Revision, now: Timestamp) -> Timestamp {
        let mut seconds = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, then)) = seconds.get(seconds.partition_point(|(newest, _)| *newest < revision)) {
            return *then;
        }
        if seconds.back().is_some_and(|(_, then)| then.as_second() == now.as_second()) {
            seconds.pop_back();
        } else if seconds.len() == REMOVAL_SECONDS {
            seconds.pop_front();
        }
        seconds.push_back((revision, now));
        now
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_removal_keeps_its_time_and_old_ones_are_forgotten() {
        let times = RemovalTimes::default();
        let of = |revision, now| times.of(revision, Timestamp::from_second(now).unwrap()).as_second();
        // (revision, now, its time); at the end the clock is set back.
        for (revision, now, time) in [(5, 10, 10), (7, 10, 10), (9, 11, 11), (5, 12, 10), (7, 12, 10), (8, 12, 11), (10, 3, 3), (9, 3, 11)]
        {
            assert_eq!(of(revision, now), time, "{revision} at {now}");
        }
        (100..).zip(100..).take(REMOVAL_SECONDS).for_each(|(revision, now)| assert_eq!(of(revision, now), now));
        assert_eq!((of(5, 9999), of(101, 9999)), (100, 101));
    }
}
