//! `/dev` of a container: a filesystem of its own with the usual nodes, or all of the machine's for a privileged one.
//!
//! In: nothing, or what the machine's `/dev` holds. Out: nodes and links below a directory.
//! Never: a node that the container's device rules would not let it open.

use std::{
    fs, io,
    os::{
        fd::{AsFd, OwnedFd},
        unix::fs::{DirBuilderExt, FileTypeExt, MetadataExt, symlink},
    },
    path::{Path, PathBuf},
};

use nix::sys::stat::{Mode, SFlag, makedev, mknod};

use crate::{linux::rootless, sys::mount};

/// Where nodes are, on the machine and in a container.
const DEV: &str = "/dev";
/// Everyone's: name, major, minor.
const NODES: &[(&str, u64, u64)] = &[("null", 1, 3), ("zero", 1, 5), ("full", 1, 7), ("random", 1, 8), ("urandom", 1, 9), ("tty", 5, 0)];
const LINKS: &[(&str, &str)] = &[
    ("/proc/self/fd", "fd"),
    ("/proc/self/fd/0", "stdin"),
    ("/proc/self/fd/1", "stdout"),
    ("/proc/self/fd/2", "stderr"),
    ("pts/ptmx", "ptmx"),
];
/// Below the machine's `/dev`: filesystems of their own, which a container gets its own of.
const OWN: &[&str] = &["pts", "shm", "mqueue", "fd", "console", "ptmx", "tty", ".udev", "stdin", "stdout", "stderr"];
/// How deep the machine's `/dev` is looked into.
const MAX_DEPTH: usize = 6;

/// One node of the machine.
pub struct Node {
    path: PathBuf,
    kind: SFlag,
    mode: u32,
    device: u64,
    uid: u32,
    gid: u32,
}

/// What a container gets, found while the machine's `/dev` can still be reached.
pub enum Devices {
    /// The usual nodes and these of the machine are made anew.
    New(Vec<Node>),
    /// Only root can make nodes; without it the machine's own are mounted. Relative to `/dev`.
    Borrowed(Vec<(PathBuf, OwnedFd)>),
}

impl Devices {
    /// `privileged`: all that the machine has.
    pub fn find(privileged: bool) -> io::Result<Self> {
        let of_machine = if privileged { of_machine() } else { Vec::new() };
        if !rootless::is_inside() {
            return Ok(Devices::New(of_machine));
        }
        let mut borrowed = Vec::new();
        for (name, _, _) in NODES {
            borrowed.push((PathBuf::from(name), mount::open_tree(None, &Path::new(DEV).join(name), false)?));
        }
        for Node { path, .. } in of_machine.into_iter().filter(|node| !NODES.iter().any(|(usual, _, _)| node.path == Path::new(usual))) {
            // One that has just gone.
            if let Ok(tree) = mount::open_tree(None, &Path::new(DEV).join(&path), false) {
                borrowed.push((path, tree));
            }
        }
        Ok(Devices::Borrowed(borrowed))
    }

    /// Fills `/dev`, now the container's. Everyone may open the nodes: the umask must not take that away.
    pub fn make(&self) -> io::Result<()> {
        let umask = nix::sys::stat::umask(Mode::empty());
        let made = match self {
            Devices::New(of_machine) => make_usual().and_then(|()| make_all(of_machine)),
            Devices::Borrowed(borrowed) => borrowed.iter().try_for_each(|(path, tree)| mount_node(path, tree)),
        };
        let made = made.and_then(|()| LINKS.iter().try_for_each(|(target, name)| symlink(target, Path::new(DEV).join(name))));
        nix::sys::stat::umask(umask);
        made
    }
}

fn mount_node(path: &Path, tree: &OwnedFd) -> io::Result<()> {
    let place = Path::new(DEV).join(path);
    if let Some(parent) = place.parent() {
        fs::DirBuilder::new().recursive(true).mode(0o755).create(parent)?;
    }
    fs::File::create(&place)?;
    mount::attach(tree.as_fd(), &place)
}

fn make_usual() -> io::Result<()> {
    NODES.iter().try_for_each(|(name, major, minor)| {
        let path = Path::new(DEV).join(name);
        mknod(&path, SFlag::S_IFCHR, Mode::from_bits_truncate(0o666), makedev(*major, *minor)).map_err(io::Error::from)
    })
}

/// All nodes of the machine, relative to `/dev`.
fn of_machine() -> Vec<Node> {
    let mut nodes = Vec::new();
    collect(Path::new(DEV), Path::new(""), 0, &mut nodes);
    nodes
}

fn collect(root: &Path, below: &Path, depth: usize, nodes: &mut Vec<Node>) {
    let Ok(entries) = fs::read_dir(root.join(below)) else { return };
    for entry in entries.flatten() {
        let path = below.join(entry.file_name());
        let Ok(metadata) = entry.path().symlink_metadata() else { continue };
        let kind = metadata.file_type();
        if depth == 0 && OWN.iter().any(|own| path == Path::new(own)) {
            continue;
        }
        if kind.is_dir() && depth < MAX_DEPTH {
            collect(root, &path, depth + 1, nodes);
        } else if kind.is_char_device() || kind.is_block_device() {
            let flag = if kind.is_char_device() { SFlag::S_IFCHR } else { SFlag::S_IFBLK };
            let mode = metadata.mode() & 0o7777;
            nodes.push(Node { path, kind: flag, mode, device: metadata.rdev(), uid: metadata.uid(), gid: metadata.gid() });
        }
    }
}

/// Makes the machine's nodes in `/dev`; what is there already stays.
fn make_all(nodes: &[Node]) -> io::Result<()> {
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
    fn the_machine_has_nodes_but_its_terminals_stay_its_own() {
        let nodes = of_machine();
        assert!(nodes.iter().any(|node| node.path == Path::new("null") && node.mode == 0o666));
        assert!(!nodes.iter().any(|node| node.path.starts_with("pts") || node.path == Path::new("ptmx")));
    }
}
