//! Reads the host's CPU time and its available memory, disk space, inodes and PIDs.

use std::{fs, path::Path};

use piecework_api::metrics::NodeCounters;
use piecework_runtime::pids;

use crate::pressure::signal::{Measurement, Observations, Signal};

/// Reads all eviction signals, omitting unreadable ones. Blocks briefly.
///
/// `node` is the directory with logs, volumes and writable layers; `images` is the image store.
pub fn observe(node: &Path, images: &Path) -> Observations {
    let mut observations = Observations::new();
    let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
    observations.extend(
        parse_memory(&read("/proc/meminfo")).map(|memory| (Signal::MemoryAvailable, memory)),
    );
    observations.extend(
        pids::read_capacity()
            .and_then(|capacity| parse_pids(capacity, &read("/proc/loadavg")))
            .map(|pids| (Signal::PidsAvailable, pids)),
    );
    let disks = [
        (node, Signal::NodeDiskAvailable, Signal::NodeInodesFree),
        (images, Signal::ImageDiskAvailable, Signal::ImageInodesFree),
    ];
    for (path, bytes, inodes) in disks {
        let Ok(stat) = nix::sys::statvfs::statvfs(path) else { continue };
        let size = |blocks: u64| {
            i64::try_from(blocks.saturating_mul(stat.fragment_size())).unwrap_or(i64::MAX)
        };
        let count = |inodes: u64| i64::try_from(inodes).unwrap_or(i64::MAX);
        observations.insert(
            bytes,
            Measurement { available: size(stat.blocks_available()), capacity: size(stat.blocks()) },
        );
        // Some filesystems (btrfs) have no fixed inode count.
        if stat.files() > 0 {
            observations.insert(
                inodes,
                Measurement {
                    available: count(stat.files_available()),
                    capacity: count(stat.files()),
                },
            );
        }
    }
    observations
}

/// Reads the CPU time and memory that the whole host has used.
pub fn read_counters() -> Option<NodeCounters> {
    let memory = parse_memory(&fs::read_to_string("/proc/meminfo").ok()?)?;
    let ticks = parse_busy_ticks(&fs::read_to_string("/proc/stat").ok()?)?;
    Some(NodeCounters {
        cpu_microseconds: ticks * (1_000_000 / rustix::param::clock_ticks_per_second()),
        memory_bytes: memory.capacity.saturating_sub(memory.available).try_into().ok()?,
    })
}

/// Sums the user, nice, system, irq and softirq columns of `/proc/stat`.
fn parse_busy_ticks(stat: &str) -> Option<u64> {
    let columns: Vec<&str> = stat.lines().next()?.split_whitespace().collect();
    [1, 2, 3, 6, 7].into_iter().map(|index: usize| columns.get(index)?.parse::<u64>().ok()).sum()
}

/// Returns `true` if both paths are on the same filesystem.
pub fn share_filesystem(left: &Path, right: &Path) -> bool {
    use std::os::unix::fs::MetadataExt;
    let device = |path: &Path| fs::metadata(path).map(|stat| stat.dev()).ok();
    device(left) == device(right)
}

/// Parses `/proc/meminfo`. Reclaimable caches count as available.
fn parse_memory(meminfo: &str) -> Option<Measurement> {
    let bytes = |name: &str| {
        let rest = meminfo.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
        rest.trim()
            .strip_suffix("kB")?
            .trim()
            .parse::<i64>()
            .ok()
            .map(|kibibytes| kibibytes.saturating_mul(1024))
    };
    Some(Measurement { available: bytes("MemAvailable")?, capacity: bytes("MemTotal")? })
}

/// Computes available PIDs from the task count in `/proc/loadavg` (234 in
/// `0.00 0.00 0.00 1/234 5678`).
fn parse_pids(capacity: i64, loadavg: &str) -> Option<Measurement> {
    let running = loadavg.split_whitespace().nth(3)?.split_once('/')?.1.parse::<i64>().ok()?;
    Some(Measurement { available: capacity.saturating_sub(running), capacity })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn parses_proc_files() {
        let meminfo = "MemTotal:       1000 kB\nMemFree:        1 kB\nMemAvailable:    400 kB\n";
        assert_eq!(
            parse_memory(meminfo),
            Some(Measurement { available: 400 << 10, capacity: 1000 << 10 })
        );
        assert_eq!(parse_memory(""), None);
        assert_eq!(
            parse_pids(1000, "0.00 0.01 0.05 1/234 9999\n"),
            Some(Measurement { available: 766, capacity: 1000 })
        );
        assert_eq!(parse_pids(1000, ""), None);
    }

    #[test]
    fn observes_host_resources() {
        let observations = observe(Path::new("/"), Path::new("/nowhere"));
        for signal in [Signal::MemoryAvailable, Signal::NodeDiskAvailable, Signal::PidsAvailable] {
            assert!(
                observations[&signal].available > 0
                    && observations[&signal].available <= observations[&signal].capacity,
                "{signal:?} {observations:?}"
            );
        }
        assert!(!observations.contains_key(&Signal::ImageDiskAvailable));
        assert!(
            share_filesystem(Path::new("/proc"), Path::new("/proc/self"))
                && !share_filesystem(Path::new("/proc"), Path::new("/sys"))
        );
    }
}
