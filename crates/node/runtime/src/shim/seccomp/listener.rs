//! Handles the one call that the default filter passes to the shim: `socketcall(SYS_SOCKET)`.
//!
//! See seccomp_unotify(2), and `socketcall` for the reason.

use std::os::fd::{AsFd, OwnedFd};

use rustix::event::{PollFd, PollFlags};

use crate::sys;

/// The notification descriptor of one installed filter. Once it is closed, the call fails with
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
            redirect(request.pid as i32, child);
            // A redirected call no longer waits for this response.
            let _ = sys::seccomp::reject_call(self.0.as_fd(), request.id, libc::ENOSYS);
        }
        Some(self)
    }
}

#[cfg(target_arch = "x86_64")]
use super::socketcall::redirect;

/// Only i386 has socketcall(2).
#[cfg(not(target_arch = "x86_64"))]
fn redirect(_thread: i32, _child: Option<i32>) {}
