//! Mounts `emptyDir` volumes that are backed by huge pages.

use std::{fs, io, os::unix::fs::PermissionsExt, path::Path};

use nix::sys::statfs::{HUGETLBFS_MAGIC, statfs};
use piecework_runtime::{
    host::features::{self, Unavailable},
    mounts::mount_filesystem,
};
use rustix::mount::MountFlags;

/// Checks that the current user can mount a hugetlbfs.
///
/// # Errors
///
/// Fails in rootless mode.
pub fn check_host() -> Result<(), Unavailable> {
    features::require_root("an emptyDir with medium HugePages")
}

/// Mounts the volume at `path` unless it is already there.
///
/// # Errors
///
/// Fails in rootless mode, or if the kernel has no pages of `page_bytes`.
pub fn mount(
    path: &Path,
    group: Option<u32>,
    mode: u32,
    page_bytes: u64,
    max_bytes: u64,
) -> io::Result<()> {
    check_host().map_err(io::Error::other)?;
    fs::create_dir_all(path)?;
    if statfs(path)?.filesystem_type() == HUGETLBFS_MAGIC {
        return Ok(());
    }
    let (gid, mode) = group.map_or((0, mode), |group| (group, mode | 0o2070));
    let options = format!("pagesize={page_bytes},size={max_bytes},mode={mode:o},gid={gid}");
    mount_filesystem("hugetlbfs", path, MountFlags::NODEV, &options)?;
    // The mount option ignores the setgid bit.
    fs::set_permissions(path, fs::Permissions::from_mode(mode))
}
