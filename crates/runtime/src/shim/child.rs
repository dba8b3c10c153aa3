//! A shim's child: made into namespaces and a cgroup, where it becomes a program or says why not.
//!
//! In: what the child is to do, in a process with one thread. Out: the child, once its program runs; or its reason.
//! Never: a child that returns to the code of its parent, or that drops something which its parent owns.

use std::{
    io,
    os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd},
    panic::AssertUnwindSafe,
};

use super::command::{self, Report};
use crate::{Error, error::Context as _, linux::process};

/// As in the kernel; libc's constant has too few bits.
const CLONE_INTO_CGROUP: u64 = 1 << 33;
/// Exit code of a child that has reported why there is no program.
const FAILED: i32 = 127;

/// Which memory a child has until it executes its program.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Memory {
    /// A copy of its parent's, as after fork(2).
    Copied,
    /// Its parent's own, who stands still meanwhile, as after vfork(2): no page is copied, and none has to be given back. Whoever could
    /// trace the child would have the parent. What the child allocates stays. One that is killed in the middle of that may leave the
    /// allocator broken: the parent may crash then, and should in any case not go on for long.
    Borrowed,
}

pub struct Child {
    pub pid: i32,
    /// A pidfd of it.
    pub handle: OwnedFd,
}

impl Child {
    /// Returns when the child has executed a program. `flags`: its new namespaces. `cgroup`: an open directory of the v2 tree.
    ///
    /// `work` runs in the child, and returns only the reason why there is no program. It gets the pipe for that reason, which it has to
    /// leave open; its other end is closed when the parent has ended, and the child has closed its own copy.
    pub fn start(
        flags: u64,
        cgroup: Option<BorrowedFd<'_>>,
        memory: Memory,
        work: impl Fn(BorrowedFd<'_>) -> String,
    ) -> Result<Self, Error> {
        let (report, report_end) = Report::pair().context(|| "make a pipe".into())?;
        let in_child = || {
            let why = std::panic::catch_unwind(AssertUnwindSafe(|| work(report_end.as_fd())));
            command::report(report_end.as_raw_fd(), &why.unwrap_or_else(|_| "the shim's child panicked".into()));
        };
        let child = clone(flags, cgroup, memory, &in_child).context(|| "make a process in its namespaces".into())?;
        drop(report_end);
        report.wait().inspect_err(|_| child.kill())?;
        Ok(child)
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

/// The whole life of a child, unless it executes a program.
extern "C" fn live(work: &&dyn Fn()) -> ! {
    work();
    // SAFETY: ends the process without running what was registered by the process that it was cloned from.
    unsafe { libc::_exit(FAILED) }
}

fn clone(flags: u64, cgroup: Option<BorrowedFd<'_>>, memory: Memory, work: &dyn Fn()) -> io::Result<Child> {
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
    let pid = match memory {
        Memory::Copied => with_copy(arguments, work),
        Memory::Borrowed => with_borrowed(arguments, work),
    }?;
    // SAFETY: the kernel has just made this descriptor, nobody else owns it.
    Ok(Child { pid, handle: unsafe { OwnedFd::from_raw_fd(pidfd) } })
}

fn with_copy(arguments: libc::clone_args, work: &dyn Fn()) -> io::Result<i32> {
    // SAFETY: without CLONE_VM the child has its own memory, as after fork; there is one thread, so no lock is held by another. The kernel
    // reads the structure and writes one descriptor.
    match unsafe { libc::syscall(libc::SYS_clone3, &raw const arguments, size_of::<libc::clone_args>()) } {
        0 => live(&work),
        pid if pid > 0 => Ok(pid as i32),
        _ => Err(io::Error::last_os_error()),
    }
}

/// libc has no `clone3`, and a function that the child returned from would spoil the stack for the parent.
#[cfg(target_arch = "x86_64")]
fn with_borrowed(mut arguments: libc::clone_args, work: &dyn Fn()) -> io::Result<i32> {
    arguments.flags |= (libc::CLONE_VM | libc::CLONE_VFORK) as u64;
    let result: i64;
    // SAFETY: for the parent this is a call of `live` that never happened: it stands still until the child has executed a program or ended,
    // so the memory has one user at a time. The child stays below the stack pointer, where a block without `nostack` may call functions,
    // and never leaves the block.
    unsafe {
        std::arch::asm!(
            "syscall",
            "test rax, rax",
            "jnz 2f",
            "mov rdi, rdx",
            "call {live}",
            "2:",
            live = sym live,
            inlateout("rax") libc::SYS_clone3 => result,
            in("rdi") &raw const arguments,
            in("rsi") size_of::<libc::clone_args>(),
            in("rdx") &raw const work,
            clobber_abi("C"),
        );
    }
    if result < 0 { Err(io::Error::from_raw_os_error(-result as i32)) } else { Ok(result as i32) }
}

/// A copy does the same, only more slowly.
#[cfg(not(target_arch = "x86_64"))]
use with_copy as with_borrowed;
