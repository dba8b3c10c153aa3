//! Creates, limits, kills and removes cgroups.
//!
//! The runtime's cgroups live under `/piecework/<root>` and `/piecework/<root>.shared`, inside any
//! cgroup that confines this process. Killing waits on pidfds instead of polling for an empty
//! cgroup.

use std::{
    collections::{BTreeSet, VecDeque},
    fs::{self, File},
    io,
    os::fd::{AsFd, OwnedFd},
    path::{Path, PathBuf},
    sync::LazyLock,
};

use super::{CgroupLayout, device_filter, huge_pages, v2};
use crate::{
    Error, Resources,
    error::Context as _,
    host::{
        cgroup::{self, allocation::EnclosingCgroups},
        confinement::{self, DeviceRule},
        privileges, process,
    },
    pids,
};

/// Kill rounds before giving up. Each round kills the processes forked during the previous one.
const MAX_KILL_ROUNDS: usize = 32;
/// A round waits only for this many of the last processes it killed, because each needs a pidfd.
const MAX_AWAITED_PIDFDS: usize = 512;
/// How long to wait for a killed process, which may be in uninterruptible I/O.
const KILL_TIMEOUT_MS: u16 = 5_000;

/// The file that lists a cgroup's processes.
pub(crate) const CGROUP_PROCS: &str = "cgroup.procs";

/// Detects the host's cgroup layout.
///
/// # Errors
///
/// Fails if the mount table cannot be read or, when running as root, no cgroup filesystem is
/// mounted.
pub fn detect() -> Result<CgroupLayout, Error> {
    let mounts = crate::mounts::read_mountinfo().context(|| "read /proc/self/mountinfo".into())?;
    let mut layout = match cgroup::parse_layout(&mounts) {
        layout if privileges::is_restricted() => {
            Ok(layout.map_or(CgroupLayout::Absent, restrict_to_delegated))
        }
        Some(layout) => Ok(drop_read_only_hierarchies(layout)),
        None => Err(Error::Unsupported(
            "no cgroup filesystem is mounted: mount cgroup2 at /sys/fs/cgroup so that container \
             limits can be enforced"
                .into(),
        )),
    }?;
    EnclosingCgroups::parse_own(&mounts).confine(&mut layout);
    Ok(layout)
}

/// Drops optional v1 hierarchies that are read-only, as they may be when the host is itself a
/// container.
fn drop_read_only_hierarchies(layout: CgroupLayout) -> CgroupLayout {
    match layout {
        CgroupLayout::V1 { mut controllers } => {
            let writable =
                |path: &Path| rustix::fs::access(path, rustix::fs::Access::WRITE_OK).is_ok();
            controllers.retain(|name, root| {
                cgroup::is_per_container(name) || name == "devices" || writable(root)
            });
            CgroupLayout::V1 { controllers }
        }
        layout => layout,
    }
}

/// Restricts the layout to the subtree delegated to this process or its user, if any, for rootless
/// mode.
pub(crate) fn restrict_to_delegated(layout: CgroupLayout) -> CgroupLayout {
    let is_writable = |path: &Path| rustix::fs::access(path, rustix::fs::Access::WRITE_OK).is_ok();
    match layout {
        CgroupLayout::V2 { root } => {
            let memberships = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
            let directory = v2::find_delegation_root(
                &root,
                cgroup::parse_original_v2_path(&memberships),
                |directory| is_writable(directory) && is_writable(&directory.join(CGROUP_PROCS)),
            );
            directory.map_or(CgroupLayout::Absent, |root| CgroupLayout::V2 { root })
        }
        CgroupLayout::V1 { mut controllers } => {
            let total = controllers.keys().filter(|name| cgroup::is_per_container(name)).count();
            controllers.retain(|_, root| is_writable(root));
            let remaining =
                controllers.keys().filter(|name| cgroup::is_per_container(name)).count();
            if total > 0 && remaining == total {
                CgroupLayout::V1 { controllers }
            } else {
                CgroupLayout::Absent
            }
        }
        CgroupLayout::Absent => CgroupLayout::Absent,
    }
}

/// Enables the v2 controllers for `top`, the parent of all sandbox cgroups. Call this before
/// creating any.
///
/// # Errors
///
/// Fails if a cgroup cannot be created or processes cannot be moved out of the root.
pub fn prepare(layout: &CgroupLayout, top: &str) -> Result<(), Error> {
    let CgroupLayout::V2 { root } = layout else { return Ok(()) };
    v2::prepare(root, &root.join(top.trim_start_matches('/')))
}

/// Creates a cgroup and its parents, skipping shared v1 hierarchies.
pub fn create(layout: &CgroupLayout, path: &str) -> Result<(), Error> {
    create_for(layout, path, |controller| !layout.is_shared(controller))
}

/// Like [`create`], and also enables controllers for child cgroups.
pub fn create_parent(layout: &CgroupLayout, path: &str) -> Result<(), Error> {
    create(layout, path)?;
    if let CgroupLayout::V2 { root } = layout {
        // Do this even if the cgroup existed: its creator may have been killed before this step.
        v2::enable_controllers(root, &root.join(path.trim_start_matches('/')))?;
    }
    Ok(())
}

/// Gives the v2 cgroup `path` the controllers that only nested container engines and kubelets
/// need. Controllers that the host lacks or has not delegated are skipped.
pub fn enable_optional_controllers(layout: &CgroupLayout, path: &str) {
    enable_controllers_if_available(layout, path, &["+cpuset", "+io", "+hugetlb"]);
}

/// Enables v2 `controllers` in every ancestor of `path`.
pub(super) fn enable_controllers_if_available(
    layout: &CgroupLayout,
    path: &str,
    controllers: &[&str],
) {
    let CgroupLayout::V2 { root } = layout else { return };
    let mut parent = root.clone();
    for name in Path::new(path.trim_start_matches('/')) {
        for controller in controllers {
            let _ = fs::write(parent.join(v2::SUBTREE_CONTROL), controller);
        }
        parent.push(name);
    }
}

/// Clears `notify_on_release` on v1. Otherwise the kernel spawns the service manager's release
/// agent each time the cgroup becomes empty.
pub fn disable_release_agent(layout: &CgroupLayout, path: &str) {
    let CgroupLayout::V1 { .. } = layout else { return };
    for directory in layout.directories(path) {
        let _ = fs::write(directory.join("notify_on_release"), "0");
    }
}

/// Creates a cgroup and its parents, on v1 only for the controllers that `include` accepts.
pub fn create_for(
    layout: &CgroupLayout,
    path: &str,
    include: impl Fn(&str) -> bool,
) -> Result<(), Error> {
    match layout {
        CgroupLayout::Absent => {}
        CgroupLayout::V2 { root } => v2::create(root, &root.join(path.trim_start_matches('/')))?,
        CgroupLayout::V1 { controllers } => {
            for (name, root) in controllers.iter().filter(|(name, _)| include(name)) {
                create_with_parents(
                    root,
                    &root.join(path.trim_start_matches('/')),
                    name == "cpuset",
                )?;
            }
        }
    }
    Ok(())
}

/// Tries the leaf first, since the parents usually exist.
fn create_with_parents(root: &Path, directory: &Path, cpuset: bool) -> Result<(), Error> {
    match fs::create_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound && directory != root => {
            if let Some(parent) = directory.parent() {
                create_with_parents(root, parent, cpuset)?;
            }
            create_directory(directory)?;
        }
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
            return Err(error).context(|| format!("create cgroup {}", directory.display()));
        }
        _ => {}
    }
    if cpuset { inherit_cpuset(root, directory) } else { Ok(()) }
}

pub(crate) fn create_directory(path: &Path) -> Result<(), Error> {
    match fs::create_dir(path) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
            Err(error).context(|| format!("create cgroup {}", path.display()))
        }
        _ => Ok(()),
    }
}

/// Copies the parent's CPUs and memory nodes. Without `cgroup.clone_children`, a new v1 cpuset is
/// empty and cannot be joined.
fn inherit_cpuset(root: &Path, directory: &Path) -> Result<(), Error> {
    let Some(parent) = directory.parent().filter(|_| directory != root) else { return Ok(()) };
    let mut filled = false;
    for file in ["cpuset.cpus", "cpuset.mems"] {
        let step = || format!("set {}", directory.join(file).display());
        if fs::read_to_string(directory.join(file)).context(step)?.trim().is_empty() {
            if !filled {
                // A crash may have left the parent empty.
                inherit_cpuset(root, parent)?;
            }
            let value = fs::read_to_string(parent.join(file)).context(step)?;
            fs::write(directory.join(file), value.trim()).context(step)?;
            filled = true;
        }
    }
    if filled {
        let file = directory.join("cgroup.clone_children");
        fs::write(&file, "1").context(|| format!("write 1 to {}", file.display()))?;
    }
    Ok(())
}

/// Opens the v2 cgroup for `CLONE_INTO_CGROUP`, which avoids the migration delay described at
/// [`move_self`]. `path` maps controllers to cgroup paths.
pub fn open_clone_target<'a>(
    layout: &CgroupLayout,
    path: impl Fn(&str) -> Option<&'a str>,
) -> Result<Option<File>, Error> {
    let (Some(root), Some(path)) = (layout.unified_root(), path(cgroup::UNIFIED)) else {
        return Ok(None);
    };
    let directory = root.join(path.trim_start_matches('/'));
    File::open(&directory).map(Some).context(|| format!("open cgroup {}", directory.display()))
}

/// Moves the calling single-threaded process into the v1 cgroup that `path` returns for each
/// controller.
///
/// Writing 0 to `tasks` moves only the calling thread. Every other method waits for an RCU grace
/// period (about 15 ms) while holding the global cgroup lock.
pub fn move_self<'a>(
    layout: &CgroupLayout,
    path: impl Fn(&str) -> Option<&'a str>,
) -> Result<(), Error> {
    let CgroupLayout::V1 { controllers } = layout else { return Ok(()) };
    let mut joined_roots = BTreeSet::new();
    for (name, root) in controllers.iter().filter(|(name, _)| *name != cgroup::UNIFIED) {
        let Some(path) = path(name) else { continue };
        if joined_roots.insert(root) {
            let tasks = root.join(path.trim_start_matches('/')).join("tasks");
            fs::write(&tasks, "0").context(|| format!("write 0 to {}", tasks.display()))?;
        }
    }
    Ok(())
}

/// Restricts the cgroup to `confinement::build_device_rules` and the `allocated` devices. Returns
/// `false` if the host cannot do that.
///
/// On v1, processes in the cgroup keep uninterrupted access to devices that remain allowed.
///
/// # Errors
///
/// Fails if the v1 device files cannot be read or written, or the v2 filter is rejected.
pub fn restrict_devices(
    layout: &CgroupLayout,
    path: &str,
    allocated: &[DeviceRule],
) -> Result<bool, Error> {
    if let CgroupLayout::V2 { root } = layout {
        return device_filter::attach(&root.join(path.trim_start_matches('/')), allocated)
            .context(|| format!("load the device filter of cgroup {path}"));
    }
    let Some(directory) = layout.directory("devices", path) else { return Ok(false) };
    let rules: Vec<String> = confinement::build_device_rules()
        .iter()
        .chain(allocated)
        .map(ToString::to_string)
        .collect();
    let list = directory.join("devices.list");
    let list = fs::read_to_string(&list).context(|| format!("read {}", list.display()))?;
    for (file, rule) in diff_device_rules(&list, &rules) {
        let file = directory.join(file);
        fs::write(&file, rule).context(|| format!("write {rule} to {}", file.display()))?;
    }
    Ok(true)
}

/// Denies the cgroup these devices and no others. Returns `false` if the host cannot do that.
///
/// # Errors
///
/// Fails if a v1 rule cannot be written, or the v2 filter is rejected.
pub fn deny_devices(
    layout: &CgroupLayout,
    path: &str,
    rules: &[DeviceRule],
) -> Result<bool, Error> {
    let step = || format!("restrict the devices of cgroup {path}");
    let directory = layout.directory("devices", path).filter(|_| !privileges::is_restricted());
    let Some(directory) = directory else { return Ok(false) };
    if let CgroupLayout::V2 { .. } = layout {
        return device_filter::attach_denylist(&directory, rules).context(step);
    }
    for rule in rules {
        fs::write(directory.join("devices.deny"), rule.to_string()).context(step)?;
    }
    Ok(true)
}

/// Returns the `(file, rule)` writes that turn the allowlist `list` into `rules`.
fn diff_device_rules<'a>(list: &'a str, rules: &'a [String]) -> Vec<(&'static str, &'a str)> {
    let denied = list
        .lines()
        .filter(|line| !rules.iter().any(|rule| rule == line))
        .map(|line| ("devices.deny", line));
    let allowed =
        rules.iter().map(String::as_str).filter(|rule| !list.lines().any(|line| line == *rule));
    denied.chain(allowed.map(|rule| ("devices.allow", rule))).collect()
}

/// Applies resource limits. `leaf` is true for a container's cgroup.
///
/// # Errors
///
/// Fails if a write fails or, when running as root, a required controller is missing.
pub fn apply_limits(
    layout: &CgroupLayout,
    path: &str,
    resources: &Resources,
    leaf: bool,
) -> Result<(), Error> {
    huge_pages::apply_limits(layout, path, &resources.huge_page_limits)?;
    for limit in layout.build_limit_files(resources, leaf) {
        if let Some(directory) = layout.directory(limit.controller, path) {
            let file = directory.join(limit.file);
            match fs::write(&file, &limit.value) {
                // A missing file would be reported as a misleading permission error.
                Err(_) if directory.exists() && !file.exists() => {}
                result => {
                    result.context(|| format!("write {} to {}", limit.value, file.display()))?;
                    continue;
                }
            }
        }
        // In rootless mode, `list_missing_controllers` reports controllers that are not delegated.
        if !limit.optional && !privileges::is_restricted() {
            return Err(Error::Unsupported(format!(
                "no {} cgroup controller is available to Pods, but {} requires it: enable it or \
                 remove the limit",
                limit.controller, limit.file
            )));
        }
    }
    Ok(())
}

/// Applies a sandbox's limits, and the PID limit of `top`, the cgroup of all Pods, which may also
/// be new.
///
/// # Errors
///
/// See [`apply_limits`].
pub fn apply_sandbox_limits(
    layout: &CgroupLayout,
    top: &str,
    path: &str,
    resources: &Resources,
) -> Result<(), Error> {
    static POD_PIDS_LIMIT: LazyLock<Option<i64>> = LazyLock::new(pids::compute_pod_limit);
    let all_pods = Resources { pids_limit: *POD_PIDS_LIMIT, ..Resources::default() };
    // Best effort, since the Pod did not request this limit.
    let _ = apply_limits(layout, top, &all_pods, false);
    huge_pages::deny_unrequested(layout, path, &resources.huge_page_limits)?;
    apply_limits(layout, path, resources, false)
}

/// Returns which of the `cpu` and `memory` controllers are not delegated in rootless mode.
pub fn list_missing_controllers(layout: &CgroupLayout) -> Vec<&'static str> {
    let available = match layout {
        CgroupLayout::Absent => String::new(),
        CgroupLayout::V2 { root } if privileges::is_restricted() => {
            fs::read_to_string(root.join("cgroup.controllers")).unwrap_or_default()
        }
        _ => return Vec::new(),
    };
    let is_missing = |name: &&str| available.split_whitespace().all(|listed| listed != *name);
    ["cpu", "memory"].into_iter().filter(is_missing).collect()
}

/// Returns the cgroup's OOM kill count.
pub fn read_oom_kills(layout: &CgroupLayout, path: &str) -> u64 {
    layout
        .oom_file(path)
        .and_then(|file| fs::read_to_string(file).ok())
        .map_or(0, |content| cgroup::parse_oom_kills(&content))
}

/// Kills all processes in the cgroup and its descendants, and waits for them to exit.
///
/// # Errors
///
/// Fails if a process cannot be signaled or survives all kill rounds.
pub fn kill(layout: &CgroupLayout, path: &str) -> Result<(), Error> {
    for _ in 0..MAX_KILL_ROUNDS {
        let Some(pidfds) = send_sigkill(layout, path)? else { return Ok(()) };
        for pidfd in &pidfds {
            process::wait_exit_blocking(pidfd.as_fd(), KILL_TIMEOUT_MS)
                .context(|| format!("wait for processes of cgroup {path}"))?;
        }
    }
    Err(Error::Failed(format!("failed to kill all processes in cgroup {path}")))
}

/// Sends SIGKILL to all processes in the cgroup and its descendants. Returns pidfds for the last
/// ones, or `None` if it was empty.
pub fn send_sigkill(layout: &CgroupLayout, path: &str) -> Result<Option<VecDeque<OwnedFd>>, Error> {
    let mut pids = BTreeSet::new();
    for directory in layout.directories(path) {
        collect_processes(&directory, &mut pids);
    }
    if pids.is_empty() {
        return Ok(None);
    }
    let mut pidfds = VecDeque::new();
    for pidfd in pids.into_iter().filter_map(|pid| process::pidfd_open(pid).ok()) {
        process::send_signal(pidfd.as_fd(), libc::SIGKILL)
            .context(|| format!("kill processes of cgroup {path}"))?;
        if pidfds.len() == MAX_AWAITED_PIDFDS {
            pidfds.pop_front();
        }
        pidfds.push_back(pidfd);
    }
    Ok(Some(pidfds))
}

pub(crate) fn collect_processes(directory: &Path, pids: &mut BTreeSet<i32>) {
    if let Ok(content) = fs::read_to_string(directory.join(CGROUP_PROCS)) {
        // PID 0 denotes a process outside our PID namespace.
        pids.extend(
            content.lines().filter_map(|line| line.parse::<i32>().ok()).filter(|pid| *pid > 0),
        );
    }
    for child in list_children(directory) {
        collect_processes(&child, pids);
    }
}

/// Removes an empty cgroup and its descendants, if they exist.
///
/// # Errors
///
/// Fails if a cgroup cannot be removed, for example because it has processes.
pub fn remove(layout: &CgroupLayout, path: &str) -> Result<(), Error> {
    for directory in layout.directories(path) {
        remove_directory(&directory)
            .context(|| format!("remove cgroup {}", directory.display()))?;
    }
    Ok(())
}

/// Removes an exited container's cgroup, killing any privileged process that escaped the PID
/// namespace.
///
/// # Errors
///
/// See [`kill`] and [`remove`].
pub fn discard(layout: &CgroupLayout, path: &str) -> Result<(), Error> {
    discard_for(layout, path, |_| true)
}

/// Like [`discard`], for a v1 cgroup that exists only for the controllers that `include` accepts.
///
/// # Errors
///
/// See [`kill`] and [`remove`].
pub fn discard_for(
    layout: &CgroupLayout,
    path: &str,
    include: impl Fn(&str) -> bool,
) -> Result<(), Error> {
    let directories = match layout {
        CgroupLayout::V1 { controllers } => controllers
            .keys()
            .filter(|name| include(name))
            .filter_map(|name| layout.directory(name, path))
            .collect(),
        _ => layout.directories(path),
    };
    let removed = directories.iter().try_for_each(|directory| match fs::remove_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    });
    if removed.is_ok() {
        return Ok(());
    }
    kill(layout, path)?;
    remove(layout, path)
}

fn remove_directory(directory: &Path) -> io::Result<()> {
    match fs::remove_dir(directory) {
        Err(error) if error.raw_os_error() == Some(libc::EBUSY) => {
            for child in list_children(directory) {
                remove_directory(&child)?;
            }
            fs::remove_dir(directory)
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// Returns the directories of the child cgroups.
pub fn list_children(directory: &Path) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(directory) else { return Vec::new() };
    entries
        .flatten()
        .filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()))
        .map(|entry| entry.path())
        .collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    #[ignore = "requires root"]
    fn error_names_the_missing_controller() {
        // Like cgroupfs, sysfs does not allow creating files.
        let layout = CgroupLayout::V2 { root: "/sys".into() };
        let resources = Resources { memory_limit_bytes: Some(1 << 20), ..Resources::default() };
        let error = apply_limits(&layout, "/kernel", &resources, false).unwrap_err().to_string();
        assert!(
            error.contains("no memory cgroup controller") && error.contains("memory.max"),
            "{error}"
        );
        apply_limits(&layout, "/kernel", &Resources::default(), true).unwrap();
    }

    #[test]
    fn devices_that_stay_allowed_are_not_touched() {
        let rules = ["c *:* m", "c 1:3 rwm"].map(str::to_owned);
        let rows: [(&str, &[(&str, &str)]); 4] = [
            // A new cgroup.
            (
                "a *:* rwm\n",
                &[
                    ("devices.deny", "a *:* rwm"),
                    ("devices.allow", "c *:* m"),
                    ("devices.allow", "c 1:3 rwm"),
                ],
            ),
            // The creator was killed halfway through.
            ("c *:* m\n", &[("devices.allow", "c 1:3 rwm")]),
            ("c *:* m\nc 1:3 rwm\n", &[]),
            // Left by a version with different rules.
            ("c 1:5 rwm\nc *:* m\nc 1:3 rwm\n", &[("devices.deny", "c 1:5 rwm")]),
        ];
        for (list, expected) in rows {
            assert_eq!(diff_device_rules(list, &rules), expected, "{list}");
        }
    }
}
