//! Prepares a container's volumes and cgroups as detached mounts, in the host's mount namespace.
//!
//! Volume attributes such as read-only are set before the mount is attached.

use std::{
    fs::File,
    io,
    os::fd::{AsFd, AsRawFd, OwnedFd},
    path::{Path, PathBuf},
};

use super::sub_path;
use crate::{
    Error, Mount, MountOwner, Propagation,
    account::PodAccount,
    error::Context as _,
    host::cgroup::{CgroupLayout, V1_CONTROLLERS, V1_VISIBLE},
    state::{
        records::{EtcFile, StartIntent},
        shared_etc,
    },
    sys::mount::{self, MountRef},
};

/// A detached mount and its target in the container.
pub struct BindMount {
    pub tree: OwnedFd,
    pub target: String,
    pub is_directory: bool,
    /// Whether it is idmapped in a user namespace.
    pub maps_ids: bool,
}

/// Opens the volumes, shallowest target first so that nested ones are not hidden.
///
/// # Errors
///
/// Fails if a source cannot be cloned or a target is inside `/proc`.
pub fn open_volumes<'a>(
    mounts: impl Iterator<Item = &'a Mount>,
    account: Option<&PodAccount>,
) -> Result<Vec<BindMount>, Error> {
    let mut sorted: Vec<&Mount> = mounts.collect();
    sorted.sort_by_key(|mount| Path::new(&mount.target).components().count());
    sorted.into_iter().map(|mount| open_volume(mount, account)).collect()
}

/// Opens the source as the account. What is mounted is this descriptor, so a link that is swapped
/// in afterwards has no effect.
fn open_as_account(mount: &Mount, account: &PodAccount) -> io::Result<File> {
    let volume = account.open_path(&mount.source)?;
    let Some(path) = &mount.sub_path else { return Ok(volume) };
    let opened = PathBuf::from(format!("/proc/self/fd/{}", volume.as_raw_fd()));
    account.impersonate(|| sub_path::open(&opened, path))?.map(File::from)
}

fn open_volume(mount: &Mount, account: Option<&PodAccount>) -> Result<BindMount, Error> {
    let step = || format!("mount {} at {}", mount.source.display(), mount.target);
    check_proc_mount(&mount.target)?;
    let opener = account.filter(|_| mount.owner == MountOwner::Account);
    let (tree, metadata) = match (opener, &mount.sub_path) {
        (Some(account), _) => {
            let step = || format!("{} as {}", step(), account.name);
            let source = open_as_account(mount, account).context(step)?;
            let tree = mount::open_tree(Some(source.as_fd()), Path::new(""), true).context(step)?;
            (tree, account.impersonate(|| source.metadata()).flatten().context(step)?)
        }
        (None, None) => (
            mount::open_tree(None, &mount.source, true).context(step)?,
            std::fs::metadata(&mount.source).context(step)?,
        ),
        (None, Some(path)) => {
            let source = sub_path::open(&mount.source, path)
                .context(|| format!("mount subPath {path:?} at {}", mount.target))?;
            let tree = mount::open_tree(Some(source.as_fd()), Path::new(""), true).context(step)?;
            (tree, File::from(source).metadata().context(step)?)
        }
    };
    let propagation = match mount.propagation {
        Propagation::Private => libc::MS_PRIVATE,
        Propagation::HostToContainer => libc::MS_SLAVE,
        // A clone of a shared mount is already its peer. The agent's `propagation::check` verified
        // that it is shared.
        Propagation::Bidirectional => 0,
    };
    let mut attributes = 0;
    for (enabled, attribute) in [
        (mount.no_suid || opener.is_some(), libc::MOUNT_ATTR_NOSUID),
        (mount.no_dev || account.is_some(), libc::MOUNT_ATTR_NODEV),
        (mount.no_exec, libc::MOUNT_ATTR_NOEXEC),
    ] {
        if enabled {
            attributes |= attribute;
        }
    }
    if mount.recursive_read_only {
        attributes |= libc::MOUNT_ATTR_RDONLY;
    }
    if propagation != 0 || attributes != 0 {
        mount::set_attributes(MountRef::Tree(tree.as_fd()), attributes, propagation, true)
            .context(step)?;
    }
    if mount.read_only {
        mount::set_attributes(MountRef::Tree(tree.as_fd()), libc::MOUNT_ATTR_RDONLY, 0, false)
            .context(step)?;
    }
    let maps_ids = account.is_none() || mount.owner == MountOwner::Pod;
    Ok(BindMount { tree, target: mount.target.clone(), is_directory: metadata.is_dir(), maps_ids })
}

/// Opens the `/etc` files that the Pod shares. Also returns those of which the container needs a
/// private copy.
pub fn open_etc_files(intent: &StartIntent) -> Result<(Vec<BindMount>, Vec<&EtcFile>), Error> {
    let mut shared = Vec::new();
    let mut private = Vec::new();
    for file in intent.etc() {
        let Some(path) = intent
            .shared_etc
            .as_ref()
            .map(|directory| shared_etc::path(directory, file))
            .filter(|path| path.exists())
        else {
            private.push(file);
            continue;
        };
        let step = || format!("mount the Pod's {}", file.target);
        let tree = mount::open_private_tree(&path).context(step)?;
        if file.target == shared_etc::HOSTS {
            // A kubelet rewrites it for every container. Only the Pod itself can make this fail.
            let _ = shared_etc::restore(&path, &file.content);
        } else if intent.spec.security.read_only_root {
            // As with containerd, such a container cannot redirect the DNS queries of the others.
            mount::set_attributes(MountRef::Tree(tree.as_fd()), libc::MOUNT_ATTR_RDONLY, 0, false)
                .context(step)?;
        }
        shared.push(BindMount {
            tree,
            target: file.target.clone(),
            is_directory: false,
            maps_ids: true,
        });
    }
    Ok((shared, private))
}

/// The `/proc` files that tools such as lxcfs mount over to show container limits. Any other mount
/// in `/proc` could defeat masking.
const PROC_FILES: &[&str] = &[
    "cpuinfo",
    "diskstats",
    "meminfo",
    "stat",
    "swaps",
    "uptime",
    "loadavg",
    "slabinfo",
    "net/dev",
];

/// Checks a target lexically. `attach_at` repeats the check after resolving symlinks.
///
/// # Errors
///
/// Fails if the target is inside `/proc` and not in `PROC_FILES`.
pub fn check_proc_mount(target: &str) -> Result<(), Error> {
    let normalized: PathBuf = Path::new(target).components().collect();
    match normalized.strip_prefix("/proc") {
        Ok(relative) if !PROC_FILES.iter().any(|file| relative == Path::new(file)) => {
            Err(Error::Failed(format!("{target:?} cannot be a mount point: it is inside /proc")))
        }
        _ => Ok(()),
    }
}

/// Opens the container's cgroups. Targets are relative to `/sys/fs/cgroup`, and empty on v2.
pub fn open_cgroups(intent: &StartIntent, layout: &CgroupLayout) -> Result<Vec<BindMount>, Error> {
    let open = |directory: PathBuf, target: String| {
        let tree = mount::open_private_tree(&directory)
            .context(|| format!("mount cgroup {}", directory.display()))?;
        Ok(BindMount { tree, target, is_directory: true, maps_ids: false })
    };
    // Nested container engines do not start without `devices`, `freezer` and `blkio`.
    let visible = if intent.spec.security.privileged { V1_CONTROLLERS } else { V1_VISIBLE };
    match layout {
        CgroupLayout::Absent => Ok(Vec::new()),
        CgroupLayout::V2 { root } => {
            Ok(vec![open(root.join(intent.cgroup.trim_start_matches('/')), String::new())?])
        }
        CgroupLayout::V1 { .. } => visible
            .iter()
            .filter_map(|controller| {
                Some(open(
                    layout.directory(controller, intent.cgroup_for(layout, controller))?,
                    (*controller).to_owned(),
                ))
            })
            .collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_mounts_inside_proc() {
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
        for (target, allowed) in rows {
            assert_eq!(check_proc_mount(target).is_ok(), allowed, "{target}");
        }
    }
}
