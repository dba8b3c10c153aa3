//! Applies `fsGroup` to a persistent volume as upstream does: group ownership, group read and write
//! access, and setgid on directories.
//!
//! The walk uses descriptor-relative `O_PATH` handles, so it neither opens files nor follows
//! symlinks, even ones that a container swaps in concurrently.

use std::{
    fs::{File, Metadata, Permissions},
    io,
    os::{
        fd::AsRawFd,
        unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt},
    },
    path::Path,
};

use rustix::{
    fs::{AtFlags, Gid, Mode, OFlags, chownat, openat},
    io::Errno,
};

/// Mode bits added to files. Directories also get search permission and setgid.
const FILE_BITS: u32 = 0o660;
const DIRECTORY_BITS: u32 = 0o2770;
/// Maximum tree depth. Each level holds a file descriptor.
const MAX_DEPTH: usize = 256;

/// Applies `group` recursively. With `on_mismatch`, does nothing if the root already matches.
///
/// # Errors
///
/// Fails on I/O errors or if the tree is deeper than `MAX_DEPTH`. Permission, read-only and
/// unsupported errors are only logged.
pub fn apply_fs_group(path: &Path, group: u32, on_mismatch: bool) -> io::Result<()> {
    let mut denied = None;
    ignore_denied(apply_to_tree(path, group, on_mismatch, &mut denied), &mut denied)?;
    if let Some(error) = denied {
        tracing::warn!(
            path = %path.display(),
            group,
            %error,
            "failed to apply fsGroup to part of a volume"
        );
    }
    Ok(())
}

/// Ignores errors for entries that cannot be changed, as upstream does: root may be squashed on a
/// network filesystem, or the disk may be read-only. The first such error is stored in `denied`.
fn ignore_denied(result: io::Result<()>, denied: &mut Option<io::Error>) -> io::Result<()> {
    use io::ErrorKind::{PermissionDenied, ReadOnlyFilesystem, Unsupported};
    match result {
        Err(error)
            if matches!(error.kind(), PermissionDenied | ReadOnlyFilesystem | Unsupported) =>
        {
            denied.get_or_insert(error);
            Ok(())
        }
        result => result,
    }
}

fn apply_to_tree(
    path: &Path,
    group: u32,
    on_mismatch: bool,
    denied: &mut Option<io::Error>,
) -> io::Result<()> {
    // The volume's path is set by an administrator and may be a symlink, which the mount follows
    // too.
    let root = std::fs::OpenOptions::new().read(true).custom_flags(libc::O_DIRECTORY).open(path)?;
    if on_mismatch && is_applied(&root.metadata()?, group) {
        return Ok(());
    }
    apply_to_children(&root, group, 0, denied)?;
    // Change the root last, because it marks the whole tree as done.
    set_group_and_mode(&root, group, DIRECTORY_BITS)
}

fn is_applied(metadata: &Metadata, group: u32) -> bool {
    metadata.gid() == group && metadata.mode() & DIRECTORY_BITS == DIRECTORY_BITS
}

fn apply_to_children(
    directory: &File,
    group: u32,
    depth: usize,
    denied: &mut Option<io::Error>,
) -> io::Result<()> {
    if depth > MAX_DEPTH {
        return Err(io::Error::other(format!(
            "directories are nested more than {MAX_DEPTH} levels deep"
        )));
    }
    // `/proc/self/fd` refers to the open directory even if it was moved.
    for entry in std::fs::read_dir(format!("/proc/self/fd/{}", directory.as_raw_fd()))? {
        let name = entry?.file_name();
        let name = name.as_os_str();
        // Use `O_PATH`: a container may have created devices or FIFOs, and opening them has side
        // effects.
        let fd = match openat(
            directory,
            name,
            OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC,
            Mode::empty(),
        ) {
            Ok(fd) => fd,
            // Deleted meanwhile.
            Err(Errno::NOENT) => continue,
            Err(error) => {
                ignore_denied(Err(error.into()), denied)?;
                continue;
            }
        };
        let handle = File::from(fd);
        let kind = handle.metadata()?.file_type();
        let result = if kind.is_dir() {
            ignore_denied(apply_to_children(&handle, group, depth + 1, denied), denied)?;
            set_group_and_mode(&handle, group, DIRECTORY_BITS)
        } else if kind.is_symlink() {
            set_group(&handle, group)
        } else {
            set_group_and_mode(&handle, group, FILE_BITS)
        };
        ignore_denied(result, denied)?;
    }
    Ok(())
}

/// Sets the group and adds `bits`. `handle` may be an `O_PATH` descriptor but not a symlink.
fn set_group_and_mode(handle: &File, group: u32, bits: u32) -> io::Result<()> {
    let metadata = handle.metadata()?;
    if metadata.gid() != group {
        set_group(handle, group)?;
    }
    // Changing the group may have cleared mode bits.
    let mode = (metadata.mode() & 0o7777) | bits;
    if handle.metadata()?.mode() & 0o7777 != mode {
        // `fchmod` does not work on `O_PATH` descriptors.
        std::fs::set_permissions(
            format!("/proc/self/fd/{}", handle.as_raw_fd()),
            Permissions::from_mode(mode),
        )?;
    }
    Ok(())
}

fn set_group(handle: &File, group: u32) -> io::Result<()> {
    Ok(chownat(handle, "", None, Some(Gid::from_raw(group)), AtFlags::EMPTY_PATH)?)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::{fs, os::unix::fs::symlink};

    use rustix::mount::{MountFlags, UnmountFlags, mount, mount_remount, unmount};

    use super::*;

    #[test]
    #[ignore = "requires root"]
    fn read_only_volume_is_left_unchanged() {
        let volume = tempfile::tempdir().unwrap();
        let root = volume.path();
        mount("tmpfs", root, "tmpfs", MountFlags::empty(), None).unwrap();
        fs::write(root.join("data"), "x").unwrap();
        mount_remount(root, MountFlags::RDONLY, "").unwrap();
        let result = apply_fs_group(root, 4321, false);
        let group = fs::metadata(root.join("data")).unwrap().gid();
        unmount(root, UnmountFlags::DETACH).unwrap();
        result.unwrap();
        assert_ne!(group, 4321);
    }

    #[test]
    #[ignore = "requires root"]
    fn applies_recursively_without_following_symlinks() {
        let outside = tempfile::tempdir().unwrap();
        fs::write(outside.path().join("secret"), "x").unwrap();
        fs::set_permissions(outside.path().join("secret"), fs::Permissions::from_mode(0o600))
            .unwrap();
        let volume = tempfile::tempdir().unwrap();
        let root = volume.path();
        fs::create_dir_all(root.join("d/e")).unwrap();
        fs::write(root.join("d/e/f"), "x").unwrap();
        fs::set_permissions(root.join("d/e/f"), fs::Permissions::from_mode(0o700)).unwrap();
        symlink(outside.path(), root.join("d/out")).unwrap();
        symlink(outside.path().join("secret"), root.join("link")).unwrap();
        // Opening a socket fails, so it stands in for files that must not be opened, such as
        // terminals.
        let _socket = std::os::unix::net::UnixListener::bind(root.join("d/socket")).unwrap();
        fs::set_permissions(root.join("d/socket"), fs::Permissions::from_mode(0o600)).unwrap();
        let gid_and_mode = |path: &Path| {
            let metadata = fs::symlink_metadata(path).unwrap();
            (metadata.gid(), metadata.mode() & 0o7777)
        };
        let before = gid_and_mode(&outside.path().join("secret"));
        symlink(root, outside.path().join("way")).unwrap();
        apply_fs_group(&outside.path().join("way"), 4321, true).unwrap();
        assert_eq!(gid_and_mode(&root.join("d/e/f")), (4321, 0o760));
        assert_eq!(
            (gid_and_mode(&root.join("d/e")).0, gid_and_mode(&root.join("d/e")).1 & 0o2770),
            (4321, 0o2770)
        );
        assert_eq!(gid_and_mode(&root.join("link")).0, 4321);
        assert_eq!(gid_and_mode(&root.join("d/socket")), (4321, 0o660));
        assert_eq!(gid_and_mode(&outside.path().join("secret")), before);
        fs::write(root.join("later"), "x").unwrap();
        fs::set_permissions(root.join("later"), fs::Permissions::from_mode(0o600)).unwrap();
        apply_fs_group(root, 4321, true).unwrap();
        assert_eq!(
            gid_and_mode(&root.join("later")),
            (4321, 0o600),
            "skipped because the root matches"
        );
        apply_fs_group(root, 4321, false).unwrap();
        assert_eq!(gid_and_mode(&root.join("later")).1, 0o660);
    }
}
