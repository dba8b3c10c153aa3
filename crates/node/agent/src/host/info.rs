//! Reads the host's capacity, OS details and identifiers. Unreadable values are empty or zero.

use std::{collections::BTreeMap, fs, path::Path};

use piecework_runtime::host::cgroup::{allocation, huge_pages};
use procfs::{Current, Meminfo};

/// Host information, read once at startup. Restart the agent to pick up changes such as added
/// memory.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HostInfo {
    pub hostname: String,
    pub cpus: i64,
    pub memory_bytes: i64,
    /// The part of `memory_bytes` that is kept for the host.
    pub reserved_memory_bytes: i64,
    pub storage_bytes: i64,
    /// Bytes of preallocated huge pages, by page size in bytes. They are part of `memory_bytes`.
    pub huge_pages: BTreeMap<u64, u64>,
    pub kernel: String,
    pub os_image: String,
    pub machine_id: String,
    pub system_uuid: String,
    pub boot_id: String,
    /// The `GOARCH` name, such as `amd64` or `arm64`.
    pub architecture: &'static str,
}

/// Sources of the system UUID, as used upstream. Not every host exposes a DMI table.
const SYSTEM_UUID_PATHS: [&str; 4] = [
    "/sys/class/dmi/id/product_uuid",
    "/proc/device-tree/system-id",
    "/proc/device-tree/vm,uuid",
    "/etc/machine-id",
];

impl HostInfo {
    /// Reads the host information. The filesystem containing `data` determines the ephemeral
    /// storage capacity.
    pub fn read(data: &Path) -> Self {
        let name = rustix::system::uname();
        let total_memory = read_total_memory();
        let allowed_memory = allocation::read_memory_limit().unwrap_or(u64::MAX);
        // They are the whole host's, and would be subtracted from an allocation.
        let has_huge_pages = allowed_memory >= total_memory;
        HostInfo {
            hostname: name.nodename().to_string_lossy().into_owned(),
            kernel: name.release().to_string_lossy().into_owned(),
            cpus: allocation::count_cpus().cast_signed(),
            memory_bytes: total_memory.min(allowed_memory).cast_signed(),
            reserved_memory_bytes: 0,
            storage_bytes: rustix::fs::statvfs(data).map_or(0, |stat| {
                i64::try_from(stat.f_blocks.saturating_mul(stat.f_frsize)).unwrap_or(i64::MAX)
            }),
            huge_pages: has_huge_pages.then(huge_pages::read_pools).unwrap_or_default(),
            os_image: parse_os_image(&read_trimmed("/etc/os-release")),
            machine_id: read_trimmed("/etc/machine-id"),
            system_uuid: SYSTEM_UUID_PATHS
                .into_iter()
                .map(read_trimmed)
                .find(|id| !id.is_empty())
                .unwrap_or_default(),
            boot_id: read_trimmed("/proc/sys/kernel/random/boot_id"),
            architecture: piecework_images::architecture(),
        }
    }

    /// Returns the bytes of ordinary memory that Pods can request.
    pub fn allocatable_memory_bytes(&self) -> i64 {
        let huge_pages = self.huge_pages.values().sum::<u64>().cast_signed();
        (self.memory_bytes - huge_pages - self.reserved_memory_bytes).max(0)
    }
}

fn read_trimmed(path: &str) -> String {
    // Device tree strings are NUL-terminated.
    fs::read_to_string(path)
        .map(|text| text.trim_end_matches('\0').trim().to_owned())
        .unwrap_or_default()
}

fn parse_os_image(os_release: &str) -> String {
    os_release
        .lines()
        .find_map(|line| line.strip_prefix("PRETTY_NAME="))
        .map_or_else(|| "Linux".to_owned(), |name| name.trim_matches('"').to_owned())
}

/// Returns bytes. `/proc/meminfo` can show a container's limit, but a sandbox may abridge it.
fn read_total_memory() -> u64 {
    Meminfo::current().map(|memory| memory.mem_total).unwrap_or_else(|error| {
        tracing::warn!(%error, "failed to read /proc/meminfo; memory pressure will not evict Pods");
        let host = rustix::system::sysinfo();
        host.totalram * u64::from(host.mem_unit)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_os_release() {
        assert_eq!(
            parse_os_image("ID=debian\nPRETTY_NAME=\"Debian GNU/Linux 12\"\n"),
            "Debian GNU/Linux 12"
        );
    }

    #[test]
    fn reads_host_capacity() {
        let info = HostInfo::read(Path::new("/"));
        assert!(
            info.cpus > 0
                && info.memory_bytes > 0
                && info.storage_bytes > 0
                && !info.kernel.is_empty(),
            "{info:?}"
        );
    }
}
