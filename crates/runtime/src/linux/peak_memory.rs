//! Estimates the most memory that a container or an item needed at one time.
//!
//! The kernel keeps two peaks, and neither is that number: a cgroup's includes the page cache, and
//! that of wait4(2) covers a single process. Periodic samples correct both.

use std::time::{Duration, Instant};

use super::{
    cgroup::{CgroupLayout, usage},
    process::read_proc_file,
    process_tree::{ProcessStat, list_own_descendants},
};
use crate::clock;

/// The time between samples is a quarter of the run time, within these bounds.
const MIN_PERIOD: Duration = Duration::from_millis(200);
const MAX_PERIOD: Duration = Duration::from_secs(5);

/// Samples a cgroup or, by default, the descendants of this process. Sizes are in bytes.
pub struct MemorySampler {
    cgroup: Option<(&'static CgroupLayout, String)>,
    started_at: Instant,
    due_at: Instant,
    max_needed: Option<u64>,
    max_cache: u64,
}

impl Default for MemorySampler {
    fn default() -> Self {
        let started_at = clock::instant();
        let due_at = started_at + MIN_PERIOD;
        Self { cgroup: None, started_at, due_at, max_needed: None, max_cache: 0 }
    }
}

impl MemorySampler {
    /// Samples the cgroup at `path` if it has memory accounting.
    pub(crate) fn for_cgroup(layout: &'static CgroupLayout, path: &str) -> Self {
        Self { cgroup: Some((layout, path.to_owned())), ..Self::default() }
    }

    /// Takes a sample if one is due, and returns the time until the next.
    pub fn sample_if_due(&mut self) -> Duration {
        let now = clock::instant();
        if now >= self.due_at {
            if self.sample_cgroup().is_none() {
                let total: u64 = list_own_descendants().iter().map(measure_process).sum();
                self.max_needed = self.max_needed.max((total > 0).then_some(total));
            }
            let period = ((now - self.started_at) / 4).clamp(MIN_PERIOD, MAX_PERIOD);
            self.due_at = clock::instant() + period;
        }
        self.due_at - now
    }

    /// Returns the estimate after the exit, given the peaks that the kernel has recorded.
    pub fn finish(&mut self, process_peak: Option<u64>, cgroup_peak: Option<u64>) -> Option<u64> {
        self.sample_cgroup();
        let seen = self.max_needed.max(process_peak);
        let Some(peak) = cgroup_peak else { return seen };
        // What the cache cannot explain is a peak between two samples.
        Some(seen.unwrap_or(0).clamp(peak.saturating_sub(self.max_cache), peak))
    }

    fn sample_cgroup(&mut self) -> Option<()> {
        let (layout, path) = self.cgroup.as_ref()?;
        let (needed, cache) = usage::read_needed_and_cache(layout, path)?;
        self.max_needed = self.max_needed.max(Some(needed));
        self.max_cache = self.max_cache.max(cache);
        Some(())
    }
}

/// Returns a process's share of anonymous and shared memory, so that forked workers are not counted
/// twice. Falls back on its resident set.
fn measure_process(process: &ProcessStat) -> u64 {
    let rollup = read_proc_file(process.pid, "smaps_rollup").unwrap_or_default();
    let read = |field: &str| {
        let value = rollup.lines().find_map(|line| line.strip_prefix(field))?;
        value.split_whitespace().next()?.parse::<u64>().ok()
    };
    let shares = read("Pss_Anon:").zip(read("Pss_Shmem:"));
    shares.map_or(process.resident_bytes, |(anonymous, shared)| (anonymous + shared) << 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn omits_the_cache_but_not_peaks_between_samples() {
        for (max_cache, process_peak, cgroup_peak, expected) in [
            (995, None, Some(1000), 10),
            (995, Some(50), Some(1000), 50),
            (100, Some(50), Some(1000), 900),
            (0, Some(50), Some(20), 20),
            (0, Some(5), None, 10),
        ] {
            let mut sampler =
                MemorySampler { max_needed: Some(10), max_cache, ..Default::default() };
            assert_eq!(sampler.finish(process_peak, cgroup_peak), Some(expected));
        }
    }
}
