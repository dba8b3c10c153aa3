//! Gives a command's container PIDs that no other process on the host is likely to have (ADR 0054).
//!
//! Programs name temporary files after their PID, and every PID namespace would count from 1. The
//! shims of all users and data directories reserve ranges by locking those bytes of the file that
//! stands for the host's PID namespace. That needs no privileges, and leaves nothing to clean up.
//!
//! Some programs, such as DuckDB, also remove the files of a PID that `kill(pid, 0)` does not find.
//! The seccomp filter passes such probes to the shim, which looks beyond the container.

use std::{
    fs::{self, File},
    io,
    ops::Range,
    path::Path,
};

use nix::fcntl::{FcntlArg, fcntl};
use procfs::{
    process::{Process, all_processes},
    sys::kernel::pid_max,
};

use crate::{Error, error::Context as _, safe_path, state::records::StartIntent};

/// Sets the PID after which the writer's namespace continues.
const LAST_PID: &str = "/proc/sys/kernel/ns_last_pid";
/// The kernel continues here when it has run out of PIDs.
pub const LOWEST_PID: u32 = 300;
/// The kernel's upper bound for `pid_max`.
pub const PID_LIMIT: u32 = 1 << 22;
/// A range is this fraction of the available PIDs, which is about 16,000 on most hosts.
const RANGE_DIVISOR: u32 = 256;
/// After this many occupied ranges, the search continues with ranges of half the size.
const ATTEMPTS_PER_SIZE: u32 = 4;
const MAX_ATTEMPTS: u32 = u32::BITS * ATTEMPTS_PER_SIZE;
/// 2^32 divided by the golden ratio. The multiples of this number stay evenly spread, so a range
/// also avoids those of recent containers, whose files may still exist.
const GOLDEN_STEP: u32 = 0x9e37_79b9;

/// A container's reservation, which lasts until the shim drops it.
pub struct PidRange {
    locks: File,
    host_max: u32,
}

impl PidRange {
    /// Prepares the reservation in the shim, if the container is a command with its own namespace.
    pub fn prepare(intent: &StartIntent) -> Result<Option<Self>, Error> {
        if !intent.spec.is_command || !intent.has_private_pid_namespace() {
            return Ok(None);
        }
        let step = || "read the host's use of PIDs".into();
        let locks = File::open("/proc/self/ns/pid").context(step)?;
        Ok(Some(PidRange { locks, host_max: read_pid_max().context(step)? }))
    }

    /// Reserves a range. The caller is the container's init process, while it still has
    /// the host's `/proc`.
    pub fn reserve(&self) -> io::Result<Range<u32>> {
        let last = Process::myself().map_err(io::Error::other)?.pid.unsigned_abs();
        let host = HostPids { last, max: self.host_max };
        let max = read_pid_max()?;
        let is_free = |range: &Range<u32>| try_reserve(&self.locks, range).unwrap_or(false);
        // Any user can lock all ranges, which must not keep commands from starting.
        let range = host.list_ranges(max).find(is_free).or_else(|| host.list_ranges(max).next());
        Ok(range.unwrap_or(LOWEST_PID..max))
    }
}

/// Makes `pid` the next PID in the namespace of the caller, which must be privileged in it.
pub fn continue_at(pid: u32) -> io::Result<()> {
    match fs::write(LAST_PID, (pid - 1).to_string()) {
        // The kernel was built without `CONFIG_CHECKPOINT_RESTORE`.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// Returns whether the container whose init process is `init` has no process `pid`, but a process
/// elsewhere on the host knows itself by that PID.
pub fn is_used_elsewhere(init: i32, pid: i32) -> bool {
    let root = format!("/proc/{init}/root");
    let own = safe_path::open_path(Path::new(&root), Path::new(&format!("/proc/{pid}")));
    let has_pid = |process: Process| {
        let pids = process.status().ok().and_then(|status| status.nspid);
        pids.is_some_and(|pids| pids.last() == Some(&pid))
    };
    own.is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
        && all_processes().is_ok_and(|processes| processes.flatten().any(has_pid))
}

/// Returns the limit of the caller's PID namespace.
fn read_pid_max() -> io::Result<u32> {
    pid_max().map(i32::unsigned_abs).map_err(io::Error::other)
}

/// The PID that the host has just assigned to the init process, and the host's `pid_max`.
#[derive(Clone, Copy)]
struct HostPids {
    last: u32,
    max: u32,
}

impl HostPids {
    /// Lists ranges in order of preference, for a namespace whose `pid_max` is `max`. Since Linux
    /// 6.14 that can exceed the host's, which leaves PIDs that no host process can have.
    fn list_ranges(self, max: u32) -> impl Iterator<Item = Range<u32>> {
        let lowest = if max / 2 >= self.max { self.max } else { LOWEST_PID };
        let count = max - lowest;
        let ranges = (0..MAX_ATTEMPTS).map(move |attempt| {
            let size = ((count / RANGE_DIVISOR) >> (attempt / ATTEMPTS_PER_SIZE)).max(1);
            let fraction = (self.last + attempt * PID_LIMIT).wrapping_mul(GOLDEN_STEP);
            let offset = (u64::from(fraction) * u64::from(count - size)) >> u32::BITS;
            let start = lowest + offset as u32;
            start..start + size
        });
        ranges.filter(move |range| !self.is_near(range.start))
    }

    /// Returns whether the host has assigned `pid` recently, or will soon.
    fn is_near(self, pid: u32) -> bool {
        let distance = pid.abs_diff(self.last);
        pid < self.max && distance.min(self.max.abs_diff(distance)) < self.max / 8
    }
}

/// Locks `range` unless another shim has a part of it. The file is read-only and takes only shared
/// locks, so this locks first and then looks for others. In a race, both shims move on.
fn try_reserve(file: &File, range: &Range<u32>) -> nix::Result<bool> {
    let describe = |kind: i32| libc::flock {
        l_type: kind as i16,
        l_whence: libc::SEEK_SET as i16,
        l_start: range.start.into(),
        l_len: (range.end - range.start).into(),
        l_pid: 0,
    };
    fcntl(file, FcntlArg::F_OFD_SETLK(&describe(libc::F_RDLCK)))?;
    let mut conflict = describe(libc::F_WRLCK);
    fcntl(file, FcntlArg::F_OFD_GETLK(&mut conflict))?;
    let is_free = i32::from(conflict.l_type) == libc::F_UNLCK;
    if !is_free {
        fcntl(file, FcntlArg::F_OFD_SETLK(&describe(libc::F_UNLCK)))?;
    }
    Ok(is_free)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Reserves a range for each of 500 containers that run at the same time.
    fn check_simultaneous_containers(host_max: u32, max: u32) {
        let path = tempfile::NamedTempFile::new().unwrap();
        let reserve = |number: u32| {
            let file = File::open(&path).unwrap();
            // The host reuses PIDs, so two containers can prefer the same range.
            let host = HostPids { last: 1000 + number / 2 * 7, max: host_max };
            let range = host.list_ranges(max).find(|range| try_reserve(&file, range).unwrap());
            (range.unwrap(), file)
        };
        let mut held: Vec<_> = (0..500).map(reserve).collect();
        held.sort_by_key(|(range, _)| range.start);
        assert!(held.windows(2).all(|pair| pair[0].0.end <= pair[1].0.start));
        assert!(held.iter().all(|(range, _)| range.start >= LOWEST_PID && range.end <= max));
    }

    #[test]
    fn simultaneous_containers_have_disjoint_ranges() {
        check_simultaneous_containers(PID_LIMIT, PID_LIMIT);
    }

    #[test]
    fn ranges_shrink_to_fit_a_low_pid_max() {
        check_simultaneous_containers(32_768, 32_768);
    }

    #[test]
    fn successive_containers_start_at_different_pids_above_the_hosts() {
        let choose = |last| HostPids { last, max: 32_768 }.list_ranges(PID_LIMIT).next().unwrap();
        let starts: BTreeSet<_> = (0..32_768).map(|last| choose(last).start).collect();
        assert_eq!(starts.len(), 32_768);
        assert!(starts.first() >= Some(&32_768));
    }

    #[test]
    fn ranges_avoid_the_hosts_current_pids_if_there_is_no_room_above() {
        let host = HostPids { last: 32_000, max: 32_768 };
        assert!(host.list_ranges(32_768).count() > 50);
        assert!(host.list_ranges(32_768).all(|range| (3000..28_000).contains(&range.start)));
    }
}
