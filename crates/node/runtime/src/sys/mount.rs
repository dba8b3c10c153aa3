//! Detached mounts, built on the descriptor-based mount API.

use std::{
    ffi::CString,
    io,
    os::{
        fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd},
        unix::ffi::OsStrExt,
    },
    path::Path,
};

use nix::errno::Errno;
use rustix::{
    fs::CWD,
    mount::{
        self, FsMountFlags, FsOpenFlags, MountAttrFlags, MoveMountFlags, OpenTreeFlags,
        UnmountFlags,
    },
};

/// A set of `MOUNT_ATTR_*` bits.
pub type MountAttributes = u64;

/// Returns a detached copy of the mount at `path`, including its submounts if `recursive`.
///
/// `path` is relative to `directory`; an empty path means `directory` itself.
pub fn open_tree(
    directory: Option<BorrowedFd<'_>>,
    path: &Path,
    recursive: bool,
) -> io::Result<OwnedFd> {
    let mut flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
    flags.set(OpenTreeFlags::AT_RECURSIVE, recursive);
    flags.set(OpenTreeFlags::AT_EMPTY_PATH, path.as_os_str().is_empty());
    Ok(mount::open_tree(directory.unwrap_or(CWD), path, flags)?)
}

/// Returns a detached copy of a single mount, with private propagation.
pub fn open_private_tree(path: &Path) -> io::Result<OwnedFd> {
    let tree = open_tree(None, path, false)?;
    set_attributes(MountRef::Tree(tree.as_fd()), 0, libc::MS_PRIVATE, false)?;
    Ok(tree)
}

/// Calls fsopen(2), which loads the filesystem's module or fails with ENODEV.
pub fn open_filesystem_context(kind: &str) -> io::Result<OwnedFd> {
    Ok(mount::fsopen(kind, FsOpenFlags::FSOPEN_CLOEXEC)?)
}

/// Creates a detached filesystem that needs no block device.
pub fn create_filesystem(
    kind: &str,
    options: &[(&str, &str)],
    attributes: MountAttributes,
) -> io::Result<OwnedFd> {
    let context = open_filesystem_context(kind)?;
    for (key, value) in options {
        mount::fsconfig_set_string(&context, *key, *value)?;
    }
    mount::fsconfig_create(&context)?;
    Ok(mount::fsmount(
        &context,
        FsMountFlags::FSMOUNT_CLOEXEC,
        MountAttrFlags::from_bits_retain(attributes as u32),
    )?)
}

/// Attaches a detached tree at `target`, following symbolic links.
pub fn attach(tree: BorrowedFd<'_>, target: &Path) -> io::Result<()> {
    let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | MoveMountFlags::MOVE_MOUNT_T_SYMLINKS;
    Ok(mount::move_mount(tree, c"", CWD, target, flags)?)
}

/// Attaches a detached tree at an open mount point.
pub fn attach_to(tree: BorrowedFd<'_>, target: BorrowedFd<'_>) -> io::Result<()> {
    let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | MoveMountFlags::MOVE_MOUNT_T_EMPTY_PATH;
    Ok(mount::move_mount(tree, c"", target, c"", flags)?)
}

/// The mount that [`set_attributes`] changes.
pub enum MountRef<'a> {
    Tree(BorrowedFd<'a>),
    Path(&'a Path),
}

/// Calls mount_setattr(2). `propagation` is `MS_PRIVATE`, `MS_SLAVE`, `MS_SHARED`, or 0 to keep it.
pub fn set_attributes(
    mount: MountRef<'_>,
    set: MountAttributes,
    propagation: u64,
    recursive: bool,
) -> io::Result<()> {
    // Selecting an access time mode requires clearing the current one.
    let attr_clr = if set & libc::MOUNT_ATTR__ATIME == 0 { 0 } else { libc::MOUNT_ATTR__ATIME };
    let attributes = libc::mount_attr { attr_set: set, attr_clr, propagation, userns_fd: 0 };
    mount_setattr(mount, attributes, recursive)
}

/// Makes a detached tree show its files' owners as the same IDs inside `user_namespace`.
pub fn set_id_mapping(
    tree: BorrowedFd<'_>,
    user_namespace: BorrowedFd<'_>,
    recursive: bool,
) -> io::Result<()> {
    let attributes = libc::mount_attr {
        attr_set: libc::MOUNT_ATTR_IDMAP,
        attr_clr: 0,
        propagation: 0,
        userns_fd: user_namespace.as_raw_fd() as u64,
    };
    mount_setattr(MountRef::Tree(tree), attributes, recursive)
}

fn mount_setattr(
    mount: MountRef<'_>,
    attributes: libc::mount_attr,
    recursive: bool,
) -> io::Result<()> {
    let mut flags = if recursive { libc::AT_RECURSIVE } else { 0 };
    let (directory, path) = match mount {
        MountRef::Tree(tree) => {
            flags |= libc::AT_EMPTY_PATH;
            (tree.as_raw_fd(), c"".to_owned())
        }
        MountRef::Path(path) => (libc::AT_FDCWD, CString::new(path.as_os_str().as_bytes())?),
    };
    // SAFETY: the kernel only reads the NUL-terminated path and the structure; both outlive the
    // call.
    Errno::result(unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            directory,
            path.as_ptr(),
            flags,
            &raw const attributes,
            size_of::<libc::mount_attr>(),
        )
    })?;
    Ok(())
}

/// Makes `path` the root of the mount namespace and detaches the old root.
pub fn pivot_root(path: &Path) -> io::Result<()> {
    std::env::set_current_dir(path)?;
    // This stacks the old root on top of the new one, so it needs no mount point of its own.
    rustix::process::pivot_root(".", ".")?;
    mount::unmount(".", UnmountFlags::DETACH)?;
    std::env::set_current_dir("/")
}
