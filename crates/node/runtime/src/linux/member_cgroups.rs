//! The cgroups that hold all Pods of one team member, between the root's cgroup and the Pods'.
//!
//! They outlive their Pods, so that files left in a tmpfs of the host still count for the member.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
};

use crate::{
    Error, Resources, SandboxUsage,
    host::cgroup::{CgroupLayout, hierarchy, usage},
    state::directories::Directories,
};

/// Followed by the UID, the name of a member's cgroup.
const NAME_PREFIX: &str = "member-";

/// Returns the cgroup of the member with this UID, or without one the cgroup of all Pods.
pub fn build_path(directories: &Directories, member: Option<u32>) -> String {
    let root = directories.cgroup_root();
    member.map_or(root.clone(), |uid| format!("{root}/{NAME_PREFIX}{uid}"))
}

/// Returns the UID if `name` is that of a member's cgroup.
pub fn parse_name(name: &str) -> Option<u32> {
    name.strip_prefix(NAME_PREFIX)?.parse().ok()
}

/// Returns the names of the children that the cgroup `path` has in any hierarchy.
pub fn list_child_names(layout: &CgroupLayout, path: &str) -> BTreeSet<String> {
    let parents = layout.directories(path);
    let children = parents.iter().flat_map(|parent| hierarchy::list_children(parent));
    children.filter_map(|child| Some(child.file_name()?.to_str()?.to_owned())).collect()
}

/// Returns the cgroup of a sandbox, which is known even if its record is gone. Blocks.
pub fn find_sandbox(layout: &CgroupLayout, directories: &Directories, id: &str) -> String {
    let exists = |path: &String| layout.directories(path).iter().any(|each| each.exists());
    let ordinary = directories.cgroup_sandbox(id);
    if exists(&ordinary) {
        return ordinary;
    }
    let names = list_child_names(layout, &directories.cgroup_root());
    let members = names.iter().filter_map(|name| parse_name(name));
    let mut paths = members.map(|uid| format!("{}/{id}", build_path(directories, Some(uid))));
    paths.find(exists).unwrap_or(ordinary)
}

/// Creates the cgroup `path` if it is missing, and changes its limits.
///
/// # Errors
///
/// Fails if a controller is missing, or on v1 if the memory in use exceeds the new limit.
pub fn set_limits(layout: &CgroupLayout, path: &str, resources: &Resources) -> Result<(), Error> {
    hierarchy::create_parent(layout, path)?;
    let without_memory = Resources { memory_limit_bytes: None, ..resources.clone() };
    hierarchy::apply_limits(layout, path, &without_memory, false)?;
    let memory_limit_bytes = resources.memory_limit_bytes;
    if let CgroupLayout::V1 { .. } = layout
        && let Some((directory, bytes)) = layout.directory("memory", path).zip(memory_limit_bytes)
    {
        // The limit with swap cannot be the lower one, so it goes first when both rise.
        let _ = fs::write(directory.join("memory.memsw.limit_in_bytes"), bytes.to_string());
    }
    let memory = Resources { memory_limit_bytes, ..Resources::default() };
    hierarchy::apply_limits(layout, path, &memory, false)
}

/// Implements [`crate::Runtime::usage_by_member`].
pub(crate) fn read_usage(
    layout: &CgroupLayout,
    directories: &Directories,
) -> Result<BTreeMap<Option<u32>, SandboxUsage>, Error> {
    let root = directories.cgroup_root();
    let mut totals = BTreeMap::<_, SandboxUsage>::new();
    for name in list_child_names(layout, &root) {
        let usage = usage::read_cgroup(layout, &format!("{root}/{name}"))?.unwrap_or_default();
        let total = totals.entry(parse_name(&name)).or_default();
        total.processes += usage.processes;
        total.memory_bytes += usage.memory_bytes;
        total.unreclaimable_bytes += usage.unreclaimable_bytes;
    }
    Ok(totals)
}
