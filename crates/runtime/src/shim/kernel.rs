//! System calls that libc and nix do not wrap: mounts as file descriptors above all.
//!
//! In: plain values. Out: owned descriptors, errors of the kernel. Never: a decision; more than one call.

use std::{
    ffi::CString,
    io,
    os::{
        fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd},
        unix::ffi::OsStrExt,
    },
    path::Path,
};

/// `MOUNT_ATTR_…`
pub type Attributes = u64;

/// A copy of the mounts at `path` below `directory` (with all below them if `recursive`) that is attached nowhere. An empty path:
/// `directory` itself.
pub fn open_tree(directory: Option<BorrowedFd<'_>>, path: &Path, recursive: bool) -> io::Result<OwnedFd> {
    let mut flags = libc::OPEN_TREE_CLONE | libc::OPEN_TREE_CLOEXEC;
    if recursive {
        flags |= libc::AT_RECURSIVE as u32;
    }
    if path.as_os_str().is_empty() {
        flags |= libc::AT_EMPTY_PATH as u32;
    }
    let path = terminated(path)?;
    // SAFETY: the path is a terminated string that outlives the call.
    descriptor(unsafe { libc::syscall(libc::SYS_open_tree, at(directory), path.as_ptr(), flags) })
}

/// As `open_tree`, for one mount, from which nothing spreads to the one it was copied from.
pub fn private_tree(path: &Path) -> io::Result<OwnedFd> {
    let tree = open_tree(None, path, false)?;
    set_attributes(Mounted::Tree(tree.as_fd()), 0, libc::MS_PRIVATE, false)?;
    Ok(tree)
}

/// Where a new filesystem is configured. The kernel loads the module that it needs, and says ENODEV if there is none.
pub fn filesystem_context(kind: &str) -> io::Result<OwnedFd> {
    let kind = terminated(Path::new(kind))?;
    // SAFETY: the name is a terminated string that outlives the call.
    descriptor(unsafe {
        libc::syscall(libc::SYS_fsopen, kind.as_ptr(), 1 /* FSOPEN_CLOEXEC */)
    })
}

/// A new filesystem without a block device, attached nowhere. `options`: names and values.
pub fn new_filesystem(kind: &str, options: &[(&str, &str)], attributes: Attributes) -> io::Result<OwnedFd> {
    let context = filesystem_context(kind)?;
    let configure = |command: u32, key: Option<&CString>, value: Option<&CString>| {
        let pointer = |text: Option<&CString>| text.map_or(std::ptr::null(), |text| text.as_ptr());
        // SAFETY: both strings are terminated or null and outlive the call.
        done(unsafe { libc::syscall(libc::SYS_fsconfig, context.as_raw_fd(), command, pointer(key), pointer(value), 0) })
    };
    for (key, value) in options {
        configure(libc::FSCONFIG_SET_STRING, Some(&terminated(Path::new(key))?), Some(&terminated(Path::new(value))?))?;
    }
    configure(libc::FSCONFIG_CMD_CREATE, None, None)?;
    // SAFETY: plain system call on an open descriptor.
    descriptor(unsafe {
        libc::syscall(libc::SYS_fsmount, context.as_raw_fd(), 1 /* FSMOUNT_CLOEXEC */, attributes)
    })
}

/// Attaches a detached tree at `target`, following links there.
pub fn attach(tree: BorrowedFd<'_>, target: &Path) -> io::Result<()> {
    let target = terminated(target)?;
    let flags = libc::MOVE_MOUNT_F_EMPTY_PATH | libc::MOVE_MOUNT_T_SYMLINKS;
    // SAFETY: the path is a terminated string that outlives the call.
    done(unsafe { libc::syscall(libc::SYS_move_mount, tree.as_raw_fd(), c"".as_ptr(), libc::AT_FDCWD, target.as_ptr(), flags) })
}

/// Attaches a detached tree at the place that is open.
pub fn attach_to(tree: BorrowedFd<'_>, place: BorrowedFd<'_>) -> io::Result<()> {
    let flags = libc::MOVE_MOUNT_F_EMPTY_PATH | libc::MOVE_MOUNT_T_EMPTY_PATH;
    // SAFETY: both paths are terminated strings that live for ever.
    done(unsafe { libc::syscall(libc::SYS_move_mount, tree.as_raw_fd(), c"".as_ptr(), place.as_raw_fd(), c"".as_ptr(), flags) })
}

/// What `set_attributes` acts on.
pub enum Mounted<'a> {
    Tree(BorrowedFd<'a>),
    Path(&'a Path),
}

/// Sets attributes, and with `propagation` (`MS_PRIVATE`, `MS_SLAVE`, `MS_SHARED`) the propagation type, of a mount; with `recursive` of
/// all below.
pub fn set_attributes(mount: Mounted<'_>, set: Attributes, propagation: u64, recursive: bool) -> io::Result<()> {
    let attributes = libc::mount_attr { attr_set: set, attr_clr: 0, propagation, userns_fd: 0 };
    let mut flags = if recursive { libc::AT_RECURSIVE } else { 0 };
    let (directory, path) = match mount {
        Mounted::Tree(tree) => {
            flags |= libc::AT_EMPTY_PATH;
            (tree.as_raw_fd(), c"".to_owned())
        }
        Mounted::Path(path) => (libc::AT_FDCWD, terminated(path)?),
    };
    // SAFETY: the path is a terminated string, the structure is read by the kernel; both outlive the call.
    done(unsafe {
        libc::syscall(libc::SYS_mount_setattr, directory, path.as_ptr(), flags, &raw const attributes, size_of::<libc::mount_attr>())
    })
}

/// Makes `path` the root and the old root unreachable for the process's mount namespace.
pub fn pivot_root(path: &Path) -> io::Result<()> {
    std::env::set_current_dir(path)?;
    // With the same directory twice the old root lies over the new one until it is detached.
    nix::unistd::pivot_root(".", ".")?;
    nix::mount::umount2(".", nix::mount::MntFlags::MNT_DETACH)?;
    std::env::set_current_dir("/")
}

/// A new, empty session keyring, so that the keys of whoever started us stay out of reach.
pub fn new_session_keyring() -> io::Result<()> {
    const JOIN_SESSION_KEYRING: i32 = 1;
    // SAFETY: plain system call; no name is given.
    done(unsafe { libc::syscall(libc::SYS_keyctl, JOIN_SESSION_KEYRING, std::ptr::null::<libc::c_char>()) })
}

/// Closes every descriptor from 3 on but `kept`.
///
/// # Safety
/// Whoever owns one of them must neither use nor drop it any more.
pub unsafe fn close_all_but(kept: BorrowedFd<'_>) -> io::Result<()> {
    let kept = kept.as_raw_fd() as u32;
    for (first, last) in [(3, kept.saturating_sub(1)), (kept.max(2) + 1, u32::MAX)] {
        if first <= last {
            // SAFETY: the caller's promise; no memory is passed.
            done(unsafe { libc::syscall(libc::SYS_close_range, first, last, 0) })?;
        }
    }
    Ok(())
}

/// Whether the working directory is below the process's root. libc's `getcwd` would hide what the kernel says of one that is not.
pub fn working_directory_is_inside() -> io::Result<bool> {
    let mut path = [0u8; libc::PATH_MAX as usize];
    // SAFETY: the kernel writes no more bytes than there are.
    done(unsafe { libc::syscall(libc::SYS_getcwd, path.as_mut_ptr(), path.len()) })?;
    Ok(path[0] == b'/')
}

/// Renames unless the new name exists.
pub fn rename_new(from: &Path, to: &Path) -> io::Result<()> {
    let (from, to) = (terminated(from)?, terminated(to)?);
    // SAFETY: both are terminated strings that outlive the call.
    done(unsafe { libc::syscall(libc::SYS_renameat2, libc::AT_FDCWD, from.as_ptr(), libc::AT_FDCWD, to.as_ptr(), libc::RENAME_NOREPLACE) })
}

/// Sets the size of a terminal; its programs get SIGWINCH.
pub fn resize_terminal(terminal: BorrowedFd<'_>, columns: u16, rows: u16) -> io::Result<()> {
    let size = libc::winsize { ws_row: rows, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 };
    // SAFETY: the descriptor is open; the kernel reads one `winsize`.
    done(unsafe { libc::ioctl(terminal.as_raw_fd(), libc::TIOCSWINSZ, &raw const size) }.into())
}

/// The kernel's text of a path.
pub fn terminated(path: &Path) -> io::Result<CString> {
    Ok(CString::new(path.as_os_str().as_bytes())?)
}

fn at(directory: Option<BorrowedFd<'_>>) -> i32 {
    directory.map_or(libc::AT_FDCWD, |directory| directory.as_fd().as_raw_fd())
}

fn done(result: libc::c_long) -> io::Result<()> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

fn descriptor(result: libc::c_long) -> io::Result<OwnedFd> {
    done(result)?;
    // SAFETY: called with the result of system calls that return a new descriptor, which nobody else owns.
    Ok(unsafe { OwnedFd::from_raw_fd(result as i32) })
}
