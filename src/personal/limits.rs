//! Keeps later Jobs from inheriting the priority, CPU affinity and resource limits of the command
//! that starts a personal server.

use std::collections::BTreeMap;

use nix::{
    sched::{CpuSet, sched_getaffinity, sched_setaffinity},
    sys::resource::{RLIM_INFINITY, Resource, getrlimit, setrlimit},
    unistd::Pid,
};
use piecework_runtime::host::{cgroup::allocation, process::reset_priority};
use procfs::{FromRead, process::Stat};
use serde::{Deserialize, Serialize};

/// The policy that `chrt --idle` sets; see sched(7).
const SCHED_IDLE: u32 = 5;
/// The options of the shell's `ulimit`, with the soft limits of an unrestricted login. A command's
/// own soft `-c`, `-l`, `-n` and `-s` reach its items separately, in its `Caller`.
const RESOURCES: [(&str, Resource, u64); 9] = [
    ("ulimit -c", Resource::RLIMIT_CORE, 0),
    ("ulimit -d", Resource::RLIMIT_DATA, RLIM_INFINITY),
    ("ulimit -f", Resource::RLIMIT_FSIZE, RLIM_INFINITY),
    ("ulimit -l", Resource::RLIMIT_MEMLOCK, 8 << 20),
    ("ulimit -n", Resource::RLIMIT_NOFILE, crate::process::MAX_OPEN_FILES),
    ("ulimit -s", Resource::RLIMIT_STACK, 8 << 20),
    ("ulimit -t", Resource::RLIMIT_CPU, RLIM_INFINITY),
    ("ulimit -u", Resource::RLIMIT_NPROC, RLIM_INFINITY),
    ("ulimit -v", Resource::RLIMIT_AS, RLIM_INFINITY),
];

/// Undoes as much of `nice`, `ionice`, `chrt`, `taskset` and `ulimit` as this user may. Call it
/// before starting a thread, because each has its own priority and affinity.
pub fn reset() {
    reset_priority();
    // The new mask is the union of this process's and that of PID 1, which excludes the CPUs that
    // the host reserves for special work.
    let masks =
        Vec::from_iter([0, 1].into_iter().flat_map(|pid| sched_getaffinity(Pid::from_raw(pid))));
    let mut cpus = CpuSet::new();
    for cpu in 0..CpuSet::count() {
        if masks.iter().any(|mask| mask.is_set(cpu) == Ok(true)) {
            let _ = cpus.set(cpu);
        }
    }
    let _ = sched_setaffinity(Pid::from_raw(0), &cpus);
    for (_, resource, usual) in RESOURCES {
        let Ok((_, hard)) = getrlimit(resource) else { continue };
        // Only root can raise a hard limit.
        let _ = setrlimit(resource, usual, hard.max(usual))
            .or_else(|_| setrlimit(resource, hard, hard));
    }
}

/// What a process can pass on to its children at most, by name. A higher number is always better.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Limits(BTreeMap<String, u64>);

impl Limits {
    /// Returns those of this process.
    pub fn measure() -> Self {
        let priority = match Stat::from_file("/proc/self/stat") {
            Ok(stat) if stat.policy == Some(SCHED_IDLE) => 0,
            // A server never runs above the normal priority.
            stat => 20 - stat.map_or(0, |stat| stat.nice.max(0).unsigned_abs()),
        };
        let resources = [
            ("priority", priority),
            ("CPUs", allocation::count_cpus()),
            ("memory", allocation::read_memory_limit().unwrap_or(u64::MAX)),
        ];
        let hard_limits = (RESOURCES.into_iter())
            .filter_map(|(name, resource, _)| Some((name, getrlimit(resource).ok()?.1)));
        Self(hard_limits.chain(resources).map(|(name, limit)| (name.into(), limit)).collect())
    }

    /// Lists the names of the limits that are lower than in `other`. Returns `None` if none is.
    pub fn list_lower(&self, other: &Self) -> Option<String> {
        let lower = self.0.iter().filter(|(name, limit)| other.0.get(*name) > Some(limit));
        let names = Vec::from_iter(lower.map(|(name, _)| name.as_str()));
        (!names.is_empty()).then(|| names.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_only_limits_that_both_have_and_that_are_lower() {
        let build = |pairs: &[(&str, u64)]| {
            Limits(pairs.iter().map(|(name, limit)| (name.to_string(), *limit)).collect())
        };
        let server = build(&[("CPUs", 1), ("memory", 9), ("priority", 1), ("ulimit -v", 5)]);
        let shell = build(&[("CPUs", 2), ("memory", 9), ("priority", 20)]);
        assert_eq!(server.list_lower(&shell).as_deref(), Some("CPUs, priority"));
        assert_eq!(shell.list_lower(&server), None);
    }
}
