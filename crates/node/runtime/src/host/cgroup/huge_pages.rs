//! The host's huge page pools, and limits of the hugetlb controller.

use std::{collections::BTreeMap, fs, sync::LazyLock};

use super::{CgroupLayout, hierarchy};
use crate::{Error, error::Context as _};

/// Returns the bytes of preallocated huge pages, by page size in bytes.
pub fn read_pools() -> BTreeMap<u64, u64> {
    let read_pool = |entry: fs::DirEntry| {
        let name = entry.file_name().into_string().ok()?;
        let kibibytes: u64 = name.strip_prefix("hugepages-")?.strip_suffix("kB")?.parse().ok()?;
        let pages: u64 =
            fs::read_to_string(entry.path().join("nr_hugepages")).ok()?.trim().parse().ok()?;
        Some((kibibytes << 10, pages * (kibibytes << 10)))
    };
    fs::read_dir("/sys/kernel/mm/hugepages")
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(read_pool)
        .collect()
}

/// Formats a page size as in the controller's file names, such as `2MB`.
pub(crate) fn format_page_size(bytes: u64) -> String {
    match bytes.trailing_zeros() {
        30.. => format!("{}GB", bytes >> 30),
        20.. => format!("{}MB", bytes >> 20),
        _ => format!("{}KB", bytes >> 10),
    }
}

/// Keeps a Pod out of the pools that are not in `limits`, whose pages are promised to others.
pub(super) fn deny_unrequested(
    layout: &CgroupLayout,
    path: &str,
    limits: &BTreeMap<u64, u64>,
) -> Result<(), Error> {
    static POOLS: LazyLock<BTreeMap<u64, u64>> = LazyLock::new(read_pools);
    let denied = POOLS.iter().filter(|(size, bytes)| **bytes > 0 && !limits.contains_key(size));
    apply_limits(layout, path, &denied.map(|(size, _)| (*size, 0)).collect())
}

/// Limits the cgroup `path`, if the controller is available.
pub(super) fn apply_limits(
    layout: &CgroupLayout,
    path: &str,
    limits: &BTreeMap<u64, u64>,
) -> Result<(), Error> {
    if limits.is_empty() {
        return Ok(());
    }
    let Some(directory) = layout.directory("hugetlb", path) else { return Ok(()) };
    hierarchy::enable_controllers_if_available(layout, path, &["+hugetlb"]);
    let suffix = if matches!(layout, CgroupLayout::V2 { .. }) { "max" } else { "limit_in_bytes" };
    for (size, bytes) in limits {
        // The reservation limit makes mmap(2) fail. With only the other, programs that merely try
        // huge pages, such as PostgreSQL, would get SIGBUS later.
        for counter in ["", "rsvd."] {
            let file =
                directory.join(format!("hugetlb.{}.{counter}{suffix}", format_page_size(*size)));
            if file.exists() {
                fs::write(&file, bytes.to_string())
                    .context(|| format!("write {bytes} to {}", file.display()))?;
            }
        }
    }
    Ok(())
}
