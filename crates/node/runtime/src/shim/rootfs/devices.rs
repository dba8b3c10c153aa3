//! Populates a container's `/dev` with the default device nodes, plus all host devices if it is
//! privileged.

use std::{
    fs, io,
    os::{
        fd::{AsFd, OwnedFd},
        unix::fs::{DirBuilderExt, FileTypeExt, MetadataExt, symlink},
    },
    path::{Path, PathBuf},
};

use nix::sys::stat::{Mode, SFlag, makedev, mknod};

use crate::{host::rootless, sys::mount};

const DEV: &str = "/dev";
/// Name, major and minor of the nodes that every container gets.
const DEFAULT_NODES: &[(&str, u64, u64)] = &[
    ("null", 1, 3),
    ("zero", 1, 5),
    ("full", 1, 7),
    ("random", 1, 8),
    ("urandom", 1, 9),
    ("tty", 5, 0),
];
const LINKS: &[(&str, &str)] = &[
    ("/proc/self/fd", "fd"),
    ("/proc/self/fd/0", "stdin"),
    ("/proc/self/fd/1", "stdout"),
    ("/proc/self/fd/2", "stderr"),
    ("pts/ptmx", "ptmx"),
];
/// Entries of the host's `/dev` that are not copied, because the container has its own.
const SKIPPED: &[&str] =
    &["pts", "shm", "mqueue", "fd", "console", "ptmx", "tty", ".udev", "stdin", "stdout", "stderr"];
/// Maximum depth when scanning the host's `/dev`.
const MAX_DEPTH: usize = 6;

/// A host device node.
pub struct DeviceNode {
    path: PathBuf,
    kind: SFlag,
    mode: u32,
    device: u64,
    uid: u32,
    gid: u32,
}

/// A container's devices, collected before `pivot_root`.
pub enum Devices {
    /// Create the default nodes and these host nodes.
    Mknod(Vec<DeviceNode>),
    /// Bind-mount host nodes, since `mknod` is unavailable in rootless mode. Paths are relative to
    /// `/dev`.
    Bind(Vec<(PathBuf, OwnedFd)>),
}

impl Devices {
    /// Collects the default devices, or all host devices if `privileged`.
    ///
    /// # Errors
    ///
    /// Fails if a default node cannot be opened in rootless mode.
    pub fn find(privileged: bool) -> io::Result<Self> {
        let host_nodes = if privileged { list_host_nodes() } else { Vec::new() };
        if !rootless::is_active() {
            return Ok(Devices::Mknod(host_nodes));
        }
        let mut mounts = Vec::new();
        for (name, _, _) in DEFAULT_NODES {
            mounts.push((
                PathBuf::from(name),
                mount::open_tree(None, &Path::new(DEV).join(name), false)?,
            ));
        }
        for DeviceNode { path, .. } in host_nodes
            .into_iter()
            .filter(|node| !DEFAULT_NODES.iter().any(|(name, _, _)| node.path == Path::new(name)))
        {
            // Skip devices that disappeared.
            if let Ok(tree) = mount::open_tree(None, &Path::new(DEV).join(&path), false) {
                mounts.push((path, tree));
            }
        }
        Ok(Devices::Bind(mounts))
    }

    /// Populates the container's `/dev`, clearing the umask so that node modes are exact.
    pub fn populate(&self) -> io::Result<()> {
        let umask = nix::sys::stat::umask(Mode::empty());
        let result = match self {
            Devices::Mknod(host_nodes) => {
                create_default_nodes().and_then(|()| create_nodes(host_nodes))
            }
            Devices::Bind(mounts) => {
                mounts.iter().try_for_each(|(path, tree)| mount_node(path, tree))
            }
        };
        let result = result.and_then(|()| {
            LINKS.iter().try_for_each(|(target, name)| symlink(target, Path::new(DEV).join(name)))
        });
        nix::sys::stat::umask(umask);
        result
    }
}

fn mount_node(path: &Path, tree: &OwnedFd) -> io::Result<()> {
    let target = Path::new(DEV).join(path);
    if let Some(parent) = target.parent() {
        fs::DirBuilder::new().recursive(true).mode(0o755).create(parent)?;
    }
    fs::File::create(&target)?;
    mount::attach(tree.as_fd(), &target)
}

fn create_default_nodes() -> io::Result<()> {
    DEFAULT_NODES.iter().try_for_each(|(name, major, minor)| {
        let path = Path::new(DEV).join(name);
        mknod(&path, SFlag::S_IFCHR, Mode::from_bits_truncate(0o666), makedev(*major, *minor))
            .map_err(io::Error::from)
    })
}

/// Lists the host's device nodes, relative to `/dev`.
fn list_host_nodes() -> Vec<DeviceNode> {
    let mut nodes = Vec::new();
    collect_nodes(Path::new(DEV), Path::new(""), 0, &mut nodes);
    nodes
}

fn collect_nodes(root: &Path, relative: &Path, depth: usize, nodes: &mut Vec<DeviceNode>) {
    let Ok(entries) = fs::read_dir(root.join(relative)) else { return };
    for entry in entries.flatten() {
        let path = relative.join(entry.file_name());
        let Ok(metadata) = entry.path().symlink_metadata() else { continue };
        let kind = metadata.file_type();
        if depth == 0 && SKIPPED.iter().any(|name| path == Path::new(name)) {
            continue;
        }
        if kind.is_dir() && depth < MAX_DEPTH {
            collect_nodes(root, &path, depth + 1, nodes);
        } else if kind.is_char_device() || kind.is_block_device() {
            let flag = if kind.is_char_device() { SFlag::S_IFCHR } else { SFlag::S_IFBLK };
            let mode = metadata.mode() & 0o7777;
            nodes.push(DeviceNode {
                path,
                kind: flag,
                mode,
                device: metadata.rdev(),
                uid: metadata.uid(),
                gid: metadata.gid(),
            });
        }
    }
}

/// Creates the nodes in `/dev`, skipping existing ones.
fn create_nodes(nodes: &[DeviceNode]) -> io::Result<()> {
    for node in nodes {
        let path = Path::new(DEV).join(&node.path);
        if let Some(parent) = path.parent() {
            fs::DirBuilder::new().recursive(true).mode(0o755).create(parent)?;
        }
        match mknod(&path, node.kind, Mode::from_bits_truncate(node.mode), node.device) {
            Err(nix::errno::Errno::EEXIST) => continue,
            result => result?,
        }
        std::os::unix::fs::chown(&path, Some(node.uid), Some(node.gid))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn lists_host_nodes_except_terminals() {
        let nodes = list_host_nodes();
        assert!(nodes.iter().any(|node| node.path == Path::new("null") && node.mode == 0o666));
        assert!(
            !nodes
                .iter()
                .any(|node| node.path.starts_with("pts") || node.path == Path::new("ptmx"))
        );
    }
}
