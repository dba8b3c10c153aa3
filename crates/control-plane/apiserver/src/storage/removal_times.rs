//! Records when objects were removed, which the store does not track (see
//! `deletion::mark_removed`).
//!
//! All clients of a server see the same time for a removal. Times are not shared between servers,
//! do not survive a restart, and are wrong if the store is rolled back while the server runs.

use std::collections::VecDeque;

use jiff::Timestamp;
use parking_lot::Mutex;
use piecework_store::Revision;

/// Number of distinct seconds with removals remembered for lagging watchers. It covers more than
/// the store's history.
pub const REMOVAL_HISTORY_SECONDS: usize = 1024;

/// The latest removal of each second, ordered by revision.
#[derive(Default)]
pub(crate) struct RemovalTimes(Mutex<VecDeque<(Revision, Timestamp)>>);

impl RemovalTimes {
    /// Returns when this or a later removal was first observed, recording `now` for a new one. Like
    /// object timestamps, it is accurate to one second.
    pub(crate) fn get_or_record(&self, revision: Revision, now: Timestamp) -> Timestamp {
        let mut seconds = self.0.lock();
        if let Some((_, time)) =
            seconds.get(seconds.partition_point(|(newest, _)| *newest < revision))
        {
            return *time;
        }
        if seconds.back().is_some_and(|(_, time)| time.as_second() == now.as_second()) {
            seconds.pop_back();
        } else if seconds.len() == REMOVAL_HISTORY_SECONDS {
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
        let time_of = |revision, now| {
            times.get_or_record(revision, Timestamp::from_second(now).unwrap()).as_second()
        };
        // (revision, now, expected time). The clock is set back near the end.
        for (revision, now, time) in [
            (5, 10, 10),
            (7, 10, 10),
            (9, 11, 11),
            (5, 12, 10),
            (7, 12, 10),
            (8, 12, 11),
            (10, 3, 3),
            (9, 3, 11),
        ] {
            assert_eq!(time_of(revision, now), time, "{revision} at {now}");
        }
        (100..)
            .zip(100..)
            .take(REMOVAL_HISTORY_SECONDS)
            .for_each(|(revision, now)| assert_eq!(time_of(revision, now), now));
        assert_eq!((time_of(5, 9999), time_of(101, 9999)), (100, 101));
    }
}
