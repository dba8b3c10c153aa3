//! Reads the memory usage and process count of sandboxes from their cgroups.
//!
//! A cgroup that disappears during a read yields `None` rather than an error.

use std::{collections::BTreeMap, fs, path::Path};

use super::CgroupLayout;
use crate::{
    Error, SandboxUsage,
    error::Context as _,
    linux::{RuntimeState, containers},
};

/// Returns a sandbox's usage, or `None` if it does not exist or has no memory accounting.
pub(in crate::linux) fn read_sandbox(
    shared: &RuntimeState,
    sandbox: &str,
) -> Result<Option<SandboxUsage>, Error> {
    let directories = &shared.directories;
    let Some(total) = read_cgroup(&shared.layout, &directories.cgroup_sandbox(sandbox))? else {
        return Ok(None);
    };
    let mut per_container = BTreeMap::new();
    for id in containers::list_names(&directories.containers(sandbox)?)? {
        if let Some(bytes) =
            read_working_set(&shared.layout, &directories.cgroup_container(sandbox, &id))?
            && let Ok(container) = shared.find_container(&id)
        {
            // At most one attempt of a container is running.
            *per_container.entry(container.intent.spec.name).or_default() += bytes;
        }
    }
    // The sum can exceed the total because the reads are not atomic and the kernel batches charges.
    let memory_bytes = total.memory_bytes.max(per_container.values().sum());
    Ok(Some(SandboxUsage { memory_bytes, containers: per_container, ..total }))
}

/// Returns a Pod cgroup's total usage, or `None` if it does not exist or has no memory accounting.
///
/// # Errors
///
/// Fails if a cgroup file cannot be read.
pub fn read_cgroup(layout: &CgroupLayout, path: &str) -> Result<Option<SandboxUsage>, Error> {
    let Some(memory_bytes) = read_working_set(layout, path)? else { return Ok(None) };
    let processes = match layout.directory("pids", path) {
        Some(directory) => read_number(&directory.join("pids.current"))?.unwrap_or(0),
        None => 0,
    };
    Ok(Some(SandboxUsage { processes, memory_bytes, containers: BTreeMap::new() }))
}

/// Returns the charged memory minus inactive file pages, in bytes.
fn read_working_set(layout: &CgroupLayout, path: &str) -> Result<Option<i64>, Error> {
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
    use super::parse_stat_field;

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
