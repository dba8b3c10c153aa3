//! What a runtime root has on the machine outside of its directory: mounts, cgroups, interfaces, processes.
//!
//! In: its names. Out: a line for each thing. Never: changes anything; sees what belongs to another root.

use std::{fs, path::PathBuf};

use super::directories::Directories;

const CGROUPS: &str = "/sys/fs/cgroup";

/// Whatever is there at this moment; nothing after `close_empty`.
pub fn of(directories: &Directories) -> Vec<String> {
    let root = directories.root().display().to_string();
    let mut found = Vec::new();
    let mounts = crate::mounts::text().unwrap_or_default();
    found.extend(mounts.lines().filter(|line| line.contains(&root)).map(|line| format!("mount {line}")));
    // Version 1 has a hierarchy for each controller, version 2 only the top.
    let hierarchies = entries(CGROUPS).map(|entry| entry.path()).chain([PathBuf::from(CGROUPS)]);
    for hierarchy in hierarchies {
        for cgroup in [directories.cgroup_root(), directories.cgroup_shared()] {
            let path = hierarchy.join(cgroup.trim_start_matches('/'));
            if path.exists() {
                found.push(format!("cgroup {}", path.display()));
            }
        }
    }
    let bridge = directories.bridge();
    // Not /sys/class/net, which shows one that is being taken down a moment longer.
    let devices = fs::read_to_string("/proc/net/dev").unwrap_or_default();
    let interfaces = devices.lines().filter_map(|line| line.split_once(':')).map(|(name, _)| name.trim());
    found.extend(interfaces.filter(|name| *name == bridge || directories.is_veth(name)).map(|name| format!("interface {name}")));
    for process in entries("/proc") {
        // Shims write to the log of the spawner that they were forked from; a container's first process names nothing of ours once it runs.
        let log = fs::read_link(process.path().join("fd/2")).is_ok_and(|log| log.starts_with(directories.root()));
        let arguments = fs::read(process.path().join("cmdline")).unwrap_or_default();
        if log || String::from_utf8_lossy(&arguments).contains(&root) {
            let arguments = String::from_utf8_lossy(&arguments).replace('\0', " ");
            found.push(format!("process {} {arguments}", process.file_name().display()));
        }
    }
    found
}

fn entries(directory: &str) -> impl Iterator<Item = fs::DirEntry> {
    fs::read_dir(directory).into_iter().flatten().flatten()
}
