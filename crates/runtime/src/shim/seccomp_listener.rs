//! Handles the one call that the default filter passes to the shim: `socketcall(SYS_SOCKET)`.
//!
//! See seccomp_unotify(2), and `socketcall` for the reason.

use std::os::fd::{AsFd, AsRawFd, OwnedFd};

use nix::poll::{PollFd, PollFlags};

/// The notification descriptor of one installed filter. Once it is closed, the call fails with
/// ENOSYS.
pub struct Listener(pub OwnedFd);

impl Listener {
    pub fn poll_fd(&self) -> PollFd<'_> {
        PollFd::new(self.0.as_fd(), PollFlags::POLLIN)
    }

    /// Handles the `events` that poll(2) reported. Returns `None` once no process uses the filter.
    /// The exit status of `child`, the shim's own child, is left for the caller to collect.
    pub fn handle(self, events: PollFlags, child: Option<i32>) -> Option<Self> {
        if !events.contains(PollFlags::POLLIN) {
            return events.is_empty().then_some(self);
        }
        // SAFETY: the structure consists of integers.
        let mut request: libc::seccomp_notif = unsafe { std::mem::zeroed() };
        // SAFETY: the kernel writes one `seccomp_notif`. This fails if a signal withdrew the call.
        if unsafe { libc::ioctl(self.0.as_raw_fd(), libc::SECCOMP_IOCTL_NOTIF_RECV, &raw mut request) } == 0 {
            redirect(request.pid as i32, child);
            // A redirected call no longer waits for this response.
            let response = libc::seccomp_notif_resp { id: request.id, val: 0, error: -libc::ENOSYS, flags: 0 };
            // SAFETY: the kernel reads one `seccomp_notif_resp`.
            unsafe { libc::ioctl(self.0.as_raw_fd(), libc::SECCOMP_IOCTL_NOTIF_SEND, &raw const response) };
        }
        Some(self)
    }
}

#[cfg(target_arch = "x86_64")]
use super::socketcall::redirect;

/// Only i386 has socketcall(2).
#[cfg(not(target_arch = "x86_64"))]
fn redirect(_thread: i32, _child: Option<i32>) {}
