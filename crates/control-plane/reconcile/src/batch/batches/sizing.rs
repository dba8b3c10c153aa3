//! Chooses the size and time slice of the next batch for `piecework.dev/batch: auto`.

use std::time::Duration;

use piecework_batch_api::items::batch::MAX_BATCH_ITEMS;

use super::BatchPod;

/// Long enough to hide the cost of a Pod, and short enough to give other Jobs their turn.
const TARGET_DURATION: Duration = Duration::from_secs(4);
/// Batches do not shrink below this at the end of a Job, unless that would leave Pods idle.
/// Items that take more than twice as long get a Pod each.
pub const MIN_DURATION: Duration = Duration::from_millis(500);
/// Raises [`MIN_DURATION`] for a Job with many parallel Pods, so that it starts no more than one in
/// this time.
const POD_INTERVAL: Duration = Duration::from_millis(20);
/// The shortest time slice, so that a brief delay does not cost another Pod.
const MIN_SLICE: Duration = Duration::from_millis(200);
/// A batch may take this many times as long as expected before it gives items back.
const SLICE_FACTOR: f64 = 1.5;
/// Nodes report durations in multiples of this.
const RESOLUTION: Duration = Duration::from_millis(1);
/// The items of a Pod that starts before any has finished, and runs them from a single queue.
const FIRST_SHARED_ITEMS: usize = 1000;

/// How many items a Pod gets for each of its slots, and for how long it may start them.
#[derive(Debug, Clone, Copy)]
pub struct BatchLimits {
    pub size: usize,
    pub time_slice: Option<Duration>,
}

/// The finished items of the Pods that are running or have just ended.
#[derive(Debug, Default, Clone, Copy)]
pub struct Sample {
    items: usize,
    elapsed: Duration,
}

impl BatchLimits {
    /// Returns those of a Job's only Pod, which starts its items in order, however long they turn
    /// out to be. Its slice grows with the cost of replacing its `slots`, like those of later Pods.
    pub fn for_first_shared(slots: usize) -> Self {
        let round = POD_INTERVAL.mul_f64(slots as f64).min(TARGET_DURATION);
        let time_slice = Some(round.mul_f64(SLICE_FACTOR).max(MIN_DURATION));
        BatchLimits { size: FIRST_SHARED_ITEMS.div_ceil(slots), time_slice }
    }
}

impl Sample {
    /// Adds up the progress that nodes have reported.
    pub fn collect(batches: &[BatchPod<'_>]) -> Self {
        let mut sample = Sample::default();
        for batch in batches {
            let Some(elapsed) = batch.elapsed else { continue };
            sample.items += batch.count_finished();
            sample.elapsed = sample.elapsed.saturating_add(elapsed);
        }
        sample
    }

    /// Returns the limits of the next batch. `unassigned` of the Job's `unfinished` items have no
    /// Pod.
    ///
    /// Near the end each Pod takes its share of what is unassigned, so batches shrink and finish
    /// together. This is known as guided self-scheduling.
    ///
    /// Even one item is enough of a sample, because the time slice corrects a batch that is too
    /// large. It ends when the batch is well overdue, or soon after the other Pods are expected to
    /// run out of items.
    pub fn choose_limits(
        self,
        unassigned: usize,
        unfinished: usize,
        parallelism: usize,
    ) -> BatchLimits {
        let share = |items: usize| items.div_ceil(parallelism.max(1));
        let round = POD_INTERVAL.mul_f64(parallelism as f64);
        let min_duration = round.clamp(MIN_DURATION, TARGET_DURATION);
        let floor = self.count_items_within(min_duration).min(share(unfinished));
        if floor == 0 {
            return BatchLimits { size: 1, time_slice: None };
        }
        let size = self
            .count_items_within(TARGET_DURATION)
            .min(share(unassigned).max(floor))
            .min(MAX_BATCH_ITEMS as usize);
        let slice_items = (SLICE_FACTOR * size as f64).min(1.1 * share(unfinished) as f64);
        let slice = self.elapsed.max(RESOLUTION).mul_f64(slice_items / self.items as f64);
        BatchLimits { size, time_slice: (size > 1).then_some(slice.max(MIN_SLICE)) }
    }

    /// Rounds to the nearest number.
    fn count_items_within(self, duration: Duration) -> usize {
        let elapsed = self.elapsed.as_millis().max(1);
        let count = (duration.as_millis() * self.items as u128 + elapsed / 2) / elapsed;
        usize::try_from(count).unwrap_or(usize::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_and_slices_follow_the_sample_and_shrink_at_the_end() {
        for (items, millis, unassigned, unfinished, expected) in [
            (0, 0, 100_000, 100_000, (1, None)),
            (1, 0, 100_000, 100_000, (4000, Some(6000))),
            (1, 1100, 100_000, 100_000, (1, None)),
            (1, u64::MAX, 100_000, 100_000, (1, None)),
            (500, 2500, 100_000, 100_000, (800, Some(6000))),
            (500, 2500, 1600, 4000, (200, Some(1500))),
            (500, 2500, 200, 1000, (100, Some(687))),
            (500, 2500, 80, 80, (10, Some(200))),
            (5000, 1, 1_000_000, 1_000_000, (10_000, Some(200))),
        ] {
            let sample = Sample { items, elapsed: Duration::from_millis(millis) };
            let BatchLimits { size, time_slice } = sample.choose_limits(unassigned, unfinished, 8);
            assert_eq!((size, time_slice.map(|slice| slice.as_millis())), expected, "{sample:?}");
        }
    }

    #[test]
    fn many_parallel_pods_get_batches_of_longer_items() {
        let sample = Sample { items: 10, elapsed: Duration::from_millis(10_100) };
        for (parallelism, unassigned, size) in [(8, 800, 1), (200, 800, 4), (200, 100, 4)] {
            let limits = sample.choose_limits(unassigned, 800, parallelism);
            assert_eq!(limits.size, size, "{parallelism} Pods, {unassigned} unassigned");
        }
    }

    #[test]
    fn a_first_pod_with_more_slots_keeps_its_items_for_longer() {
        for (slots, millis) in [(2, 500), (100, 3000), (256, 6000)] {
            let slice = BatchLimits::for_first_shared(slots).time_slice;
            assert_eq!(slice, Some(Duration::from_millis(millis)));
        }
    }
}
