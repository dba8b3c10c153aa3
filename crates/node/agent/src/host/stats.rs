//! Reads the host's CPU time and its available memory, disk space, inodes and PIDs.

use std::{fs, path::Path};

use piecework_api::metrics::NodeCounters;
use piecework_runtime::pids;
use procfs::{Current, CurrentSI, KernelStats, LoadAverage, Meminfo};

use super::disk_usage::TreeSize;
use crate::pressure::signal::{Measurement, Observations, Signal};

/// The space of a filesystem, for which inodes count as bytes.
#[derive(Debug, Clone, Copy, Default)]
pub struct DiskSpace {
    /// In bytes.
    pub capacity: u64,
    pub free_bytes: u64,
    pub free_inodes: u64,
    /// An inode's share of the capacity, or 0 if inodes cannot run out.
    pub inode_bytes: u64,
}

impl DiskSpace {
    /// Reads the filesystem of `path`. Blocks briefly.
    pub fn read(path: &Path) -> Option<Self> {
        let stat = rustix::fs::statvfs(path).ok()?;
        let capacity = stat.f_blocks.saturating_mul(stat.f_frsize);
        Some(Self {
            capacity,
            free_bytes: stat.f_bavail.saturating_mul(stat.f_frsize),
            free_inodes: stat.f_favail,
            inode_bytes: capacity.checked_div(stat.f_files).unwrap_or(0),
        })
    }

    /// Returns the bytes that are free in blocks and in inodes.
    pub fn available(&self) -> u64 {
        match self.inode_bytes {
            0 => self.free_bytes,
            share => self.free_bytes.min(self.free_inodes.saturating_mul(share)),
        }
    }

    /// Returns the larger of a tree's bytes and its inodes' share.
    pub fn to_bytes(self, size: TreeSize) -> u64 {
        size.bytes.max(size.inodes.saturating_mul(self.inode_bytes))
    }

    /// Returns the bytes that were taken since `earlier`.
    pub fn count_taken(&self, earlier: &Self) -> u64 {
        self.to_bytes(TreeSize {
            bytes: earlier.free_bytes.saturating_sub(self.free_bytes),
            inodes: earlier.free_inodes.saturating_sub(self.free_inodes),
        })
    }
}

/// Reads all eviction signals, omitting unreadable ones. Blocks briefly.
///
/// `node` is the directory with logs, volumes and writable layers; `images` is the image store.
pub fn observe(node: &Path, images: &Path) -> Observations {
    let mut observations = Observations::new();
    observations.extend(read_memory().map(|memory| (Signal::MemoryAvailable, memory)));
    observations.extend(read_pids().map(|pids| (Signal::PidsAvailable, pids)));
    let disks = [
        (node, Signal::NodeDiskAvailable, Signal::NodeInodesFree),
        (images, Signal::ImageDiskAvailable, Signal::ImageInodesFree),
    ];
    for (path, bytes, inodes) in disks {
        let Ok(stat) = rustix::fs::statvfs(path) else { continue };
        let size =
            |blocks: u64| i64::try_from(blocks.saturating_mul(stat.f_frsize)).unwrap_or(i64::MAX);
        let count = |inodes: u64| i64::try_from(inodes).unwrap_or(i64::MAX);
        observations.insert(
            bytes,
            Measurement { available: size(stat.f_bavail), capacity: size(stat.f_blocks) },
        );
        // Some filesystems (btrfs) have no fixed inode count.
        if stat.f_files > 0 {
            observations.insert(
                inodes,
                Measurement { available: count(stat.f_favail), capacity: count(stat.f_files) },
            );
        }
    }
    observations
}

/// Reads the CPU time and memory that the whole host has used.
pub fn read_counters() -> Option<NodeCounters> {
    let memory = read_memory()?;
    let cpu = KernelStats::current().ok()?.total;
    let ticks = cpu.user + cpu.nice + cpu.system + cpu.irq? + cpu.softirq?;
    Some(NodeCounters {
        cpu_microseconds: ticks * (1_000_000 / rustix::param::clock_ticks_per_second()),
        memory_bytes: memory.capacity.saturating_sub(memory.available).try_into().ok()?,
    })
}

/// Returns `true` if both paths are on the same filesystem.
pub fn share_filesystem(left: &Path, right: &Path) -> bool {
    use std::os::unix::fs::MetadataExt;
    let device = |path: &Path| fs::metadata(path).map(|stat| stat.dev()).ok();
    device(left) == device(right)
}

/// Reads the memory in bytes. Reclaimable caches count as available.
pub fn read_memory() -> Option<Measurement> {
    let memory = Meminfo::current().ok()?;
    Some(Measurement {
        available: memory.mem_available?.cast_signed(),
        capacity: memory.mem_total.cast_signed(),
    })
}

fn read_pids() -> Option<Measurement> {
    let capacity = pids::read_capacity()?;
    let threads = LoadAverage::current().ok()?.max;
    Some(Measurement { available: capacity - i64::from(threads), capacity })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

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
