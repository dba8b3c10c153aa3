//! Derives node pressure conditions from thresholds and measurements.
//!
//! A condition clears only after the transition period. Otherwise a node that oscillates around a
//! threshold would admit Pods only to evict them.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};

use super::{
    signal::{Measurement, Observations, Pressure, Signal},
    threshold::Thresholds,
};

/// This fraction of a disk threshold is enough room for Pods that stay within a budget.
const WORKING_ROOM_DIVISOR: i64 = 10;

/// The set of active pressure conditions.
pub type Pressures = BTreeSet<Pressure>;

/// A signal that is below its threshold.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Shortage {
    pub signal: Signal,
    /// The minimum amount that should be available.
    pub threshold: i64,
    pub observed: Measurement,
}

/// When each pressure was last seen.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PressureTracker {
    last_seen: BTreeMap<Pressure, Timestamp>,
}

/// The result of evaluating the thresholds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Evaluation {
    pub pressures: Pressures,
    /// The first shortage in signal order. Shortages are handled one at a time.
    pub shortage: Option<Shortage>,
}

impl PressureTracker {
    /// Evaluates `thresholds` against `observations`, keeping each condition for `transition` after
    /// it was last seen.
    ///
    /// `excess_share` is the fraction of the disk that members hold beyond their budgets. They can
    /// add no more, so a shortage that this explains evicts nobody, and is a condition only while
    /// there is no room to work.
    pub fn evaluate(
        &mut self,
        thresholds: &Thresholds,
        observations: &Observations,
        excess_share: f64,
        transition: SignedDuration,
        now: Timestamp,
    ) -> Evaluation {
        let mut shortage = None;
        let mut pressures = Pressures::new();
        for (threshold, observed) in thresholds.find_met(observations) {
            let pressure = threshold.signal.pressure();
            let minimum = threshold.amount(observed.capacity);
            let deficit = minimum.saturating_sub(observed.available);
            if pressure == Pressure::Disk
                && deficit as f64 <= excess_share * observed.capacity as f64
            {
                self.last_seen.remove(&pressure);
                let has_room = observed.available >= minimum / WORKING_ROOM_DIVISOR;
                if !has_room {
                    pressures.insert(pressure);
                }
                continue;
            }
            self.last_seen.insert(pressure, now);
            pressures.insert(pressure);
            shortage.get_or_insert(Shortage {
                signal: threshold.signal,
                threshold: minimum,
                observed,
            });
        }
        // Drop future timestamps, so that a backward clock jump cannot prolong a condition.
        self.last_seen.retain(|_, seen| *seen <= now && now.duration_since(*seen) < transition);
        pressures.extend(self.last_seen.keys());
        Evaluation { pressures, shortage }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    type Row<'a> = (i64, Observations, &'a [Pressure], Option<(Signal, i64)>);

    #[test]
    fn a_members_excess_closes_the_node_only_while_there_is_no_room() {
        let thresholds: Thresholds = "nodefs.available<100".parse().unwrap();
        let mut state = PressureTracker::default();
        // (available, excess share, is closed, evicts)
        for (available, excess_share, is_closed, evicts) in [
            (50, 0.0, true, true),
            (50, 0.01, true, true),
            (50, 0.5, false, false),
            (5, 0.5, true, false),
            (500, 0.0, false, false),
        ] {
            let observations =
                [(Signal::NodeDiskAvailable, Measurement { available, capacity: 1000 })].into();
            let transition = SignedDuration::from_secs(300);
            let now = Timestamp::UNIX_EPOCH;
            let Evaluation { pressures, shortage } =
                state.evaluate(&thresholds, &observations, excess_share, transition, now);
            assert_eq!(
                (!pressures.is_empty(), shortage.is_some()),
                (is_closed, evicts),
                "{available} {excess_share}"
            );
        }
    }

    #[test]
    fn pressure_starts_immediately_and_clears_after_transition() {
        let thresholds: Thresholds =
            "memory.available<100,nodefs.available<50%,pid.available<10".parse().unwrap();
        let transition = SignedDuration::from_secs(300);
        let observe = |memory: i64, disk: i64, pids: i64| -> Observations {
            [
                (Signal::MemoryAvailable, memory),
                (Signal::NodeDiskAvailable, disk),
                (Signal::PidsAvailable, pids),
            ]
            .map(|(signal, available)| (signal, Measurement { available, capacity: 1000 }))
            .into()
        };
        // (second, observations, expected pressures, expected shortage)
        let rows: &[Row<'_>] = &[
            (0, observe(100, 500, 10), &[], None),
            (
                10,
                observe(99, 500, 9),
                &[Pressure::Memory, Pressure::Pid],
                Some((Signal::MemoryAvailable, 100)),
            ),
            (
                20,
                observe(100, 499, 9),
                &[Pressure::Memory, Pressure::Disk, Pressure::Pid],
                Some((Signal::NodeDiskAvailable, 500)),
            ),
            (309, observe(100, 500, 10), &[Pressure::Memory, Pressure::Disk, Pressure::Pid], None),
            (310, observe(100, 500, 10), &[Pressure::Disk, Pressure::Pid], None),
            (320, observe(100, 500, 10), &[], None),
            (330, observe(100, 500, 1), &[Pressure::Pid], Some((Signal::PidsAvailable, 10))),
            (300, observe(100, 500, 10), &[], None),
        ];
        let mut state = PressureTracker::default();
        for (second, observations, pressures, shortage) in rows {
            let evaluation = state.evaluate(
                &thresholds,
                observations,
                0.0,
                transition,
                Timestamp::from_second(*second).unwrap(),
            );
            assert_eq!(evaluation.pressures, pressures.iter().copied().collect(), "{second}");
            assert_eq!(
                evaluation.shortage.map(|shortage| (shortage.signal, shortage.threshold)),
                *shortage,
                "{second}"
            );
        }
        let mut state = PressureTracker::default();
        let evaluate = |state: &mut PressureTracker, pids| {
            state
                .evaluate(
                    &thresholds,
                    &observe(100, 500, pids),
                    0.0,
                    SignedDuration::ZERO,
                    Timestamp::from_second(0).unwrap(),
                )
                .pressures
                .len()
        };
        assert_eq!(
            (evaluate(&mut state, 9), evaluate(&mut state, 10)),
            (1, 0),
            "without a transition period, pressure clears immediately"
        );
    }
}
