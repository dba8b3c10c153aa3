//! What `du` would say of a directory that a container writes to.
//!
//! In: a path. Out: bytes and inodes. Never: a link followed; a whole path of something inside, which a container can make longer than the
//! kernel takes; an open file for every level.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::fs::{File, Metadata, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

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
    fn add(&mut self, found: &Metadata) {
        self.bytes = self.bytes.saturating_add(found.blocks().saturating_mul(BLOCK));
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
    let top = std::fs::symlink_metadata(path)?;
    let (mut sum, mut linked) = (Size::default(), BTreeSet::new());
    sum.add(&top);
    let mut enter = |directory: File, inode: u64| {
        let mut waiting = Vec::new();
        for entry in std::fs::read_dir(within(&directory, ".")).into_iter().flatten().flatten() {
            // Of a link this is the link.
            let Ok(inner) = entry.metadata() else { continue };
            // Conda and uv give one file many names: it takes its room once.
            if inner.is_dir() || inner.nlink() <= 1 || linked.insert(inner.ino()) {
                sum.add(&inner);
            }
            if inner.is_dir() && inner.dev() == top.dev() {
                waiting.push((entry.file_name(), inner.ino()));
            }
        }
        Level { open: Some(directory), inode, waiting }
    };
    let mut way: Vec<Level> = open(path).map(|directory| enter(directory, top.ino())).into_iter().collect();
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
