//! Lists the descendants of a process whose siblings look for theirs at the same time.
//!
//! That takes a scan of all processes, so the cost would otherwise be quadratic in their number.

use std::{fs::File, io, os::unix::fs::FileExt, path::PathBuf, time::Duration};

use rustix::{
    fs::{FlockOperation, MemfdFlags, fcntl_lock, memfd_create},
    time::{ClockId, clock_gettime},
};

use super::{
    process::read_stat,
    process_tree::{ProcessStat, ProcessTable, list_cgroup_peers, list_own_descendants},
};

/// The size of the time at which a scan began. Pairs of a PID and its parent's follow.
const TIME_BYTES: usize = size_of::<u64>();

/// Finds the descendants of the process that calls it.
pub struct DescendantFinder {
    /// A `cgroup.procs` file that lists all of them.
    members: Option<PathBuf>,
    /// The latest scan, and how long before a call it may have begun.
    shared: Option<(File, Duration)>,
}

impl DescendantFinder {
    /// Searches the `cgroup.procs` file `members`, or else all processes. With `max_age`, the forks
    /// of this process use each other's scans.
    pub fn new(members: Option<PathBuf>, max_age: Option<Duration>) -> io::Result<Self> {
        let share = |age| memfd_create("scan", MemfdFlags::CLOEXEC).map(|fd| (File::from(fd), age));
        Ok(Self { members, shared: max_age.map(share).transpose()? })
    }

    /// Lists the descendants.
    pub fn list(&self) -> Vec<ProcessStat> {
        let Some((file, max_age)) = &self.shared else {
            return self.members.as_deref().map_or_else(list_own_descendants, list_cgroup_peers);
        };
        let oldest = read_nanoseconds().saturating_sub(max_age.as_nanos() as u64);
        // Unlike that of flock(2), this lock belongs to the process and not to the shared file.
        let locked = fcntl_lock(file, FlockOperation::LockExclusive).map_err(io::Error::from);
        let scan = locked.and_then(|()| self.refresh(file, oldest));
        let _ = fcntl_lock(file, FlockOperation::Unlock);
        scan.map_or_else(|_| list_own_descendants(), |bytes| select_own(&bytes[TIME_BYTES..]))
    }

    /// Returns the scan in `file`, which is repeated if it began before `oldest`.
    fn refresh(&self, file: &File, oldest: u64) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; file.metadata()?.len() as usize];
        file.read_exact_at(&mut bytes, 0)?;
        if bytes.first_chunk().is_some_and(|time| u64::from_ne_bytes(*time) >= oldest) {
            return Ok(bytes);
        }
        let mut bytes = read_nanoseconds().to_ne_bytes().to_vec();
        let processes = match &self.members {
            Some(path) => list_cgroup_peers(path),
            None => ProcessTable::read().0.into_values().collect(),
        };
        let pids = processes.iter().flat_map(|process| [process.pid, process.parent]);
        bytes.extend(pids.flat_map(i32::to_ne_bytes));
        file.set_len(0)?;
        file.write_all_at(&bytes, 0).inspect_err(|_| drop(file.set_len(0)))?;
        Ok(bytes)
    }
}

fn select_own(pairs: &[u8]) -> Vec<ProcessStat> {
    let pids = Vec::from_iter(pairs.as_chunks().0.iter().copied().map(i32::from_ne_bytes));
    let own = std::process::id().cast_signed();
    let mut found = vec![own];
    let mut searched = 0;
    while let Some(&wanted) = found.get(searched) {
        let is_child = |[pid, parent]: &&[i32; 2]| *parent == wanted && *pid != own;
        found.extend(pids.as_chunks::<2>().0.iter().filter(is_child).map(|[pid, _]| *pid));
        searched += 1;
    }
    found[1..].iter().filter_map(|pid| read_stat(*pid).ok().map(ProcessStat::from)).collect()
}

fn read_nanoseconds() -> u64 {
    Duration::try_from(clock_gettime(ClockId::Monotonic)).unwrap_or_default().as_nanos() as u64
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::process::Command;

    use super::*;

    #[test]
    fn a_scan_is_used_again_only_while_it_is_young_enough() {
        let finders = [Duration::ZERO, Duration::from_secs(3600)]
            .map(|max_age| DescendantFinder::new(None, Some(max_age)).unwrap());
        let start = || Command::new("sleep").arg("600").spawn().unwrap();
        let find = |pid: u32| {
            let is_wanted = |process: &ProcessStat| process.pid == pid.cast_signed();
            finders.each_ref().map(|finder| finder.list().iter().any(is_wanted))
        };
        let first = start();
        assert_eq!(find(first.id()), [true, true]);
        let second = start();
        assert_eq!(find(second.id()), [true, false]);
        for mut child in [first, second] {
            child.kill().unwrap();
            child.wait().unwrap();
            assert_eq!(find(child.id()), [false, false]);
        }
    }
}
