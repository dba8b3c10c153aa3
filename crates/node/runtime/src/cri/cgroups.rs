//! Cleans up the Pod cgroups that a CRI runtime creates in hierarchies this crate does not use.

use std::{fs, path::Path};

use crate::mounts;

/// Removes the Pod's cgroup and its per-data-directory parent from every hierarchy where they are
/// empty. Blocks briefly.
pub fn remove_empty(cgroup: &str) {
    let hierarchies = mounts::list()
        .unwrap_or_default()
        .into_iter()
        .filter(|mount| matches!(&*mount.kind, "cgroup" | "cgroup2"));
    for hierarchy in hierarchies {
        for path in Path::new(cgroup.trim_start_matches('/')).ancestors().take(2) {
            // Missing and busy cgroups are expected.
            let _ = fs::remove_dir(hierarchy.mount_point.join(path));
        }
    }
}
