//! Cgroup v2 delegation and `cgroup.subtree_control` management.
//!
//! Controllers are enabled once per parent rather than for every container. The kernel's
//! no-internal-processes rule requires moving processes out of any non-root cgroup that enables
//! controllers.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use super::hierarchy::{CGROUP_PROCS, create_directory, list_children};
use crate::{Error, error::Context as _, host::cgroup};

/// The file that lists the controllers enabled for a cgroup's children.
pub const SUBTREE_CONTROL: &str = "cgroup.subtree_control";
/// Exists in every cgroup except the host's root.
const CGROUP_TYPE: &str = "cgroup.type";
/// Each round moves the processes that appeared during the previous one.
const MAX_MOVE_ROUNDS: usize = 8;

/// Returns the highest writable cgroup between `current` and `root`.
///
/// For a user service this is `user@.service`. With containers under the service's own cgroup,
/// systemd could not add a process to it and a restart would fail.
pub fn find_delegation_root(
    root: &Path,
    current: &str,
    is_writable: impl Fn(&Path) -> bool,
) -> Option<PathBuf> {
    let current = root.join(current.trim_start_matches('/'));
    current
        .ancestors()
        .take_while(|dir| dir.starts_with(root))
        .filter(|&dir| is_writable(dir))
        .last()
        .map(Path::to_owned)
}

/// Moves processes out of `root` and enables any controllers that an interrupted run left disabled
/// under `top`.
pub fn prepare(root: &Path, top: &Path) -> Result<(), Error> {
    move_processes_to_leaf(root)?;
    if top.exists() {
        create_parent(root, top)?;
        list_children(top).iter().for_each(|sandbox| write_subtree_control(sandbox));
    }
    Ok(())
}

/// Moves the processes of a delegated cgroup, or of the enclosing container's cgroup, into a leaf.
fn move_processes_to_leaf(root: &Path) -> Result<(), Error> {
    for _ in 0..MAX_MOVE_ROUNDS {
        let processes = fs::read_to_string(root.join(CGROUP_PROCS)).unwrap_or_default();
        if processes.trim().is_empty() || !root.join(CGROUP_TYPE).exists() {
            return Ok(());
        }
        let leaf = root.join(cgroup::V2_SERVER_LEAF);
        create_directory(&leaf)?;
        for process in processes.lines() {
            match fs::write(leaf.join(CGROUP_PROCS), process) {
                // The process has exited.
                Err(error) if error.raw_os_error() == Some(libc::ESRCH) => {}
                result => {
                    result.context(|| format!("move process {process} to {}", leaf.display()))?
                }
            }
        }
        // This stops new processes from joining. Use a single write: while processes remain, the
        // kernel would accept only the threaded controllers, which makes the children unjoinable.
        let _ = fs::write(root.join(SUBTREE_CONTROL), cgroup::V2_CONTROLLERS);
    }
    Ok(())
}

/// Creates a cgroup, setting up its parents only if they are missing.
pub fn create(root: &Path, directory: &Path) -> Result<(), Error> {
    match fs::create_dir(directory) {
        Ok(()) => return Ok(()),
        Err(error) if error.kind() != io::ErrorKind::NotFound => {}
        Err(_) => directory.parent().map_or(Ok(()), |parent| create_parent(root, parent))?,
    }
    create_directory(directory)
}

/// Creates a cgroup and its ancestors top-down, since a cgroup can enable only controllers that its
/// parent has enabled.
fn create_parent(root: &Path, directory: &Path) -> Result<(), Error> {
    if let Some(parent) = directory.parent().filter(|_| directory != root) {
        create_parent(root, parent)?;
        create_directory(directory)?;
    }
    write_subtree_control(directory);
    Ok(())
}

/// Enables controllers for a cgroup's children, and in its ancestors if their creator has not done
/// so yet.
pub fn enable_controllers(root: &Path, directory: &Path) -> Result<(), Error> {
    if fs::write(directory.join(SUBTREE_CONTROL), cgroup::V2_CONTROLLERS).is_ok() {
        Ok(())
    } else {
        create_parent(root, directory)
    }
}

/// Tries a single write first, because each one takes the global cgroup lock. That write fails if
/// any controller is unavailable.
fn write_subtree_control(parent: &Path) {
    let file = parent.join(SUBTREE_CONTROL);
    if fs::write(&file, cgroup::V2_CONTROLLERS).is_err() {
        for controller in cgroup::V2_CONTROLLERS.split(' ') {
            // A missing controller is reported when a limit needs it.
            let _ = fs::write(&file, controller);
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// Returns the directories of a fake hierarchy that had controllers enabled since the last
    /// call.
    fn take_enabled(root: &Path) -> Vec<&'static str> {
        let directories = ["", "top", "top/pod", "top/pod/container"];
        directories
            .into_iter()
            .filter(|directory| fs::remove_file(root.join(directory).join(SUBTREE_CONTROL)).is_ok())
            .collect()
    }

    #[test]
    fn enables_controllers_once() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path();
        let (top, pod, container) =
            (root.join("top"), root.join("top/pod"), root.join("top/pod/container"));
        prepare(root, &top).unwrap();
        assert!(
            take_enabled(root).is_empty() && !top.exists(),
            "an idle server should create no cgroups"
        );
        create(root, &pod).unwrap();
        assert_eq!(fs::read_to_string(top.join(SUBTREE_CONTROL)).unwrap(), "+cpu +memory +pids");
        assert_eq!(take_enabled(root), ["", "top"]);
        create(root, &container).unwrap();
        create(root, &container).unwrap();
        assert!(take_enabled(root).is_empty() && container.is_dir());
        // The creator may have been killed before enabling controllers.
        prepare(root, &top).unwrap();
        assert_eq!(take_enabled(root), ["", "top", "top/pod"]);
        // Simulate an external cleanup.
        fs::remove_dir_all(&top).unwrap();
        create(root, &container).unwrap();
        assert_eq!(take_enabled(root), ["", "top", "top/pod"]);
    }

    #[test]
    fn enables_controllers_in_ancestors_on_failure() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path();
        let pod = dir.path().join("top/pod");
        // Make the write fail.
        fs::create_dir_all(pod.join(SUBTREE_CONTROL)).unwrap();
        enable_controllers(root, &pod).unwrap();
        assert_eq!(take_enabled(root), ["", "top"]);
    }

    #[test]
    fn moves_processes_out_of_non_root_parent() {
        // The host's root has no type and may have both processes and children.
        for (kind, moved) in [(Some("domain"), Some("7")), (None, None)] {
            let dir = tempfile::tempdir().unwrap();
            let root = dir.path();
            fs::write(root.join(CGROUP_PROCS), "1\n7\n").unwrap();
            if let Some(kind) = kind {
                fs::write(root.join(CGROUP_TYPE), kind).unwrap();
            }
            prepare(root, &root.join("top")).unwrap();
            let last =
                fs::read_to_string(root.join(cgroup::V2_SERVER_LEAF).join(CGROUP_PROCS)).ok();
            assert_eq!(last.as_deref(), moved, "{kind:?}");
        }
    }

    #[test]
    fn finds_delegation_root() {
        let user = "/user.slice/user-1000.slice/user@1000.service";
        let service = format!("{user}/app.slice/piecework-user.service");
        let rows = [
            (service.as_str(), user, Some(user)),
            (
                "/system.slice/own.service",
                "/system.slice/own.service",
                Some("/system.slice/own.service"),
            ),
            // An SSH session.
            ("/user.slice/user-1000.slice/session-3.scope", user, None),
            // In a container.
            ("/", "/", Some("/")),
        ];
        let root = Path::new("/sys/fs/cgroup");
        let directory = |path: &str| root.join(path.trim_start_matches('/'));
        for (current, delegated, expected) in rows {
            assert_eq!(
                find_delegation_root(root, current, |dir| dir.starts_with(directory(delegated))),
                expected.map(directory),
                "{current}"
            );
        }
    }
}
