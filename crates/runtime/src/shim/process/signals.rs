//! Which signals the spawner and its shims ignore, and that programs in containers ignore none: an ignored signal stays so over an exec.
//!
//! In: a process with one thread. Out: its actions for signals. Never: a handler.

use libc::{SIGCHLD, SIGHUP, SIGINT, SIGPIPE, SIGTERM, c_int};

use crate::sys::process::{Disposition, set_disposition};

/// Those meant for the agent's group; and children are reaped by the kernel.
const IGNORED: [c_int; 5] = [SIGHUP, SIGINT, SIGTERM, SIGPIPE, SIGCHLD];

/// For a process that has just begun: whoever started it may have had it ignore or block anything.
pub fn ignore_only_the_usual() {
    (1..=64).for_each(|signal| set_disposition(signal, if IGNORED.contains(&signal) { Disposition::Ignore } else { Disposition::Default }));
    let _ = nix::sys::signal::SigSet::empty().thread_set_mask();
}

/// For a shim, which has to wait for its child.
pub fn hear_of_children() {
    set_disposition(SIGCHLD, Disposition::Default);
}

/// For a child of a shim.
pub fn ignore_none() {
    IGNORED.into_iter().for_each(|signal| set_disposition(signal, Disposition::Default));
}
