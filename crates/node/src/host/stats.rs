//! What this machine has left.
//!
//! In: /proc, statvfs of two directories. Out: observations, without those that cannot be read. Never: fails.

use std::fs;
use std::path::Path;

use piecework_runtime::pids;

use crate::pressure::signal::{Observations, Observed, Signal};

/// Reads everything. `node`: where logs, volumes and what containers write are kept; `images`: the image store. Blocks, shortly.
pub fn observe(node: &Path, images: &Path) -> Observations {
    let mut all = Observations::new();
    let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
    all.extend(memory(&read("/proc/meminfo")).map(|memory| (Signal::MemoryAvailable, memory)));
    all.extend(pids::capacity().and_then(|capacity| pids(capacity, &read("/proc/loadavg"))).map(|pids| (Signal::PidsAvailable, pids)));
    let disks = [(node, Signal::NodeDiskAvailable, Signal::NodeInodesFree), (images, Signal::ImageDiskAvailable, Signal::ImageInodesFree)];
    for (path, bytes, inodes) in disks {
        let Ok(found) = nix::sys::statvfs::statvfs(path) else { continue };
        let size = |blocks: u64| i64::try_from(blocks.saturating_mul(found.fragment_size())).unwrap_or(i64::MAX);
        let count = |inodes: u64| i64::try_from(inodes).unwrap_or(i64::MAX);
        all.insert(bytes, Observed { available: size(found.blocks_available()), capacity: size(found.blocks()) });
        // Some filesystems (btrfs) have no fixed number.
        if found.files() > 0 {
            all.insert(inodes, Observed { available: count(found.files_available()), capacity: count(found.files()) });
        }
    }
    all
}

/// Do both lie on one filesystem?
pub fn share_filesystem(one: &Path, other: &Path) -> bool {
    use std::os::unix::fs::MetadataExt;
    let device = |path: &Path| fs::metadata(path).map(|found| found.dev()).ok();
    device(one) == device(other)
}

/// What the kernel could still give: caches count as available, pages that must stay do not.
fn memory(meminfo: &str) -> Option<Observed> {
    let bytes = |name: &str| {
        let rest = meminfo.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
        rest.trim().strip_suffix("kB")?.trim().parse::<i64>().ok().map(|kibibytes| kibibytes.saturating_mul(1024))
    };
    Some(Observed { available: bytes("MemAvailable")?, capacity: bytes("MemTotal")? })
}

/// Numbers for processes and threads: `loadavg` names how many there are, `0.00 0.00 0.00 1/234 5678`.
fn pids(capacity: i64, loadavg: &str) -> Option<Observed> {
    let running = loadavg.split_whitespace().nth(3)?.split_once('/')?.1.parse::<i64>().ok()?;
    Some(Observed { available: capacity.saturating_sub(running), capacity })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn files_of_the_system() {
        let meminfo = "MemTotal:       1000 kB\nMemFree:        1 kB\nMemAvailable:    400 kB\n";
        assert_eq!(memory(meminfo), Some(Observed { available: 400 << 10, capacity: 1000 << 10 }));
        assert_eq!(memory(""), None);
        assert_eq!(pids(1000, "0.00 0.01 0.05 1/234 9999\n"), Some(Observed { available: 766, capacity: 1000 }));
        assert_eq!(pids(1000, ""), None);
    }

    #[test]
    fn this_machine_has_something_left() {
        let all = observe(Path::new("/"), Path::new("/nowhere"));
        for signal in [Signal::MemoryAvailable, Signal::NodeDiskAvailable, Signal::PidsAvailable] {
            assert!(all[&signal].available > 0 && all[&signal].available <= all[&signal].capacity, "{signal:?} {all:?}");
        }
        assert!(!all.contains_key(&Signal::ImageDiskAvailable));
        assert!(share_filesystem(Path::new("/proc"), Path::new("/proc/self")) && !share_filesystem(Path::new("/proc"), Path::new("/sys")));
    }
}
