//! Measures a container-writable directory, like `du`.
//!
//! The contents are untrusted. The walk skips symlink targets and mount points (which may hang),
//! uses descriptor-relative paths to avoid `PATH_MAX`, and keeps a bounded number of directories
//! open.

use std::{
    collections::BTreeSet,
    ffi::{OsStr, OsString},
    fs::{File, OpenOptions},
    io,
    os::{
        fd::{AsFd, AsRawFd},
        unix::fs::{MetadataExt, OpenOptionsExt},
    },
    path::{Path, PathBuf},
};

use rustix::fs::{AtFlags, CWD, FileType, Statx, StatxAttributes, StatxFlags, statx};

/// Size in bytes of the blocks that `stat` reports.
const BLOCK_BYTES: u64 = 512;
/// Maximum number of ancestor directories kept open. Deeper ones are reopened through `..`.
const MAX_OPEN_LEVELS: usize = 32;

/// Allocated bytes and inode count of a directory tree.
#[derive(Debug, Clone, Copy, Default)]
pub struct TreeSize {
    pub bytes: u64,
    pub inodes: u64,
}

impl TreeSize {
    fn add(&mut self, stat: &Statx) {
        self.bytes = self.bytes.saturating_add(stat.stx_blocks.saturating_mul(BLOCK_BYTES));
        self.inodes = self.inodes.saturating_add(1);
    }
}

impl std::ops::AddAssign for TreeSize {
    fn add_assign(&mut self, other: Self) {
        self.bytes = self.bytes.saturating_add(other.bytes);
        self.inodes = self.inodes.saturating_add(other.inodes);
    }
}

/// A directory on the traversal stack.
struct WalkFrame {
    open: Option<File>,
    inode: u64,
    /// Names and inodes of subdirectories that are yet to be visited.
    pending: Vec<(OsString, u64)>,
}

/// Measures the tree at `path`. Entries that are removed or moved concurrently may be missed.
pub fn measure(path: &Path) -> io::Result<TreeSize> {
    let Some(top) = stat_unless_mount(CWD, path)? else { return Ok(TreeSize::default()) };
    let mut sum = TreeSize::default();
    let mut hard_links = BTreeSet::new();
    sum.add(&top);
    let mut enter = |directory: File, inode: u64| {
        let mut pending = Vec::new();
        for entry in std::fs::read_dir(fd_path(&directory, ".")).into_iter().flatten().flatten() {
            let name = entry.file_name();
            let Ok(Some(inner)) = stat_unless_mount(&directory, Path::new(&name)) else { continue };
            let is_directory = FileType::from_raw_mode(inner.stx_mode.into()).is_dir();
            // Count hard links once (conda and uv create many). Inode numbers are only unique per
            // btrfs subvolume, so the key includes the device.
            if is_directory
                || inner.stx_nlink <= 1
                || hard_links.insert((inner.stx_dev_minor, inner.stx_ino))
            {
                sum.add(&inner);
            }
            if is_directory {
                pending.push((name, inner.stx_ino));
            }
        }
        WalkFrame { open: Some(directory), inode, pending }
    };
    let mut stack: Vec<WalkFrame> =
        open(path).map(|directory| enter(directory, top.stx_ino)).into_iter().collect();
    while let Some(mut level) = stack.pop() {
        let Some(directory) = &level.open else { continue };
        if let Some((name, inode)) = level.pending.pop() {
            let inner = open(&fd_path(directory, name)).map(|inner| enter(inner, inode));
            if inner.is_some() && stack.len() >= MAX_OPEN_LEVELS {
                level.open = None;
            }
            stack.extend([level].into_iter().chain(inner));
        } else if let Some(parent) = stack.last_mut().filter(|parent| parent.open.is_none()) {
            parent.open = open(&fd_path(directory, "..")).filter(|reopened| {
                reopened.metadata().is_ok_and(|reopened| reopened.ino() == parent.inode)
            });
        }
    }
    Ok(sum)
}

/// Measures the deleted files that processes keep open on the filesystems of `directories`, or on
/// their own root filesystem.
pub fn measure_deleted(pids: &BTreeSet<i32>, directories: &[PathBuf]) -> TreeSize {
    let stat =
        |path: &Path| statx(CWD, path, AtFlags::STATX_DONT_SYNC, StatxFlags::BASIC_STATS).ok();
    let device = |stat: &Statx| (stat.stx_dev_major, stat.stx_dev_minor);
    let disks = Vec::from_iter(directories.iter().filter_map(|path| stat(path)));
    let mut sum = TreeSize::default();
    let mut seen = BTreeSet::new();
    for process in pids.iter().map(|pid| PathBuf::from(format!("/proc/{pid}"))) {
        let root = stat(&process.join("root"));
        let descriptors = std::fs::read_dir(process.join("fd")).into_iter().flatten().flatten();
        for file in descriptors.filter_map(|entry| stat(&entry.path())) {
            if file.stx_nlink == 0
                && disks.iter().chain(&root).any(|disk| device(disk) == device(&file))
                && seen.insert((device(&file), file.stx_ino))
            {
                sum.add(&file);
            }
        }
    }
    sum
}

/// Stats an entry without following symlinks, or returns `None` for a mount point. Device numbers
/// cannot detect mounts, because each btrfs subvolume has its own.
fn stat_unless_mount(directory: impl AsFd, name: &Path) -> io::Result<Option<Statx>> {
    let flags = AtFlags::SYMLINK_NOFOLLOW | AtFlags::NO_AUTOMOUNT | AtFlags::STATX_DONT_SYNC;
    let stat = statx(directory, name, flags, StatxFlags::BASIC_STATS)?;
    Ok(Some(stat).filter(|stat| !stat.stx_attributes.contains(StatxAttributes::MOUNT_ROOT)))
}

/// Returns a path to `name` through `/proc/self/fd`, which stays valid if the directory moves.
fn fd_path(directory: &File, name: impl AsRef<OsStr>) -> PathBuf {
    Path::new(&format!("/proc/self/fd/{}", directory.as_raw_fd())).join(name.as_ref())
}

fn open(path: &Path) -> Option<File> {
    OpenOptions::new().read(true).custom_flags(libc::O_DIRECTORY | libc::O_NOFOLLOW).open(path).ok()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn measures_trees_deeper_than_path_max() {
        let root = tempfile::tempdir().unwrap();
        let name = "d".repeat(200);
        let mut directory = open(root.path()).unwrap();
        for _ in 0..2 * MAX_OPEN_LEVELS {
            for child in ["a", &name, "z"] {
                std::fs::create_dir(fd_path(&directory, child)).unwrap();
            }
            std::fs::write(fd_path(&directory, "a/file"), "").unwrap();
            std::fs::write(fd_path(&directory, "z/file"), "").unwrap();
            directory = open(&fd_path(&directory, &name)).unwrap();
        }
        assert_eq!(measure(root.path()).unwrap().inodes, 1 + 10 * MAX_OPEN_LEVELS as u64);
    }

    #[test]
    #[ignore = "requires root and /dev/fuse"]
    fn hung_mount_blocks_neither_measuring_nor_removal() {
        let device = OpenOptions::new().read(true).write(true).open("/dev/fuse").unwrap();
        let root = tempfile::tempdir().unwrap();
        let volumes = root.path().join("volumes");
        let outer = volumes.join("v");
        let dead = volumes.join("v/dead");
        std::fs::create_dir_all(&dead).unwrap();
        // The FUSE device is never read, so every request hangs.
        let options = format!("fd={},rootmode=40000,user_id=0,group_id=0", device.as_raw_fd());
        let options = std::ffi::CString::new(options).unwrap();
        rustix::mount::mount("dead", &dead, "fuse", rustix::mount::MountFlags::empty(), &*options)
            .unwrap();
        assert_eq!([&outer, &dead].map(|path| measure(path).unwrap().inodes), [1, 0]);
        crate::volumes::setup::remove_all(&outer).unwrap();
        assert!(!outer.exists());
    }

    #[test]
    fn finds_a_deleted_file_once_while_it_is_open() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("hidden");
        std::fs::write(&path, vec![1; 1 << 20]).unwrap();
        let mut sleep = std::process::Command::new("sleep");
        sleep.arg("1000").stdin(File::open(&path).unwrap()).stdout(File::open(&path).unwrap());
        let mut child = sleep.stderr(std::process::Stdio::null()).spawn().unwrap();
        let pids = BTreeSet::from([child.id().cast_signed()]);
        let linked = measure_deleted(&pids, &[root.path().to_owned()]);
        std::fs::remove_file(path).unwrap();
        let deleted = measure_deleted(&pids, &[root.path().to_owned()]);
        child.kill().and_then(|()| child.wait()).unwrap();
        assert_eq!((linked.inodes, deleted.inodes), (0, 1));
    }

    #[test]
    fn skips_symlink_targets_and_counts_hard_links_once() {
        let root = tempfile::tempdir().unwrap();
        let outside = tempfile::tempdir().unwrap();
        std::fs::write(outside.path().join("big"), vec![1; 1 << 20]).unwrap();
        std::fs::create_dir_all(root.path().join("a/b")).unwrap();
        std::fs::write(root.path().join("a/b/file"), vec![1; 256 << 10]).unwrap();
        std::fs::hard_link(root.path().join("a/b/file"), root.path().join("a/again")).unwrap();
        std::os::unix::fs::symlink(outside.path(), root.path().join("a/link")).unwrap();
        let size = measure(root.path()).unwrap();
        assert!(((256 << 10)..(512 << 10)).contains(&size.bytes), "{size:?}");
        assert_eq!(size.inodes, 5);
    }
}
