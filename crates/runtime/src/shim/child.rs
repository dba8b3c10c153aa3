//! A shim's child: made into namespaces and a cgroup, where it becomes a program or says why not.
//!
//! In: what the child is to do, in a process with one thread. Out: the child, once its program runs; or its reason.
//! Never: a child that returns to the code of its parent, or that drops something which its parent owns.

use std::{
    io,
    os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd},
    panic::AssertUnwindSafe,
};

use nix::{
    poll::PollFlags,
    sched::{CloneFlags, unshare},
};

use super::{
    command::{self, Report},
    seccomp_listener::Listener,
};
use crate::{Error, error::Context as _, linux::process};

/// As in the kernel; libc's constant has too few bits.
const CLONE_INTO_CGROUP: u64 = 1 << 33;
/// Exit code of a child that has reported why there is no program.
const FAILED: i32 = 127;

pub struct Child {
    pub pid: i32,
    /// A pidfd of it.
    pub handle: OwnedFd,
    /// Must be served for as long as the child or its descendants run.
    pub listener: Option<Listener>,
}

impl Child {
    /// Returns when the child has executed a program. `flags`: its new namespaces. `cgroup`: an open directory of the v2 tree.
    ///
    /// `work` runs in the child, and returns only the reason why there is no program. It gets the socket for that reason, which it has to
    /// leave open; its other end is closed when the parent has ended, and the child has closed its own copy.
    ///
    /// The child gets a copy of the caller's memory, as with fork(2), so it may allocate, and the
    /// caller is unaffected if it is killed.
    ///
    /// # Errors
    /// If the caller has other threads, `flags` has anything but new mount and PID namespaces, the
    /// clone fails, or `work` returns.
    pub fn start(flags: u64, cgroup: Option<BorrowedFd<'_>>, work: impl Fn(BorrowedFd<'_>) -> String) -> Result<Self, Error> {
        let (report, report_end) = Report::pair().context(|| "create the report socket".into())?;
        let in_child = || {
            let why = std::panic::catch_unwind(AssertUnwindSafe(|| work(report_end.as_fd())));
            command::report(report_end.as_raw_fd(), &why.unwrap_or_else(|_| "the shim's child panicked".into()));
        };
        let mut child = clone(flags, cgroup, &in_child).context(|| "make a process in its namespaces".into())?;
        drop(report_end);
        child.listener = report.wait().inspect_err(|_| child.kill())?;
        Ok(child)
    }

    /// Handles the `events` that poll(2) reported for the listener.
    pub fn serve_listener(&mut self, events: PollFlags) {
        self.listener = self.listener.take().and_then(|listener| listener.handle(events, Some(self.pid)));
    }

    /// Ends one that could not be started properly.
    pub fn kill(&self) {
        let _ = process::send_signal(self.handle.as_fd(), libc::SIGKILL);
        let _ = reap(self.pid);
    }
}

/// Waits for the end of a child. Out: its exit code as a shell tells it, and the signal that ended it. (nix's `waitpid` takes the status
/// and then fails when that is a real-time signal.)
pub fn reap(pid: i32) -> io::Result<(i32, Option<i32>)> {
    let mut status = 0;
    // SAFETY: the kernel writes one integer.
    while unsafe { libc::waitpid(pid, &raw mut status, 0) } < 0 {
        let error = io::Error::last_os_error();
        if error.kind() != io::ErrorKind::Interrupted {
            return Err(error);
        }
    }
    let signal = libc::WIFSIGNALED(status).then(|| libc::WTERMSIG(status));
    Ok((signal.map_or(libc::WEXITSTATUS(status), |signal| 128 + signal), signal))
}

fn clone(flags: u64, cgroup: Option<BorrowedFd<'_>>, work: &dyn Fn()) -> io::Result<Child> {
    if flags & !((libc::CLONE_NEWNS | libc::CLONE_NEWPID) as u64) != 0 {
        return Err(io::Error::other(format!("unsupported clone flags {flags:#x}")));
    }
    // A no-op that fails if another thread shares this address space; see unshare(2).
    unshare(CloneFlags::CLONE_VM).map_err(|error| io::Error::other(format!("only a single-threaded process may fork: {error}")))?;
    let mut pidfd: libc::c_int = -1;
    // SAFETY: an all-zero structure is a valid one.
    let mut arguments: libc::clone_args = unsafe { std::mem::zeroed() };
    arguments.flags = flags | libc::CLONE_PIDFD as u64;
    arguments.pidfd = &raw mut pidfd as u64;
    arguments.exit_signal = libc::SIGCHLD as u64;
    if let Some(cgroup) = cgroup {
        arguments.flags |= CLONE_INTO_CGROUP;
        arguments.cgroup = cgroup.as_raw_fd() as u64;
    }
    // SAFETY: as checked above, the child shares neither memory nor descriptors, and no other
    // thread can hold a lock. The kernel reads `arguments` and writes `pidfd`.
    match unsafe { libc::syscall(libc::SYS_clone3, &raw const arguments, size_of::<libc::clone_args>()) } {
        0 => {
            work();
            // SAFETY: exits without running the parent's exit handlers.
            unsafe { libc::_exit(FAILED) }
        }
        // SAFETY: the kernel has just created this descriptor, so it has no other owner.
        pid if pid > 0 => Ok(Child { pid: pid as i32, handle: unsafe { OwnedFd::from_raw_fd(pidfd) }, listener: None }),
        _ => Err(io::Error::last_os_error()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn start_error(flags: i32) -> String {
        Child::start(flags as u64, None, |_| "the child ran".into()).err().unwrap().to_string()
    }

    #[test]
    fn rejects_flags_that_share_state_with_the_child() {
        for flag in [libc::CLONE_VM | libc::CLONE_VFORK, libc::CLONE_FILES] {
            assert!(start_error(flag).contains("unsupported clone flags"));
        }
    }

    #[test]
    fn rejects_a_caller_with_other_threads() {
        let error = std::thread::spawn(|| start_error(0)).join().unwrap();
        assert!(error.contains("single-threaded"), "{error}");
    }
}
