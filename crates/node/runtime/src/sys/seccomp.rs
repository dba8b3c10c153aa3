//! Installs seccomp filters and serves their notifications; see seccomp(2) and seccomp_unotify(2).

use std::{
    io,
    os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd},
};

use nix::errno::Errno;
use seccompiler::sock_filter;

/// Installs a filter on the calling thread.
pub fn install_filter(program: &[sock_filter]) -> io::Result<()> {
    set_mode_filter(program, 0).map(drop)
}

/// Installs a filter on the calling thread and returns its notification descriptor.
pub fn install_filter_with_listener(program: &[sock_filter]) -> io::Result<OwnedFd> {
    let listener = set_mode_filter(program, libc::SECCOMP_FILTER_FLAG_NEW_LISTENER)?;
    // SAFETY: with this flag the result is a new descriptor, which has no other owner.
    Ok(unsafe { OwnedFd::from_raw_fd(listener) })
}

fn set_mode_filter(program: &[sock_filter], flags: libc::c_ulong) -> io::Result<i32> {
    let len =
        u16::try_from(program.len()).map_err(|_| io::Error::other("the filter is too long"))?;
    let program = libc::sock_fprog { len, filter: program.as_ptr().cast_mut().cast() };
    // Before Linux 5.16 a filter otherwise disables speculative store bypass, which can halve the
    // speed of Python and Ruby. That mitigation only protects a process from its own code, and
    // other runtimes also leave it to the process.
    let flags = flags | libc::SECCOMP_FILTER_FLAG_SPEC_ALLOW;
    // SAFETY: the instructions have the kernel's layout, are only read, and outlive the call.
    Ok(Errno::result(unsafe {
        libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, flags, &raw const program)
    })? as i32)
}

/// Receives the next intercepted call. Fails if a signal has interrupted that call.
pub fn receive_notification(listener: BorrowedFd<'_>) -> io::Result<libc::seccomp_notif> {
    // SAFETY: the structure consists of integers.
    let mut notification: libc::seccomp_notif = unsafe { std::mem::zeroed() };
    // SAFETY: the kernel writes one `seccomp_notif`.
    Errno::result(unsafe {
        libc::ioctl(listener.as_raw_fd(), libc::SECCOMP_IOCTL_NOTIF_RECV, &raw mut notification)
    })?;
    Ok(notification)
}

/// Fails the intercepted call `id` with `errno`, or else lets the kernel run it.
pub fn respond(listener: BorrowedFd<'_>, id: u64, errno: Option<i32>) -> io::Result<()> {
    let flags = if errno.is_none() { libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32 } else { 0 };
    let response = libc::seccomp_notif_resp { id, val: 0, error: -errno.unwrap_or(0), flags };
    // SAFETY: the kernel reads one `seccomp_notif_resp`.
    Errno::result(unsafe {
        libc::ioctl(listener.as_raw_fd(), libc::SECCOMP_IOCTL_NOTIF_SEND, &raw const response)
    })?;
    Ok(())
}
