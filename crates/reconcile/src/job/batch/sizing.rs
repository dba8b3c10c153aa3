//! Chooses the size of the next batch for `piecework.dev/batch: auto`.

use std::time::Duration;

use piecework_api::items::batch::MAX_BATCH_ITEMS;

use super::BatchPod;

/// Long enough to hide the cost of a Pod, and short enough to give other Jobs their turn.
const TARGET_DURATION: Duration = Duration::from_secs(4);
/// Batches do not shrink below this at the end of a Job, unless that would leave Pods idle.
const MIN_DURATION: Duration = Duration::from_millis(500);
/// A few quick items say little about the rest, so sizes grow by at most this factor.
const MAX_GROWTH: usize = 8;

/// The finished items of the Pods that are running or have just ended.
#[derive(Debug, Default, Clone, Copy)]
pub struct Sample {
    items: usize,
    elapsed: Duration,
    /// The most items that one Pod has finished.
    largest: usize,
}

impl Sample {
    /// Adds up the progress that nodes have reported.
    pub fn collect(batches: &[BatchPod<'_>]) -> Self {
        let mut sample = Sample::default();
        for batch in batches {
            let Some(elapsed) = batch.elapsed else { continue };
            sample.items += batch.count_finished();
            sample.elapsed = sample.elapsed.saturating_add(elapsed);
            sample.largest = sample.largest.max(batch.count_finished());
        }
        sample
    }

    /// Returns the size of the next batch. `unassigned` of the Job's `unfinished` items have no
    /// Pod.
    ///
    /// Near the end each Pod takes its share of what is unassigned, so batches shrink and finish
    /// together. This is known as guided self-scheduling.
    pub fn choose_size(self, unassigned: usize, unfinished: usize, parallelism: usize) -> usize {
        let share = |items: usize| items.div_ceil(parallelism.max(1));
        let floor = self.count_items_within(MIN_DURATION).min(share(unfinished));
        self.count_items_within(TARGET_DURATION)
            .min(share(unassigned).max(floor))
            .min(self.largest * MAX_GROWTH)
            .clamp(1, MAX_BATCH_ITEMS as usize)
    }

    fn count_items_within(self, duration: Duration) -> usize {
        let count = duration.as_millis() * self.items as u128 / self.elapsed.as_millis().max(1);
        usize::try_from(count).unwrap_or(usize::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_grow_to_the_target_and_shrink_at_the_end() {
        for (items, millis, unassigned, unfinished, expected) in [
            (0, 0, 100_000, 100_000, 1),
            (1, 0, 100_000, 100_000, 8),
            (1, 60_000, 100_000, 100_000, 1),
            (500, 2500, 100_000, 100_000, 800),
            (500, 2500, 1600, 4000, 200),
            (500, 2500, 200, 1000, 100),
            (500, 2500, 80, 80, 10),
            (5000, 1, 1_000_000, 1_000_000, 10_000),
        ] {
            let sample = Sample { items, elapsed: Duration::from_millis(millis), largest: items };
            assert_eq!(sample.choose_size(unassigned, unfinished, 8), expected, "{sample:?}");
        }
    }
}
