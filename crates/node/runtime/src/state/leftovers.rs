//! Lists the host resources that belong to a runtime root: mounts, cgroups, interfaces and
//! processes.

use std::{fs, path::PathBuf};

use super::directories::Directories;

const CGROUPS: &str = "/sys/fs/cgroup";

/// Returns one line per resource. The list is empty after `close_empty`.
pub fn list(directories: &Directories) -> Vec<String> {
    let root = directories.root().display().to_string();
    let mut leftovers = Vec::new();
    let mounts = crate::mounts::read_mountinfo().unwrap_or_default();
    leftovers.extend(
        mounts.lines().filter(|line| line.contains(&root)).map(|line| format!("mount {line}")),
    );
    // Cgroup v1 has a hierarchy per controller, while v2 is mounted at the top.
    let hierarchies =
        list_entries(CGROUPS).map(|entry| entry.path()).chain([PathBuf::from(CGROUPS)]);
    for hierarchy in hierarchies {
        for cgroup in [directories.cgroup_root(), directories.cgroup_shared()] {
            let path = hierarchy.join(cgroup.trim_start_matches('/'));
            if path.exists() {
                leftovers.push(format!("cgroup {}", path.display()));
            }
        }
    }
    let bridge = directories.bridge();
    // Avoid `/sys/class/net`, which briefly keeps listing deleted interfaces.
    let devices = fs::read_to_string("/proc/net/dev").unwrap_or_default();
    let interfaces =
        devices.lines().filter_map(|line| line.split_once(':')).map(|(name, _)| name.trim());
    leftovers.extend(
        interfaces
            .filter(|name| *name == bridge || directories.is_veth(name))
            .map(|name| format!("interface {name}")),
    );
    for process in list_entries("/proc") {
        // Shims are identified by their stderr, the spawner's log. Container processes have no such
        // marker.
        let is_shim = fs::read_link(process.path().join("fd/2"))
            .is_ok_and(|log| log.starts_with(directories.root()));
        let arguments = fs::read(process.path().join("cmdline")).unwrap_or_default();
        if is_shim || String::from_utf8_lossy(&arguments).contains(&root) {
            let arguments = String::from_utf8_lossy(&arguments).replace('\0', " ");
            leftovers.push(format!("process {} {arguments}", process.file_name().display()));
        }
    }
    leftovers
}

fn list_entries(directory: &str) -> impl Iterator<Item = fs::DirEntry> {
    fs::read_dir(directory).into_iter().flatten().flatten()
}
