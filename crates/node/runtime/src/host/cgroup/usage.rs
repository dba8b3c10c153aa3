//! Reads the resource usage of sandboxes and containers from their cgroups.
//!
//! A cgroup that disappears during a read yields `None` rather than an error.

use std::{fs, path::Path};

use super::CgroupLayout;
use crate::{Error, ExitUsage, SandboxUsage, error::Context as _};

/// Returns a Pod cgroup's total usage, or `None` if it does not exist or has no memory accounting.
pub fn read_cgroup(layout: &CgroupLayout, path: &str) -> Result<Option<SandboxUsage>, Error> {
    let Some(memory_bytes) = read_working_set(layout, path)? else { return Ok(None) };
    let processes = match layout.directory("pids", path) {
        Some(directory) => read_number(&directory.join("pids.current"))?.unwrap_or(0),
        None => 0,
    };
    let unreclaimable_bytes =
        read_needed_and_cache(layout, path).map_or(0, |(needed, _)| needed.cast_signed());
    Ok(Some(SandboxUsage { processes, memory_bytes, unreclaimable_bytes, ..Default::default() }))
}

/// Returns the lifetime usage of a container's cgroup. The peak includes the page cache, and is
/// missing on cgroup v2 before Linux 5.19.
///
/// Each attempt has a new cgroup for these controllers, so the counters start at zero.
pub fn read_at_exit(layout: &CgroupLayout, path: &str) -> ExitUsage {
    let file = match layout {
        CgroupLayout::V2 { .. } => "memory.peak",
        CgroupLayout::V1 { .. } | CgroupLayout::Absent => "memory.max_usage_in_bytes",
    };
    let peak = layout
        .directory("memory", path)
        .and_then(|directory| read_number(&directory.join(file)).ok()??.try_into().ok());
    ExitUsage { cpu_microseconds: read_cpu_microseconds(layout, path), peak_memory_bytes: peak }
}

/// Returns a cgroup's user plus system time, or `None` if it cannot be read.
pub(crate) fn read_cpu_microseconds(layout: &CgroupLayout, path: &str) -> Option<u64> {
    let read = |controller: &str, file: &str| {
        fs::read_to_string(layout.directory(controller, path)?.join(file)).ok()
    };
    match layout {
        CgroupLayout::V2 { .. } => {
            parse_stat_field(&read("cpu", "cpu.stat")?, "usage_usec").try_into().ok()
        }
        CgroupLayout::V1 { .. } | CgroupLayout::Absent => {
            Some(read("cpuacct", "cpuacct.usage")?.trim().parse::<u64>().ok()? / 1000)
        }
    }
}

/// Returns the charged memory minus inactive file pages, in bytes.
pub(crate) fn read_working_set(layout: &CgroupLayout, path: &str) -> Result<Option<i64>, Error> {
    let Some(directory) = layout.directory("memory", path) else { return Ok(None) };
    let (total, inactive) = match layout {
        CgroupLayout::V2 { .. } => ("memory.current", "inactive_file"),
        CgroupLayout::V1 { .. } | CgroupLayout::Absent => {
            ("memory.usage_in_bytes", "total_inactive_file")
        }
    };
    let Some(used) = read_number(&directory.join(total))? else { return Ok(None) };
    let statistics = read_optional(&directory.join("memory.stat"))?.unwrap_or_default();
    Ok(Some(used.saturating_sub(parse_stat_field(&statistics, inactive)).max(0)))
}

/// Returns the bytes of a cgroup's anonymous and shared memory, and those of the caches that the
/// kernel would reclaim under a limit.
pub(crate) fn read_needed_and_cache(layout: &CgroupLayout, path: &str) -> Option<(u64, u64)> {
    let statistics =
        fs::read_to_string(layout.directory("memory", path)?.join("memory.stat")).ok()?;
    let sum = |names: &[&str]| -> u64 {
        names.iter().map(|name| parse_stat_field(&statistics, name).unsigned_abs()).sum()
    };
    Some(match layout {
        CgroupLayout::V2 { .. } => {
            (sum(&["anon", "shmem"]), sum(&["active_file", "inactive_file", "slab_reclaimable"]))
        }
        CgroupLayout::V1 { .. } | CgroupLayout::Absent => {
            (sum(&["total_rss", "total_shmem"]), sum(&["total_active_file", "total_inactive_file"]))
        }
    })
}

fn parse_stat_field(statistics: &str, name: &str) -> i64 {
    let line = statistics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    line.and_then(|number| number.trim().parse().ok()).unwrap_or(0)
}

fn read_number(path: &Path) -> Result<Option<i64>, Error> {
    Ok(read_optional(path)?.and_then(|text| text.trim().parse().ok()))
}

/// Returns `None` if the cgroup is removed before or during the read.
fn read_optional(path: &Path) -> Result<Option<String>, Error> {
    match fs::read_to_string(path) {
        Ok(text) => Ok(Some(text)),
        Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ENODEV)) => Ok(None),
        Err(error) => Err(error).context(|| format!("read {}", path.display())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_usage_omits_missing_counters() {
        let root = tempfile::tempdir().unwrap();
        let v2 = CgroupLayout::V2 { root: root.path().to_owned() };
        let usage = |cpu, peak| ExitUsage { cpu_microseconds: cpu, peak_memory_bytes: peak };
        assert_eq!(read_at_exit(&CgroupLayout::Absent, "/"), usage(None, None));
        fs::write(root.path().join("cpu.stat"), "usage_usec 30\nuser_usec 20\n").unwrap();
        assert_eq!(read_at_exit(&v2, "/"), usage(Some(30), None));
        fs::write(root.path().join("memory.peak"), "4096\n").unwrap();
        assert_eq!(read_at_exit(&v2, "/"), usage(Some(30), Some(4096)));
    }

    #[test]
    fn reads_live_counters_of_both_versions() {
        let root = tempfile::tempdir().unwrap();
        for (file, text) in [
            ("cpuacct.usage", "5000\n"),
            ("cpu.stat", "usage_usec 7\n"),
            ("memory.usage_in_bytes", "100\n"),
            ("memory.current", "200\n"),
            ("memory.stat", "inactive_file 20\ntotal_inactive_file 30\n"),
        ] {
            fs::write(root.path().join(file), text).unwrap();
        }
        let controllers =
            ["cpuacct", "memory"].map(|name| (name.to_owned(), root.path().to_owned())).into();
        for (layout, cpu, memory) in [
            (CgroupLayout::V1 { controllers }, Some(5), Some(70)),
            (CgroupLayout::V2 { root: root.path().to_owned() }, Some(7), Some(180)),
            (CgroupLayout::Absent, None, None),
        ] {
            assert_eq!(read_cpu_microseconds(&layout, "/"), cpu);
            assert_eq!(read_working_set(&layout, "/").unwrap(), memory);
        }
    }

    #[test]
    fn parses_memory_stat_fields() {
        let statistics = "inactive_file 7\ntotal_inactive_file 4096\ntotal_active_file 1\n";
        assert_eq!(
            (
                parse_stat_field(statistics, "total_inactive_file"),
                parse_stat_field(statistics, "inactive_file"),
                parse_stat_field(statistics, "absent")
            ),
            (4096, 7, 0)
        );
    }
}
