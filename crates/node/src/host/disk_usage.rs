//! What `du` would say of a directory that a container writes to.
//!
//! In: a path. Out: bytes and inodes. Never: a link followed; a whole path of something inside, which a container can make longer than the
//! kernel takes; an open file for every level; a question to what is mounted there, which may never answer.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, FileType, Statx, StatxAttributes, StatxFlags, statx};

/// Bytes of the blocks that stat counts.
const BLOCK: u64 = 512;
/// Directories within each other that stay open while they are measured; to deeper ones the way back is `..`.
const OPEN_LEVELS: usize = 32;

#[derive(Debug, Clone, Copy, Default)]
pub struct Size {
    pub bytes: u64,
    pub inodes: u64,
}

impl Size {
    fn add(&mut self, found: &Statx) {
        self.bytes = self.bytes.saturating_add(found.stx_blocks.saturating_mul(BLOCK));
        self.inodes = self.inodes.saturating_add(1);
    }
}

/// A directory on the way to the one that is being measured.
struct Level {
    open: Option<File>,
    inode: u64,
    /// Directories in it that are not measured yet, with their inodes.
    waiting: Vec<(OsString, u64)>,
}

/// Entries that go away or are moved meanwhile may count nothing.
pub fn of(path: &Path) -> io::Result<Size> {
    let Some(top) = unless_mounted(CWD, path)? else { return Ok(Size::default()) };
    let (mut sum, mut linked) = (Size::default(), BTreeSet::new());
    sum.add(&top);
    let mut enter = |directory: File, inode: u64| {
        let mut waiting = Vec::new();
        for entry in std::fs::read_dir(within(&directory, ".")).into_iter().flatten().flatten() {
            let name = entry.file_name();
            let Ok(Some(inner)) = unless_mounted(&directory, Path::new(&name)) else { continue };
            let is_directory = FileType::from_raw_mode(inner.stx_mode.into()).is_dir();
            // Conda and uv give one file many names: it takes its room once. Each subvolume of btrfs has inode numbers of its own.
            if is_directory || inner.stx_nlink <= 1 || linked.insert((inner.stx_dev_minor, inner.stx_ino)) {
                sum.add(&inner);
            }
            if is_directory {
                waiting.push((name, inner.stx_ino));
            }
        }
        Level { open: Some(directory), inode, waiting }
    };
    let mut way: Vec<Level> = open(path).map(|directory| enter(directory, top.stx_ino)).into_iter().collect();
    while let Some(mut level) = way.pop() {
        let Some(directory) = &level.open else { continue };
        if let Some((name, inode)) = level.waiting.pop() {
            let inner = open(&within(directory, name)).map(|inner| enter(inner, inode));
            if inner.is_some() && way.len() >= OPEN_LEVELS {
                level.open = None;
            }
            way.extend([level].into_iter().chain(inner));
        } else if let Some(above) = way.last_mut().filter(|above| above.open.is_none()) {
            above.open = open(&within(directory, "..")).filter(|found| found.metadata().is_ok_and(|found| found.ino() == above.inode));
        }
    }
    Ok(sum)
}

/// Of a link, the link. `None`: something is mounted there. Devices do not tell that: each subvolume of btrfs is one.
fn unless_mounted(directory: impl AsFd, name: &Path) -> io::Result<Option<Statx>> {
    let without_asking = AtFlags::SYMLINK_NOFOLLOW | AtFlags::NO_AUTOMOUNT | AtFlags::STATX_DONT_SYNC;
    let found = statx(directory, name, without_asking, StatxFlags::BASIC_STATS)?;
    Ok(Some(found).filter(|found| !found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT)))
}

/// This link of the kernel's leads to the open directory, wherever it is now.
fn within(directory: &File, name: impl AsRef<OsStr>) -> PathBuf {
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
    fn nothing_hides_at_the_end_of_a_long_way() {
        let root = tempfile::tempdir().unwrap();
        let (name, mut directory) = ("d".repeat(200), open(root.path()).unwrap());
        for _ in 0..2 * OPEN_LEVELS {
            for made in ["a", &name, "z"] {
                std::fs::create_dir(within(&directory, made)).unwrap();
            }
            std::fs::write(within(&directory, "a/file"), "").unwrap();
            std::fs::write(within(&directory, "z/file"), "").unwrap();
            directory = open(&within(&directory, &name)).unwrap();
        }
        assert_eq!(of(root.path()).unwrap().inodes, 1 + 10 * OPEN_LEVELS as u64);
    }

    #[test]
    #[ignore = "requires root and /dev/fuse"]
    fn a_mount_that_never_answers_is_neither_measured_nor_in_the_way() {
        let device = OpenOptions::new().read(true).write(true).open("/dev/fuse").unwrap();
        let root = tempfile::tempdir().unwrap();
        let volumes = root.path().join("volumes");
        let (outer, dead) = (volumes.join("v"), volumes.join("v/dead"));
        std::fs::create_dir_all(&dead).unwrap();
        // Nobody reads the device.
        let options = format!("fd={},rootmode=40000,user_id=0,group_id=0", device.as_raw_fd());
        nix::mount::mount(Some("dead"), &dead, Some("fuse"), nix::mount::MsFlags::empty(), Some(options.as_str())).unwrap();
        assert_eq!([&outer, &dead].map(|path| of(path).unwrap().inodes), [1, 0]);
        crate::volumes::setup::remove_all(&outer).unwrap();
        assert!(!outer.exists());
    }

    #[test]
    fn a_tree_without_what_links_lead_to_and_each_file_once() {
        let root = tempfile::tempdir().unwrap();
        let outside = tempfile::tempdir().unwrap();
        std::fs::write(outside.path().join("big"), vec![1; 1 << 20]).unwrap();
        std::fs::create_dir_all(root.path().join("a/b")).unwrap();
        std::fs::write(root.path().join("a/b/file"), vec![1; 256 << 10]).unwrap();
        std::fs::hard_link(root.path().join("a/b/file"), root.path().join("a/again")).unwrap();
        std::os::unix::fs::symlink(outside.path(), root.path().join("a/link")).unwrap();
        let size = of(root.path()).unwrap();
        assert!(((256 << 10)..(512 << 10)).contains(&size.bytes), "{size:?}");
        assert_eq!(size.inodes, 5);
    }
}
