//! Handles the calls that the default filter passes to the shim: `socketcall(SYS_SOCKET)`, and a
//! command's `kill(pid, 0)`.
//!
//! See seccomp_unotify(2), and `socketcall` and `pid_range` for the reasons.

use std::os::fd::{AsFd, OwnedFd};

use rustix::event::{PollFd, PollFlags};

use super::abi::Abi;
use crate::{shim::pid_range, sys};

/// The notification descriptor of one installed filter. Once it is closed, the calls fail with
/// ENOSYS.
pub struct SeccompListener(pub OwnedFd);

impl SeccompListener {
    /// Returns the fd to poll for notifications.
    pub fn poll_fd(&self) -> PollFd<'_> {
        PollFd::new(&self.0, PollFlags::IN)
    }

    /// Handles the `events` that poll(2) reported. Returns `None` once no process uses the filter.
    /// The exit status of `child`, the shim's own child, is left for the caller to collect.
    pub fn handle(self, events: PollFlags, child: Option<i32>) -> Option<Self> {
        if !events.contains(PollFlags::IN) {
            return events.is_empty().then_some(self);
        }
        if let Ok(request) = sys::seccomp::receive_notification(self.0.as_fd()) {
            let errno = if request.data.arch == Abi::Native.audit_arch() {
                // As on the host, EPERM says that the process exists but cannot be signalled.
                let pid = request.data.args[0] as i32;
                let exists = child.is_some_and(|init| pid_range::is_used_elsewhere(init, pid));
                exists.then_some(libc::EPERM)
            } else {
                redirect(request.pid as i32, child);
                // A redirected call no longer waits for this response.
                Some(libc::ENOSYS)
            };
            let _ = sys::seccomp::respond(self.0.as_fd(), request.id, errno);
        }
        Some(self)
    }
}

#[cfg(target_arch = "x86_64")]
use super::socketcall::redirect;

/// Only i386 has socketcall(2).
#[cfg(not(target_arch = "x86_64"))]
fn redirect(_thread: i32, _child: Option<i32>) {}
