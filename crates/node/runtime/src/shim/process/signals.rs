//! Signal dispositions of the spawner and shims. They install no handlers.
//!
//! Ignored signals survive an exec, so they are reset before a container's program starts.

use libc::{SIGCHLD, SIGHUP, SIGINT, SIGPIPE, SIGTERM, c_int};

use crate::sys::process::{Disposition, set_disposition};

/// Signals meant for the agent's process group, and SIGCHLD so that the kernel reaps children.
const IGNORED: [c_int; 5] = [SIGHUP, SIGINT, SIGTERM, SIGPIPE, SIGCHLD];

/// Ignores `IGNORED` and resets all other inherited dispositions and the signal mask.
pub fn init_dispositions() {
    (1..=64).for_each(|signal| {
        set_disposition(
            signal,
            if IGNORED.contains(&signal) { Disposition::Ignore } else { Disposition::Default },
        )
    });
    let _ = nix::sys::signal::SigSet::empty().thread_set_mask();
}

/// Restores SIGCHLD, so that a shim can wait for its child.
pub fn restore_sigchld() {
    set_disposition(SIGCHLD, Disposition::Default);
}

/// Restores all ignored signals in a shim's child.
pub fn restore_defaults() {
    IGNORED.into_iter().for_each(|signal| set_disposition(signal, Disposition::Default));
}
