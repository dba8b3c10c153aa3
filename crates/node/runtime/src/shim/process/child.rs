//! Clones a shim's child into new namespaces and a cgroup.
//!
//! The child either execs or reports an error and exits. It never returns into the parent's code or
//! runs the parent's destructors.

use std::{
    cell::Cell,
    fs::File,
    io,
    os::fd::{AsFd, BorrowedFd, OwnedFd},
    panic::AssertUnwindSafe,
};

use nix::sys::{
    resource::{UsageWho, getrusage},
    time::{TimeVal, TimeValLike},
};
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::command::{self, ReportSocket};
use crate::{
    Error, ExitUsage,
    error::Context as _,
    host::process,
    shim::{lent_nodes::LentNodes, pid_range::PidRange, seccomp::listener::SeccompListener},
    sys,
};

/// The exit code of a child that failed before exec.
const START_FAILURE_EXIT_CODE: i32 = 127;

/// A child that has started successfully.
pub struct Child {
    pub pid: i32,
    pub pidfd: OwnedFd,
    /// Must be served for as long as the child or its descendants run.
    pub listener: Option<SeccompListener>,
    /// Must be dropped before the exit is recorded.
    pub lent_nodes: Option<LentNodes>,
    /// Must be kept for as long as the child runs.
    pub pid_range: Option<PidRange>,
}

impl Child {
    /// Clones a child and waits until it execs. `flags` selects new namespaces and `cgroup` is an
    /// open v2 cgroup.
    ///
    /// `work` runs in the child and returns only on failure, with the reason. It must keep the
    /// report socket open. That socket hangs up when the parent exits.
    ///
    /// The child gets a copy of the caller's memory, as with fork(2), so it may allocate, and the
    /// caller is unaffected if it is killed.
    ///
    /// # Errors
    ///
    /// Fails if the caller has other threads, `flags` has anything but new mount and PID
    /// namespaces, the clone fails, or `work` returns.
    pub fn start(
        flags: u64,
        cgroup: Option<BorrowedFd<'_>>,
        work: impl Fn(BorrowedFd<'_>) -> String,
    ) -> Result<Self, Error> {
        Self::start_with_pause(flags, cgroup, work, |_| Ok(()))
    }

    /// Like [`Child::start`], and calls `on_pause` with the child's PID when `work` calls
    /// [`command::wait_for_shim`].
    ///
    /// # Errors
    ///
    /// Also fails if `on_pause` does, and then kills the child.
    pub fn start_with_pause(
        flags: u64,
        cgroup: Option<BorrowedFd<'_>>,
        work: impl Fn(BorrowedFd<'_>) -> String,
        on_pause: impl Fn(i32) -> Result<(), Error>,
    ) -> Result<Self, Error> {
        let (report, report_end) =
            ReportSocket::pair().context(|| "create the report socket".into())?;
        let report_end = File::from(report_end);
        let report = Cell::new(Some(report));
        let in_child = || {
            // A copy of the parent's end would hide the parent's exit.
            drop(report.take());
            let reason = std::panic::catch_unwind(AssertUnwindSafe(|| work(report_end.as_fd())));
            command::report_error(
                &report_end,
                &reason.unwrap_or_else(|_| "the shim's child panicked".into()),
            );
            START_FAILURE_EXIT_CODE
        };
        let (pid, pidfd) = sys::process::clone(flags, cgroup, &in_child)
            .context(|| "clone the container process".into())?;
        let mut child = Child { pid, pidfd, listener: None, lent_nodes: None, pid_range: None };
        drop(report_end);
        if let Some(report) = report.take() {
            child.listener = report.wait(|| on_pause(pid)).inspect_err(|_| child.kill())?;
        }
        Ok(child)
    }

    /// Handles the `events` that poll(2) reported for the listener.
    pub fn serve_listener(&mut self, events: PollFlags) {
        self.listener =
            self.listener.take().and_then(|listener| listener.handle(events, Some(self.pid)));
    }

    /// Kills and reaps a child whose start failed.
    pub fn kill(&self) {
        let _ = process::send_signal(self.pidfd.as_fd(), libc::SIGKILL);
        let _ = reap(self.pid);
    }
}

/// Waits for a child. Returns its exit code (128+n for signal n), the terminating signal, and the
/// usage of the child and the descendants that it waited for.
///
/// This avoids nix's `waitpid`, which consumes the status and then fails for real-time signals.
///
/// # Errors
///
/// Fails if `pid` is not a child of this process.
pub fn reap(pid: i32) -> io::Result<(i32, Option<i32>, ExitUsage)> {
    let (status, usage) = sys::process::wait_with_usage(pid)?;
    let signal = libc::WIFSIGNALED(status).then(|| libc::WTERMSIG(status));
    let cpu_time = TimeVal::from(usage.ru_utime) + TimeVal::from(usage.ru_stime);
    let usage = ExitUsage {
        cpu_microseconds: cpu_time.num_microseconds().try_into().ok(),
        peak_memory_bytes: to_peak_bytes(usage.ru_maxrss),
    };
    Ok((signal.map_or(libc::WEXITSTATUS(status), |signal| 128 + signal), signal, usage))
}

/// Converts a child's maximum RSS. That includes the time before `execve`, when the child was a
/// copy of the shim, so a value near the shim's own says nothing about the program.
fn to_peak_bytes(max_rss_kib: libc::c_long) -> Option<u64> {
    let own_kib = getrusage(UsageWho::RUSAGE_SELF).ok()?.max_rss();
    u64::try_from(max_rss_kib * 1024).ok().filter(|_| max_rss_kib > 2 * own_kib)
}

/// Makes the kernel kill this process when its shim dies, since its exit could no longer be
/// recorded.
///
/// # Errors
///
/// Fails if `prctl` fails or the shim has already exited.
pub fn die_with_shim(report: BorrowedFd<'_>) -> Result<(), String> {
    nix::sys::prctl::set_pdeathsig(nix::sys::signal::Signal::SIGKILL)
        .map_err(|error| format!("set the parent death signal: {error}"))?;
    // If the shim died before the `prctl`, the socket is hung up.
    let mut fds = [PollFd::new(&report, PollFlags::empty())];
    match poll(&mut fds, Some(&Timespec::default())) {
        Ok(0) => Ok(()),
        _ => Err("the shim has exited".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn omits_a_peak_inherited_from_the_shim() {
        assert_eq!(to_peak_bytes(getrusage(UsageWho::RUSAGE_SELF).unwrap().max_rss()), None);
        assert_eq!(to_peak_bytes(1 << 30), Some(1 << 40));
    }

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
