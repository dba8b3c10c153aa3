//! Estimates the most memory that a container or an item needed at one time.
//!
//! The kernel keeps two peaks, and neither is that number: a cgroup's includes the page cache, and
//! that of wait4(2) covers a single process. Periodic samples correct both. Without a memory cgroup,
//! the samples also decide whether a container exceeds its limit.

use std::{
    fs,
    time::{Duration, Instant},
};

use super::{
    cgroup::{CgroupLayout, usage},
    process::{read_proc_file, read_stat},
    process_tree::{ProcessStat, list_own_descendants},
};
use crate::clock;

/// The time between samples is a quarter of the run time, within these bounds.
pub const MIN_PERIOD: Duration = Duration::from_millis(200);
const MAX_PERIOD: Duration = Duration::from_secs(5);
/// The longest period if only the samples enforce a limit.
const MAX_ENFORCING_PERIOD: Duration = Duration::from_secs(1);
/// How many samples in a row must exceed the limit. Processes are read one after another, so a
/// single sample can count a shared page too often if some exit meanwhile.
const CONFIRMATIONS: u32 = 3;
const CONFIRMATION_PERIOD: Duration = Duration::from_millis(50);

/// Samples a cgroup or, by default, the descendants of this process. Sizes are in bytes.
pub struct MemorySampler {
    cgroup: Option<(&'static CgroupLayout, String)>,
    started_at: Instant,
    due_at: Instant,
    max_needed: Option<u64>,
    max_cache: u64,
    limit: Option<u64>,
    /// How many samples in a row have exceeded `limit`.
    excesses: u32,
}

impl Default for MemorySampler {
    fn default() -> Self {
        let started_at = clock::instant();
        let due_at = started_at + MIN_PERIOD;
        Self {
            cgroup: None,
            started_at,
            due_at,
            max_needed: None,
            max_cache: 0,
            limit: None,
            excesses: 0,
        }
    }
}

impl MemorySampler {
    /// Samples the cgroup at `path` if it has memory accounting. Otherwise checks `limit`.
    pub(crate) fn for_cgroup(
        layout: &'static CgroupLayout,
        path: &str,
        limit: Option<u64>,
    ) -> Self {
        Self { cgroup: Some((layout, path.to_owned())), limit, ..Self::default() }
    }

    /// Returns whether the processes have exceeded a limit that no cgroup enforces.
    pub(crate) fn has_exceeded_limit(&self) -> bool {
        self.excesses >= CONFIRMATIONS
    }

    /// Takes a sample if one is due, and returns the time until the next.
    pub fn sample_if_due(&mut self) -> Duration {
        self.sample_listed_if_due(list_own_descendants)
    }

    /// Like [`Self::sample_if_due`], with another way to `list` the descendants.
    pub fn sample_listed_if_due(&mut self, list: impl FnOnce() -> Vec<ProcessStat>) -> Duration {
        let now = clock::instant();
        if now >= self.due_at {
            let max_period = match self.sample_cgroup() {
                Some(()) => MAX_PERIOD,
                None => self.record(measure_processes(&list())),
            };
            let period = ((now - self.started_at) / 4).max(MIN_PERIOD).min(max_period);
            self.due_at = clock::instant() + period;
        }
        self.due_at - now
    }

    /// Adds a sample of the processes, and returns the longest time until the next.
    fn record(&mut self, total: u64) -> Duration {
        self.max_needed = self.max_needed.max((total > 0).then_some(total));
        match self.limit {
            None => MAX_PERIOD,
            Some(limit) if total > limit || self.has_exceeded_limit() => {
                self.excesses += 1;
                CONFIRMATION_PERIOD
            }
            Some(_) => {
                self.excesses = 0;
                MAX_ENFORCING_PERIOD
            }
        }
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

/// Returns the anonymous and shared memory of `processes`, counting each page at most once.
fn measure_processes(processes: &[ProcessStat]) -> u64 {
    let mut shares = 0;
    let mut largest_hidden = 0;
    for process in processes {
        // Between vfork(2) and exec, a child reports the memory of its parent. A forked child can
        // have the same size too, but its parent is not suspended.
        let is_alias = |parent: &ProcessStat| {
            parent.pid == process.parent
                && parent.resident_bytes == process.resident_bytes
                && has_suspended_thread(parent.pid)
        };
        if processes.iter().any(is_alias) {
            continue;
        }
        match sum_fields(process.pid, "smaps_rollup", ["Pss_Anon:", "Pss_Shmem:"]) {
            Some(share) => shares += share,
            // The kernel hides which pages it shares, as for a set-user-ID program.
            None => {
                let resident = sum_fields(process.pid, "status", ["RssAnon:", "RssShmem:"]);
                largest_hidden = largest_hidden.max(resident.unwrap_or(0));
            }
        }
    }
    shares + largest_hidden
}

/// Returns whether a thread of the process is in an uninterruptible wait, as during vfork(2).
fn has_suspended_thread(pid: i32) -> bool {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    threads
        .filter_map(|thread| read_stat(thread.file_name().to_str()?.parse().ok()?).ok())
        .any(|stat| stat.state == 'D')
}

/// Adds up two sizes in a file of `/proc/PID`, in bytes.
fn sum_fields(pid: i32, file: &str, fields: [&str; 2]) -> Option<u64> {
    let text = read_proc_file(pid, file).ok()?;
    let read = |field: &str| {
        let value = text.lines().find_map(|line| line.strip_prefix(field))?;
        value.split_whitespace().next()?.parse::<u64>().ok()
    };
    Some((read(fields[0])? + read(fields[1])?) << 10)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::{
        io::Read,
        process::{Command, Stdio},
    };

    use super::*;

    #[test]
    fn only_consecutive_samples_exceed_the_limit() {
        let mut sampler = MemorySampler { limit: Some(100), ..Default::default() };
        for total in [101, 101, 100, 101, 101] {
            sampler.record(total);
            assert!(!sampler.has_exceeded_limit());
        }
        for total in [101, 0] {
            sampler.record(total);
            assert!(sampler.has_exceeded_limit());
        }
    }

    #[test]
    fn counts_a_child_of_the_same_size_as_its_parent() {
        let start = || {
            let mut command = Command::new("sh");
            command.args(["-c", "echo; read line"]).stdin(Stdio::piped()).stdout(Stdio::piped());
            let mut shell = command.spawn().unwrap();
            shell.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
            shell
        };
        let shells = [start(), start()];
        let [parent, mut child] =
            shells.each_ref().map(|shell| ProcessStat::from(read_stat(shell.id() as i32).unwrap()));
        child.parent = parent.pid;
        child.resident_bytes = parent.resident_bytes;
        let alone = measure_processes(&[parent]);
        assert!(measure_processes(&[parent, child]) > alone * 3 / 2);
        for mut shell in shells {
            shell.wait().unwrap();
        }
    }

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
