//! What sandboxes use at this moment, as their cgroups count it.
//!
//! In: cgroup files. Out: bytes of memory and numbers of processes. Never: an error for a cgroup that has just gone (it uses nothing).

use std::{collections::BTreeMap, fs, path::Path};

use super::Layout;
use crate::{
    Error, SandboxUsage,
    error::Context as _,
    linux::{Shared, containers},
};

/// `None`: there is no such sandbox, or its cgroup does not count.
pub(in crate::linux) fn of_sandbox(shared: &Shared, sandbox: &str) -> Result<Option<SandboxUsage>, Error> {
    let directories = &shared.directories;
    let Some(whole) = of_cgroup(&shared.layout, &directories.cgroup_sandbox(sandbox))? else { return Ok(None) };
    let mut each = BTreeMap::new();
    for id in containers::names(&directories.containers(sandbox)?)? {
        if let Some(bytes) = memory(&shared.layout, &directories.cgroup_container(sandbox, &id))?
            && let Ok(place) = shared.place(&id)
        {
            // Of several runs of one container one runs.
            *each.entry(place.intent.spec.name).or_default() += bytes;
        }
    }
    // Read one after the other, and the kernel counts in steps.
    let memory_bytes = whole.memory_bytes.max(each.values().sum());
    Ok(Some(SandboxUsage { memory_bytes, containers: each, ..whole }))
}

/// The same of a Pod's cgroup, without its containers. `None`: it is not there, or does not count.
pub fn of_cgroup(layout: &Layout, path: &str) -> Result<Option<SandboxUsage>, Error> {
    let Some(memory_bytes) = memory(layout, path)? else { return Ok(None) };
    let processes = match layout.directory("pids", path) {
        Some(directory) => number(&directory.join("pids.current"))?.unwrap_or(0),
        None => 0,
    };
    Ok(Some(SandboxUsage { processes, memory_bytes, containers: BTreeMap::new() }))
}

/// The working set: what is charged, without pages of files that nobody has used for long.
fn memory(layout: &Layout, path: &str) -> Result<Option<i64>, Error> {
    let Some(directory) = layout.directory("memory", path) else { return Ok(None) };
    let (total, inactive) = match layout {
        Layout::V2 { .. } => ("memory.current", "inactive_file"),
        Layout::V1 { .. } | Layout::Absent => ("memory.usage_in_bytes", "total_inactive_file"),
    };
    let Some(used) = number(&directory.join(total))? else { return Ok(None) };
    let statistics = text(&directory.join("memory.stat"))?.unwrap_or_default();
    Ok(Some(used.saturating_sub(field(&statistics, inactive)).max(0)))
}

fn field(statistics: &str, name: &str) -> i64 {
    let line = statistics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    line.and_then(|number| number.trim().parse().ok()).unwrap_or(0)
}

fn number(path: &Path) -> Result<Option<i64>, Error> {
    Ok(text(path)?.and_then(|text| text.trim().parse().ok()))
}

/// None: the cgroup is gone, also while it is read.
fn text(path: &Path) -> Result<Option<String>, Error> {
    match fs::read_to_string(path) {
        Ok(text) => Ok(Some(text)),
        Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ENODEV)) => Ok(None),
        Err(error) => Err(error).context(|| format!("read {}", path.display())),
    }
}

#[cfg(test)]
mod tests {
    use super::field;

    #[test]
    fn fields_of_statistics() {
        let statistics = "inactive_file 7\ntotal_inactive_file 4096\ntotal_active_file 1\n";
        assert_eq!(
            (field(statistics, "total_inactive_file"), field(statistics, "inactive_file"), field(statistics, "absent")),
            (4096, 7, 0)
        );
    }
}
