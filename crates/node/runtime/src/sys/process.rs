//! Process creation, termination and signals.
//!
//! Only single-threaded processes fork. This is checked on every call, so a child never inherits a
//! lock that another thread holds, and may allocate.

use rustix::process::{Pid, PidfdFlags, pidfd_open};
use std::{
    fs, io,
    os::{
        fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd},
        unix::process::CommandExt,
    },
    process::Command,
    ptr,
};

use nix::{
    errno::Errno,
    sched::{CloneFlags, unshare},
    unistd::ForkResult,
};

/// libc's constant is truncated to 32 bits.
const CLONE_INTO_CGROUP: u64 = 1 << 33;

fn ensure_single_threaded() -> io::Result<()> {
    // This no-op succeeds only if nothing shares the address space; see unshare(2). Its failure
    // proves nothing: a child shares it until shortly after its exec, and seccomp may deny the call.
    if unshare(CloneFlags::CLONE_VM).is_ok() || fs::read_dir("/proc/self/task")?.count() == 1 {
        Ok(())
    } else {
        Err(io::Error::other("only a single-threaded process may fork"))
    }
}

/// Asks for the normal scheduling policy, nice value and I/O priority for the calling thread. Without
/// privileges, the kernel grants only the last, and the way back from `SCHED_BATCH`.
pub fn reset_priority() {
    const IOPRIO_WHO_PROCESS: libc::c_int = 1;
    let _ = rustix::process::setpriority_process(None, 0);
    // The kernel's `sched_param` has only this field. musl does not implement the function.
    let static_priority: libc::c_int = 0;
    // SAFETY: the only pointer is to a live value of the size that the kernel reads.
    unsafe {
        libc::syscall(
            libc::SYS_sched_setscheduler,
            0,
            libc::SCHED_OTHER,
            &raw const static_priority,
        );
        libc::syscall(libc::SYS_ioprio_set, IOPRIO_WHO_PROCESS, 0, 0);
    }
}

/// Calls fork(2). Fails if the process has other threads.
pub fn fork() -> io::Result<ForkResult> {
    ensure_single_threaded()?;
    // SAFETY: there is no other thread, so the child is not limited to async-signal-safe calls.
    Ok(unsafe { nix::unistd::fork() }?)
}

/// Runs `child` in a copy of this process, which exits with the code that `child` returns.
///
/// `cgroup` is an open cgroup v2 directory to start in. Returns the child's PID and a pidfd.
///
/// # Errors
///
/// Fails if the process has other threads, `flags` has anything but `CLONE_NEWNS` and
/// `CLONE_NEWPID`, or clone3(2) fails.
pub fn clone(
    flags: u64,
    cgroup: Option<BorrowedFd<'_>>,
    child: &dyn Fn() -> i32,
) -> io::Result<(i32, OwnedFd)> {
    if flags & !((libc::CLONE_NEWNS | libc::CLONE_NEWPID) as u64) != 0 {
        return Err(io::Error::other(format!("unsupported clone flags {flags:#x}")));
    }
    ensure_single_threaded()?;
    let mut pidfd: libc::c_int = -1;
    // SAFETY: the structure consists of integers.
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
    let result = Errno::result(unsafe {
        libc::syscall(libc::SYS_clone3, &raw const arguments, size_of::<libc::clone_args>())
    });
    // The default seccomp filters of container engines deny clone3, which a host process can avoid.
    if result == Err(Errno::ENOSYS) && flags == 0 && cgroup.is_none() {
        let ForkResult::Parent { child } = fork()? else { exit(child()) };
        let pid = Pid::from_raw(child.as_raw()).ok_or(Errno::ESRCH)?;
        return Ok((child.as_raw(), pidfd_open(pid, PidfdFlags::empty())?));
    }
    match result? {
        0 => exit(child()),
        // SAFETY: the kernel has just created this descriptor, so it has no other owner.
        pid => Ok((pid as i32, unsafe { OwnedFd::from_raw_fd(pidfd) })),
    }
}

/// Waits for the child `pid` with wait4(2), and returns its raw status and resource usage.
pub fn wait_with_usage(pid: i32) -> io::Result<(i32, libc::rusage)> {
    let mut status = 0;
    // SAFETY: the structure consists of integers.
    let mut usage: libc::rusage = unsafe { std::mem::zeroed() };
    loop {
        // SAFETY: both pointers are valid for writes.
        match Errno::result(unsafe { libc::wait4(pid, &raw mut status, 0, &raw mut usage) }) {
            Ok(_) => return Ok((status, usage)),
            Err(Errno::EINTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
}

/// Exits without running the exit handlers inherited from the parent.
pub fn exit(code: i32) -> ! {
    // SAFETY: _exit(2) has no preconditions.
    unsafe { libc::_exit(code) }
}

/// Closes every descriptor but `keep`, and sleeps until the process is killed.
///
/// Exits instead if the process has other threads.
pub fn park_forever(keep: Option<BorrowedFd<'_>>) -> ! {
    if ensure_single_threaded().is_err() {
        exit(1);
    }
    // SAFETY: the only thread never returns to the owners of the descriptors.
    let _ = unsafe { close_from(0, keep) };
    loop {
        nix::unistd::pause();
    }
}

/// Closes every descriptor but `keep` and the standard streams.
///
/// # Safety
///
/// The owners of the closed descriptors must neither use nor drop them afterwards.
pub unsafe fn close_all_but(keep: BorrowedFd<'_>) -> io::Result<()> {
    // SAFETY: guaranteed by the caller.
    unsafe { close_from(3, Some(keep)) }
}

/// # Safety
///
/// See [`close_all_but`].
unsafe fn close_from(first: u32, keep: Option<BorrowedFd<'_>>) -> io::Result<()> {
    let keep = keep.map_or(u32::MAX, |fd| fd.as_raw_fd() as u32);
    for range in [first..keep, first.max(keep.saturating_add(1))..u32::MAX] {
        if !range.is_empty() {
            // SAFETY: the call takes no pointers, and the caller has given up the descriptors.
            Errno::result(unsafe {
                libc::syscall(libc::SYS_close_range, range.start, range.end - 1, 0)
            })?;
        }
    }
    Ok(())
}

/// Calls pidfd_send_signal(2). rustix's safe API cannot express signal 0 or real-time signals.
pub fn send_signal(pidfd: BorrowedFd<'_>, signal: i32) -> nix::Result<()> {
    // SAFETY: the `siginfo_t` pointer may be null.
    Errno::result(unsafe {
        libc::syscall(libc::SYS_pidfd_send_signal, pidfd.as_raw_fd(), signal, ptr::null::<u8>(), 0)
    })
    .map(drop)
}

/// The action taken on a signal that has no handler.
#[derive(Clone, Copy)]
pub enum Disposition {
    Default,
    Ignore,
}

/// Sets the disposition of `signal`. Has no effect on SIGKILL and SIGSTOP.
pub fn set_disposition(signal: i32, disposition: Disposition) {
    let handler = match disposition {
        Disposition::Default => libc::SIG_DFL,
        Disposition::Ignore => libc::SIG_IGN,
    };
    // The kernel's `struct sigaction`, without flags or mask. libc rejects signals 32 and 33.
    let action = [handler, 0, 0, 0];
    // SAFETY: the kernel reads at most 32 bytes from `action`, which installs no handler.
    unsafe {
        libc::syscall(
            libc::SYS_rt_sigaction,
            signal,
            action.as_ptr(),
            ptr::null::<u64>(),
            size_of::<u64>(),
        )
    };
}

/// Makes `command` start with no signal ignored, and be killed when the spawning thread exits.
pub fn reset_signals_and_die_with_parent(command: &mut Command) {
    let prepare = || -> io::Result<()> {
        (1..=64).for_each(|signal| set_disposition(signal, Disposition::Default));
        Ok(nix::sys::prctl::set_pdeathsig(nix::sys::signal::Signal::SIGKILL)?)
    };
    // SAFETY: the closure only makes system calls, so it is async-signal-safe.
    unsafe { command.pre_exec(prepare) };
}

/// Joins a new, empty session keyring, which hides the keys of the parent process.
pub fn join_new_session_keyring() -> io::Result<()> {
    const KEYCTL_JOIN_SESSION_KEYRING: i32 = 1;
    // SAFETY: the name may be null.
    Errno::result(unsafe {
        libc::syscall(libc::SYS_keyctl, KEYCTL_JOIN_SESSION_KEYRING, ptr::null::<libc::c_char>())
    })?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use nix::{
        sys::{
            signal::{Signal, kill},
            wait::{WaitStatus, waitpid},
        },
        unistd::pause,
    };

    use super::*;

    #[test]
    fn a_process_with_another_thread_may_not_fork() {
        let from_other_thread = std::thread::spawn(ensure_single_threaded).join().unwrap();
        assert!(from_other_thread.is_err());
    }

    /// Holds the state that a spawned child is in until shortly after its exec.
    fn check_while_a_child_shares_memory() -> bool {
        let mut stack = [0; 64 << 10];
        let sleep = Box::new(|| {
            pause();
            0
        });
        // SAFETY: the child only makes a system call, and is gone before its stack is.
        let child = unsafe {
            nix::sched::clone(sleep, &mut stack, CloneFlags::CLONE_VM, Some(libc::SIGCHLD))
        };
        let Ok(child) = child else { return false };
        let may_fork = ensure_single_threaded().is_ok();
        kill(child, Signal::SIGKILL).is_ok() && waitpid(child, None).is_ok() && may_fork
    }

    #[test]
    fn a_child_that_shares_memory_is_no_thread() {
        // SAFETY: the child takes no lock but the allocator's, which is reset after a fork.
        match unsafe { nix::unistd::fork() }.unwrap() {
            ForkResult::Child => exit(i32::from(!check_while_a_child_shares_memory())),
            ForkResult::Parent { child } => {
                assert_eq!(waitpid(child, None), Ok(WaitStatus::Exited(child, 0)));
            }
        }
    }
}
