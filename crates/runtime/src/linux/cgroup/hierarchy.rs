//! Making, limiting, emptying and removing cgroups.
//!
//! In: paths and limits chosen by `cgroup`. Out: directories under the cgroup mounts.
//! Never: touches a cgroup outside `/piecework/<root>` and `/piecework/<root>.shared`; never polls for a group to become empty.

use std::{
    collections::{BTreeSet, VecDeque},
    fs::{self, File},
    io,
    os::fd::{AsFd, OwnedFd},
    path::{Path, PathBuf},
    sync::LazyLock,
};

use super::{Layout, device_filter, v2};
use crate::{
    Error, Resources,
    error::Context as _,
    linux::{cgroup, process, rootless},
    pids,
    shim::confinement,
};

/// Rounds of killing before a cgroup counts as stuck: each round kills all that was forked during the one before.
const KILL_ROUNDS: usize = 32;
/// Of the processes that a round kills it waits for the last so many: each takes a file descriptor meanwhile.
const KILLED_PROCESSES_AWAITED: usize = 512;
/// How long one killed process may take to disappear, in milliseconds (uninterruptible I/O).
const KILLED_PROCESS_WAIT_MS: u16 = 5_000;

/// In every cgroup: who is in it.
pub(crate) const PROCESSES: &str = "cgroup.procs";

/// This machine's layout.
pub fn detect() -> Result<Layout, Error> {
    let mounts = crate::mounts::text().context(|| "read /proc/self/mountinfo".into())?;
    match cgroup::layout(&mounts) {
        layout if rootless::is_inside() => Ok(layout.map_or(Layout::Absent, delegated)),
        Some(layout) => Ok(usable(layout)),
        None => Err(Error::Unsupported(
            "no cgroup filesystem is mounted: mount cgroup2 at /sys/fs/cgroup, containers cannot be limited without it".into(),
        )),
    }
}

/// Without trees that nothing depends on and that cannot be written: a machine that is a container itself may see them read-only.
fn usable(layout: Layout) -> Layout {
    match layout {
        Layout::V1 { mut controllers } => {
            let writable = |path: &Path| nix::unistd::access(path, nix::unistd::AccessFlags::W_OK).is_ok();
            controllers.retain(|name, root| cgroup::is_own(name) || name == "devices" || writable(root));
            Layout::V1 { controllers }
        }
        layout => layout,
    }
}

/// What of it this process may change. Without root that is the cgroup which a service manager gave to it or to its user, if any.
fn delegated(layout: Layout) -> Layout {
    let mine = |path: &Path| nix::unistd::access(path, nix::unistd::AccessFlags::W_OK).is_ok();
    match layout {
        Layout::V2 { root } => {
            let memberships = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
            let place = v2::highest(&root, cgroup::own_v2(&memberships), |place| mine(place) && mine(&place.join(PROCESSES)));
            place.map_or(Layout::Absent, |root| Layout::V2 { root })
        }
        Layout::V1 { mut controllers } => {
            let all = controllers.keys().filter(|name| cgroup::is_own(name)).count();
            controllers.retain(|_, root| mine(root));
            let left = controllers.keys().filter(|name| cgroup::is_own(name)).count();
            if all > 0 && left == all { Layout::V1 { controllers } } else { Layout::Absent }
        }
        Layout::Absent => Layout::Absent,
    }
}

/// Sees to it that cgroups can have limits. Call it before the first one is made. `top`: the one above all sandboxes'.
pub fn prepare(layout: &Layout, top: &str) -> Result<(), Error> {
    let Layout::V2 { root } = layout else { return Ok(()) };
    v2::prepare(root, &root.join(top.trim_start_matches('/')))
}

/// Makes the cgroup with its parents, on v1 only for controllers that ordinary containers do not share one of.
pub fn create(layout: &Layout, path: &str) -> Result<(), Error> {
    create_for(layout, path, |controller| !layout.is_shared(controller))
}

/// The same for one that others will be made in.
pub fn create_parent(layout: &Layout, path: &str) -> Result<(), Error> {
    create(layout, path)?;
    if let Layout::V2 { root } = layout {
        // Also if it was there: whoever made it may have been killed right after that.
        v2::hand_down(root, &root.join(path.trim_start_matches('/')))?;
    }
    Ok(())
}

/// Gives the v2 cgroup `path` the controllers that only nested container engines and kubelets
/// need. Controllers that the host lacks or has not delegated are skipped.
pub fn enable_optional_controllers(layout: &Layout, path: &str) {
    let Layout::V2 { root } = layout else { return };
    let mut parent = root.clone();
    for name in Path::new(path.trim_start_matches('/')) {
        for controller in ["+cpuset", "+io", "+hugetlb"] {
            let _ = fs::write(parent.join(v2::CONTROLLERS), controller);
        }
        parent.push(name);
    }
}

/// A service manager has itself told when a cgroup of its v1 tree is empty, by a program that the kernel starts each time.
pub fn end_quietly(layout: &Layout, path: &str) {
    let Layout::V1 { .. } = layout else { return };
    for directory in layout.directories(path) {
        let _ = fs::write(directory.join("notify_on_release"), "0");
    }
}

/// Makes the cgroup with its parents, on v1 for these controllers.
pub fn create_for(layout: &Layout, path: &str, wanted: impl Fn(&str) -> bool) -> Result<(), Error> {
    match layout {
        Layout::Absent => {}
        Layout::V2 { root } => v2::create(root, &root.join(path.trim_start_matches('/')))?,
        Layout::V1 { controllers } => {
            for (name, root) in controllers.iter().filter(|(name, _)| wanted(name)) {
                make_with_parents(root, &root.join(path.trim_start_matches('/')), name == "cpuset")?;
            }
        }
    }
    Ok(())
}

/// The deepest one first: its parents are there nearly always.
fn make_with_parents(root: &Path, directory: &Path, cpuset: bool) -> Result<(), Error> {
    match fs::create_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound && directory != root => {
            if let Some(parent) = directory.parent() {
                make_with_parents(root, parent, cpuset)?;
            }
            make_directory(directory)?;
        }
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
            return Err(error).context(|| format!("make cgroup {}", directory.display()));
        }
        _ => {}
    }
    if cpuset { inherit_cpuset(root, directory) } else { Ok(()) }
}

pub(crate) fn make_directory(path: &Path) -> Result<(), Error> {
    match fs::create_dir(path) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error).context(|| format!("make cgroup {}", path.display())),
        _ => Ok(()),
    }
}

/// A new v1 cpuset is empty, and no process can enter it then, unless its parent was told that children start as copies.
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

/// The cgroup of the v2 tree that a process has to be made in: entering it later would wait as `move_self` says. `path` is what that takes.
pub fn birthplace<'a>(layout: &Layout, path: impl Fn(&str) -> Option<&'a str>) -> Result<Option<File>, Error> {
    let (Some(root), Some(path)) = (layout.unified_root(), path(cgroup::UNIFIED)) else { return Ok(None) };
    let place = root.join(path.trim_start_matches('/'));
    File::open(&place).map(Some).context(|| format!("open cgroup {}", place.display()))
}

/// Moves the calling process, which has one thread, into the v1 cgroups that `path` gives for each controller. Writing 0 to `tasks` moves
/// just the calling thread; any other way of moving waits for an RCU grace period with all cgroups of the machine locked (measured: 15 ms).
pub fn move_self<'a>(layout: &Layout, path: impl Fn(&str) -> Option<&'a str>) -> Result<(), Error> {
    let Layout::V1 { controllers } = layout else { return Ok(()) };
    let mut done = BTreeSet::new();
    for (name, root) in controllers.iter().filter(|(name, _)| *name != cgroup::UNIFIED) {
        let Some(path) = path(name) else { continue };
        if done.insert(root) {
            let tasks = root.join(path.trim_start_matches('/')).join("tasks");
            fs::write(&tasks, "0").context(|| format!("write 0 to {}", tasks.display()))?;
        }
    }
    Ok(())
}

/// Allows what `confinement::device_rules` says and nothing else; whether this machine can do that. On v1 whoever is inside already keeps
/// what stays allowed throughout.
pub fn restrict_devices(layout: &Layout, path: &str) -> Result<bool, Error> {
    if let Layout::V2 { root } = layout {
        return Ok(device_filter::attach(&root.join(path.trim_start_matches('/'))));
    }
    let Some(directory) = layout.directory("devices", path) else { return Ok(false) };
    let rules: Vec<String> = confinement::device_rules().iter().map(ToString::to_string).collect();
    let list = directory.join("devices.list");
    let list = fs::read_to_string(&list).context(|| format!("read {}", list.display()))?;
    for (file, rule) in device_changes(&list, &rules) {
        let file = directory.join(file);
        fs::write(&file, rule).context(|| format!("write {rule} to {}", file.display()))?;
    }
    Ok(true)
}

/// What to write to which file, so that a cgroup that allows the lines of `list` allows `rules`.
fn device_changes<'a>(list: &'a str, rules: &'a [String]) -> Vec<(&'static str, &'a str)> {
    let refused = list.lines().filter(|line| !rules.iter().any(|rule| rule == line)).map(|line| ("devices.deny", line));
    let allowed = rules.iter().map(String::as_str).filter(|rule| !list.lines().any(|line| line == *rule));
    refused.chain(allowed.map(|rule| ("devices.allow", rule))).collect()
}

/// Writes the limits. `leaf`: a container's cgroup.
pub fn limit(layout: &Layout, path: &str, resources: &Resources, leaf: bool) -> Result<(), Error> {
    for limit in layout.limit_files(resources, leaf) {
        if let Some(directory) = layout.directory(limit.controller, path) {
            let file = directory.join(limit.file);
            match fs::write(&file, &limit.value) {
                // The kernel would say that it is forbidden.
                Err(_) if directory.exists() && !file.exists() => {}
                result => {
                    result.context(|| format!("write {} to {}", limit.value, file.display()))?;
                    continue;
                }
            }
        }
        // What was not delegated is told of by `missing`.
        if !limit.optional && !rootless::is_inside() {
            return Err(Error::Unsupported(format!(
                "Pods have no {} cgroup controller on this machine, which {} needs: enable it or remove the limit",
                limit.controller, limit.file
            )));
        }
    }
    Ok(())
}

/// Writes the limits of a sandbox's cgroup, and that of all sandboxes together: the cgroup above may be new too.
pub fn limit_sandbox(layout: &Layout, path: &str, resources: &Resources) -> Result<(), Error> {
    static FOR_PODS: LazyLock<Option<i64>> = LazyLock::new(pids::for_pods);
    if let Some((top, _)) = path.rsplit_once('/') {
        // No Pod has asked for it, so none fails where it cannot be had.
        let _ = limit(layout, top, &Resources { pids_limit: *FOR_PODS, ..Resources::default() }, false);
    }
    limit(layout, path, resources, false)
}

/// The controller of a limit that cannot be imposed: without root not all of them need have been given to this program.
pub fn missing(layout: &Layout, resources: &Resources) -> Option<&'static str> {
    let given = match layout {
        Layout::Absent => String::new(),
        Layout::V2 { root } if rootless::is_inside() => fs::read_to_string(root.join(v2::CONTROLLERS)).unwrap_or_default(),
        _ => return None,
    };
    let asked = [
        ("memory", resources.memory_limit_bytes.is_some_and(|limit| limit > 0)),
        ("cpu", resources.cpu_quota_micros.is_some_and(|quota| quota > 0)),
    ];
    asked.into_iter().find(|(name, asked)| *asked && !given.split_whitespace().any(|given| given == *name)).map(|(name, _)| name)
}

/// How many processes of this cgroup were killed for lack of memory.
pub fn oom_kills(layout: &Layout, path: &str) -> u64 {
    layout.oom_file(path).and_then(|file| fs::read_to_string(file).ok()).map_or(0, |content| cgroup::oom_kills(&content))
}

/// Kills everything in the cgroup and below, and returns when it is gone.
pub fn kill(layout: &Layout, path: &str) -> Result<(), Error> {
    for _ in 0..KILL_ROUNDS {
        let Some(handles) = begin_to_kill(layout, path)? else { return Ok(()) };
        for handle in &handles {
            process::wait_ended(handle.as_fd(), KILLED_PROCESS_WAIT_MS).context(|| format!("wait for processes of cgroup {path}"))?;
        }
    }
    Err(Error::Failed(format!("processes of cgroup {path} cannot be killed")))
}

/// SIGKILL for every process in the cgroup and below. Out: pidfds of the last ones; `None`: there was none.
pub fn begin_to_kill(layout: &Layout, path: &str) -> Result<Option<VecDeque<OwnedFd>>, Error> {
    let mut pids = BTreeSet::new();
    for directory in layout.directories(path) {
        collect_processes(&directory, &mut pids);
    }
    if pids.is_empty() {
        return Ok(None);
    }
    let mut handles = VecDeque::new();
    for handle in pids.into_iter().filter_map(|pid| process::pidfd_open(pid).ok()) {
        process::send_signal(handle.as_fd(), libc::SIGKILL).context(|| format!("kill processes of cgroup {path}"))?;
        if handles.len() == KILLED_PROCESSES_AWAITED {
            handles.pop_front();
        }
        handles.push_back(handle);
    }
    Ok(Some(handles))
}

fn collect_processes(directory: &Path, pids: &mut BTreeSet<i32>) {
    if let Ok(content) = fs::read_to_string(directory.join(PROCESSES)) {
        // 0 stands for a process of another pid namespace, which cannot be ours.
        pids.extend(content.lines().filter_map(|line| line.parse::<i32>().ok()).filter(|pid| *pid > 0));
    }
    for child in children(directory) {
        collect_processes(&child, pids);
    }
}

/// Removes the (empty) cgroup and everything below. Missing ones are fine.
pub fn remove(layout: &Layout, path: &str) -> Result<(), Error> {
    for directory in layout.directories(path) {
        remove_directory(&directory).context(|| format!("remove cgroup {}", directory.display()))?;
    }
    Ok(())
}

/// Removes a cgroup whose processes have ended; kills what has not, which takes a process that had the right to leave its namespace.
pub fn discard(layout: &Layout, path: &str) -> Result<(), Error> {
    discard_for(layout, path, |_| true)
}

/// The same for one that on v1 was made only for these controllers.
pub fn discard_for(layout: &Layout, path: &str, made: impl Fn(&str) -> bool) -> Result<(), Error> {
    let directories = match layout {
        Layout::V1 { controllers } => {
            controllers.keys().filter(|name| made(name)).filter_map(|name| layout.directory(name, path)).collect()
        }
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
            for child in children(directory) {
                remove_directory(&child)?;
            }
            fs::remove_dir(directory)
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// Child cgroups, by directory.
pub fn children(directory: &Path) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(directory) else { return Vec::new() };
    entries.flatten().filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir())).map(|entry| entry.path()).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_missing_controller_is_named() {
        // As cgroups it lets nobody make files.
        let layout = Layout::V2 { root: "/sys".into() };
        let resources = Resources { memory_limit_bytes: Some(1 << 20), ..Resources::default() };
        let refused = limit(&layout, "/kernel", &resources, false).unwrap_err().to_string();
        assert!(refused.contains("no memory cgroup controller") && refused.contains("memory.max"), "{refused}");
        limit(&layout, "/kernel", &Resources::default(), true).unwrap();
    }

    #[test]
    fn devices_that_stay_allowed_are_not_touched() {
        let rules = ["c *:* m", "c 1:3 rwm"].map(str::to_owned);
        let rows: [(&str, &[(&str, &str)]); 4] = [
            // A new cgroup.
            ("a *:* rwm\n", &[("devices.deny", "a *:* rwm"), ("devices.allow", "c *:* m"), ("devices.allow", "c 1:3 rwm")]),
            // Whoever made it was killed half-way.
            ("c *:* m\n", &[("devices.allow", "c 1:3 rwm")]),
            ("c *:* m\nc 1:3 rwm\n", &[]),
            // Of a version with other rules.
            ("c 1:5 rwm\nc *:* m\nc 1:3 rwm\n", &[("devices.deny", "c 1:5 rwm")]),
        ];
        for (list, expected) in rows {
            assert_eq!(device_changes(list, &rules), expected, "{list}");
        }
    }
}
