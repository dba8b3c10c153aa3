//! A shim's child: made into namespaces and a cgroup, where it becomes a program or says why not.
//!
//! In: what the child is to do, in a process with one thread. Out: the child, once its program runs; or its reason.
//! Never: a child that returns to the code of its parent, or that drops something which its parent owns.

use std::{
    fs::File,
    io,
    os::fd::{AsFd, BorrowedFd, OwnedFd},
    panic::AssertUnwindSafe,
};

use nix::poll::PollFlags;
use rustix::{
    io::{Errno, retry_on_intr},
    process::{Pid, WaitOptions, waitpid},
};

use super::command::{self, Report};
use crate::{Error, error::Context as _, linux::process, shim::seccomp::listener::Listener, sys};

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
        let report_end = File::from(report_end);
        let in_child = || {
            let why = std::panic::catch_unwind(AssertUnwindSafe(|| work(report_end.as_fd())));
            command::report(&report_end, &why.unwrap_or_else(|_| "the shim's child panicked".into()));
            FAILED
        };
        let (pid, handle) = sys::process::clone(flags, cgroup, &in_child).context(|| "make a process in its namespaces".into())?;
        let mut child = Child { pid, handle, listener: None };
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
    let pid = Pid::from_raw(pid).ok_or(Errno::CHILD)?;
    let (_, status) = retry_on_intr(|| waitpid(Some(pid), WaitOptions::empty()))?.ok_or(Errno::CHILD)?;
    let signal = status.terminating_signal();
    Ok((signal.map_or(libc::WEXITSTATUS(status.as_raw()), |signal| 128 + signal), signal))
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
