//! Which signals the spawner and its shims ignore, and that programs in containers ignore none: an ignored signal stays so over an exec.
//!
//! In: a process with one thread. Out: its actions for signals. Never: a handler.

use libc::{SIG_DFL, SIG_IGN, SIGCHLD, SIGHUP, SIGINT, SIGPIPE, SIGTERM, c_int, sighandler_t};

/// Those meant for the agent's group; and children are reaped by the kernel.
const IGNORED: [c_int; 5] = [SIGHUP, SIGINT, SIGTERM, SIGPIPE, SIGCHLD];

/// For a process that has just begun: whoever started it may have had it ignore or block anything.
pub fn ignore_only_the_usual() {
    (1..=64).for_each(|signal| set(signal, if IGNORED.contains(&signal) { SIG_IGN } else { SIG_DFL }));
    let _ = nix::sys::signal::SigSet::empty().thread_set_mask();
}

/// For a shim, which has to wait for its child.
pub fn hear_of_children() {
    set(SIGCHLD, SIG_DFL);
}

/// For a child of a shim.
pub fn ignore_none() {
    IGNORED.into_iter().for_each(|signal| set(signal, SIG_DFL));
}

fn set(signal: c_int, action: sighandler_t) {
    // The kernel's own structure: the action, no flags, an empty mask. libc would refuse to touch signals 32 and 33.
    let action = [action, 0, 0, 0];
    // SAFETY: the kernel reads 32 bytes from `action` and installs no handler; SIGKILL and SIGSTOP are refused harmlessly.
    unsafe { libc::syscall(libc::SYS_rt_sigaction, signal, action.as_ptr(), std::ptr::null::<u64>(), size_of::<u64>()) };
}
