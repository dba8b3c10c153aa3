//! Reads the CPU and memory counters of running containers.
//!
//! Where a container has no cgroup, as on some rootless nodes, its process tree is summed instead.

use std::{cell::LazyCell, collections::BTreeMap, fs};

use super::{
    RuntimeState,
    cgroup::usage,
    containers::{handle::ContainerHandle, list_names},
    process::{ProcessIdentity, read_proc_file},
};
use crate::{ContainerStats, Error};

/// Returns the counters of all running containers. Takes no locks, so a stuck Pod cannot delay it.
pub(super) fn list(shared: &RuntimeState) -> Result<Vec<ContainerStats>, Error> {
    let RuntimeState { directories, layout, .. } = shared;
    let processes = LazyCell::new(ProcessTable::read);
    let mut stats = Vec::new();
    for sandbox in list_names(&directories.sandboxes())? {
        for id in list_names(&directories.containers(&sandbox)?)? {
            let directory = directories.container(&sandbox, &id)?;
            let Some(container) = ContainerHandle::open(directory)? else { continue };
            let (Some(init), None) = (container.read_init_process()?, container.read_exit()?)
            else {
                continue;
            };
            let cgroup = &container.intent.cgroup;
            let tree = LazyCell::new(|| processes.sum_tree(&init));
            let cpu = usage::read_cpu_microseconds(layout, cgroup)
                .or_else(|| tree.map(|tree| tree.cpu_microseconds));
            let memory = usage::read_working_set(layout, cgroup)?
                .map(i64::unsigned_abs)
                .or_else(|| tree.map(|tree| tree.resident_bytes));
            if let (Some(cpu_microseconds), Some(memory_bytes)) = (cpu, memory) {
                let (sandbox, name) = (sandbox.clone(), container.intent.spec.name);
                stats.push(ContainerStats { id, sandbox, name, cpu_microseconds, memory_bytes });
            }
        }
    }
    Ok(stats)
}

/// The fields of `/proc/PID/stat` that usage is computed from.
#[derive(Clone, Copy)]
struct ProcessStat {
    parent: i32,
    start_time: u64,
    /// Includes reaped children, so that a tree's total does not drop when they exit.
    cpu_microseconds: u64,
    resident_bytes: u64,
}

impl ProcessStat {
    fn parse(text: &str) -> Option<Self> {
        // The command name, which is field 2 in proc_pid_stat(5), can contain anything.
        let fields: Vec<&str> = text.rsplit_once(')')?.1.split_ascii_whitespace().collect();
        let field = |number: usize| fields.get(number - 3)?.parse::<u64>().ok();
        let ticks = (14..=17).map(field).sum::<Option<u64>>()?;
        Some(ProcessStat {
            parent: field(4)?.try_into().ok()?,
            start_time: field(22)?,
            cpu_microseconds: ticks * (1_000_000 / rustix::param::clock_ticks_per_second()),
            resident_bytes: field(24)? * rustix::param::page_size() as u64,
        })
    }
}

/// The visible processes of the host, by PID.
struct ProcessTable(BTreeMap<i32, ProcessStat>);

impl ProcessTable {
    fn read() -> Self {
        let read = |entry: fs::DirEntry| {
            let pid = entry.file_name().to_str()?.parse().ok()?;
            Some((pid, ProcessStat::parse(&read_proc_file(pid, "stat").ok()?)?))
        };
        Self(fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(read).collect())
    }

    /// Sums `root` and its descendants. Returns `None` if it has exited.
    fn sum_tree(&self, root: &ProcessIdentity) -> Option<ProcessStat> {
        let mut total = *self.0.get(&root.pid).filter(|stat| stat.start_time == root.start_time)?;
        let mut children: BTreeMap<i32, Vec<_>> = BTreeMap::new();
        for (pid, stat) in &self.0 {
            children.entry(stat.parent).or_default().push((*pid, stat));
        }
        let mut parents = vec![root.pid];
        while let Some(parent) = parents.pop() {
            for (pid, stat) in children.remove(&parent).unwrap_or_default() {
                total.cpu_microseconds += stat.cpu_microseconds;
                total.resident_bytes += stat.resident_bytes;
                parents.push(pid);
            }
        }
        Some(total)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_only_the_descendants_of_the_recorded_process() {
        let processes = [(5, 1), (9, 5), (3, 9), (6, 1)].map(|(pid, parent)| {
            let text =
                format!("{pid} (a) b) S {parent} 1 1 0 -1 0 0 0 0 0 1 2 3 4 20 0 1 0 42 9 2");
            (pid, ProcessStat::parse(&text).unwrap())
        });
        let table = ProcessTable(processes.into());
        let root = ProcessIdentity { pid: 5, start_time: 42, boot: String::new() };
        let total = table.sum_tree(&root).unwrap();
        assert_eq!(total.cpu_microseconds, 300_000);
        assert_eq!(total.resident_bytes, 6 * rustix::param::page_size() as u64);
        assert!(table.sum_tree(&ProcessIdentity { start_time: 41, ..root }).is_none());
    }
}
