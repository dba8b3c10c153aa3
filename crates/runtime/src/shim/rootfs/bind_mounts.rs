//! What a container sees of the machine: its volumes and its own cgroup, as copies of mounts that are attached nowhere yet.
//!
//! In: the intent, the cgroup layout; the shim's mount namespace is the machine's. Out: descriptors with their flags set, and their places.
//! Never: gives more of a mount than was asked for (read-only and the like are set before it can be reached).

use std::{
    os::fd::{AsFd, OwnedFd},
    path::{Path, PathBuf},
};

use super::sub_path;
use crate::{
    Error, Mount, Propagation,
    error::Context as _,
    linux::{
        cgroup::{Layout, V1_CONTROLLERS, V1_SEEN},
        sandbox::shared_etc,
        state::records::{EtcFile, Intent},
    },
    sys::mount::{self, Mounted},
};

/// A tree and where it goes.
pub struct Tree {
    pub tree: OwnedFd,
    pub target: String,
    pub directory: bool,
}

/// The Pod's volumes, shorter targets first: a volume inside a volume must not be covered by the outer one.
pub fn volumes(mounts: &[Mount]) -> Result<Vec<Tree>, Error> {
    let mut sorted: Vec<&Mount> = mounts.iter().collect();
    sorted.sort_by_key(|mount| Path::new(&mount.target).components().count());
    sorted.into_iter().map(volume).collect()
}

fn volume(mount: &Mount) -> Result<Tree, Error> {
    let step = || format!("mount {} at {}", mount.source.display(), mount.target);
    refuse_proc(&mount.target)?;
    let (tree, metadata) = match &mount.sub_path {
        None => (mount::open_tree(None, &mount.source, true).context(step)?, std::fs::metadata(&mount.source).context(step)?),
        Some(path) => {
            let place = sub_path::open(&mount.source, path).context(|| format!("mount subPath {path:?} at {}", mount.target))?;
            let tree = mount::open_tree(Some(place.as_fd()), Path::new(""), true).context(step)?;
            (tree, std::fs::File::from(place).metadata().context(step)?)
        }
    };
    let propagation = match mount.propagation {
        Propagation::Private => libc::MS_PRIVATE,
        Propagation::HostToContainer => libc::MS_SLAVE,
        // The copy of a shared mount is its peer, which is what is wanted; `linux::propagation` has seen that it is one.
        Propagation::Bidirectional => 0,
    };
    let mut attributes = 0;
    for (asked, attribute) in
        [(mount.no_suid, libc::MOUNT_ATTR_NOSUID), (mount.no_dev, libc::MOUNT_ATTR_NODEV), (mount.no_exec, libc::MOUNT_ATTR_NOEXEC)]
    {
        if asked {
            attributes |= attribute;
        }
    }
    if mount.recursive_read_only {
        attributes |= libc::MOUNT_ATTR_RDONLY;
    }
    if propagation != 0 || attributes != 0 {
        mount::set_attributes(Mounted::Tree(tree.as_fd()), attributes, propagation, true).context(step)?;
    }
    if mount.read_only {
        mount::set_attributes(Mounted::Tree(tree.as_fd()), libc::MOUNT_ATTR_RDONLY, 0, false).context(step)?;
    }
    Ok(Tree { tree, target: mount.target.clone(), directory: metadata.is_dir() })
}

/// Opens the `/etc` files that the Pod shares. Also returns those of which the container needs a
/// private copy.
pub fn etc_files(intent: &Intent) -> Result<(Vec<Tree>, Vec<&EtcFile>), Error> {
    let (mut shared, mut private) = (Vec::new(), Vec::new());
    for file in intent.etc() {
        let Some(path) = intent.shared_etc.as_ref().map(|directory| shared_etc::path(directory, file)).filter(|path| path.exists()) else {
            private.push(file);
            continue;
        };
        let step = || format!("mount the Pod's {}", file.target);
        let tree = mount::private_tree(&path).context(step)?;
        if file.target == shared_etc::HOSTS {
            // A kubelet rewrites it for every container. Only the Pod itself can make this fail.
            let _ = shared_etc::restore(&path, &file.content);
        } else if intent.spec.security.read_only_root {
            // As with containerd, such a container cannot redirect the DNS queries of the others.
            mount::set_attributes(Mounted::Tree(tree.as_fd()), libc::MOUNT_ATTR_RDONLY, 0, false).context(step)?;
        }
        shared.push(Tree { tree, target: file.target.clone(), directory: false });
    }
    Ok((shared, private))
}

/// Files that container tools put over their namesakes to show a container its own limits; nothing else may cover parts of `/proc`, or what
/// is hidden there could be uncovered.
const PROC_FILES: &[&str] = &["cpuinfo", "diskstats", "meminfo", "stat", "swaps", "uptime", "loadavg", "slabinfo", "net/dev"];

/// Refuses what lies inside `/proc` by its name; `root` looks where links lead.
pub fn refuse_proc(target: &str) -> Result<(), Error> {
    let plain: PathBuf = Path::new(target).components().collect();
    match plain.strip_prefix("/proc") {
        Ok(below) if !PROC_FILES.iter().any(|file| below == Path::new(file)) => {
            Err(Error::Failed(format!("{target:?} cannot be a mount point: it is inside /proc")))
        }
        _ => Ok(()),
    }
}

/// The container's cgroup: name below `/sys/fs/cgroup` (empty with v2) and tree.
pub fn cgroups(intent: &Intent, layout: &Layout) -> Result<Vec<Tree>, Error> {
    let open = |directory: PathBuf, target: String| {
        let tree = mount::private_tree(&directory).context(|| format!("show the cgroup {}", directory.display()))?;
        Ok(Tree { tree, target, directory: true })
    };
    // Nested container engines do not start without `devices`, `freezer` and `blkio`.
    let visible = if intent.spec.security.privileged { V1_CONTROLLERS } else { V1_SEEN };
    match layout {
        Layout::Absent => Ok(Vec::new()),
        Layout::V2 { root } => Ok(vec![open(root.join(intent.cgroup.trim_start_matches('/')), String::new())?]),
        Layout::V1 { .. } => visible
            .iter()
            .filter_map(|controller| {
                Some(open(layout.directory(controller, intent.cgroup_for(layout, controller))?, (*controller).to_owned()))
            })
            .collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_covers_what_is_hidden_in_proc() {
        let rows = [
            ("/data", true),
            ("/processes", true),
            ("/proc", false),
            ("/proc/", false),
            ("/proc/sys/kernel", false),
            ("//proc/./kcore", false),
            ("/proc/meminfo", true),
            ("/data/proc/sys", true),
        ];
        for (target, fine) in rows {
            assert_eq!(refuse_proc(target).is_ok(), fine, "{target}");
        }
    }
}
