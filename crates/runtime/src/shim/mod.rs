//! The hidden `shim` command of the binary: a process for each running container that outlives the agent, and one per program executed in
//! it, forked from one spawner.
//!
//! In: a container directory with its intent. Out: the running container, its log, `running.json`, `exit.json`.
//! Never: starts a thread (every process here forks, and what forks beside threads deadlocks); returns into the normal program; ends
//! because nobody can read what it says (`tell`).
//!
//! `spawner` forks `run` (the shim), which prepares `scratch` and `bind_mounts` and clones `init`, which enters `root` and becomes `program`.

#![deny(clippy::print_stderr, clippy::print_stdout)]

pub(crate) mod confinement;
pub(crate) mod control;
mod exec;
mod oom;
mod pause;
mod process;
pub(crate) mod rootfs;
mod run;
mod seccomp;
mod spawner;
pub(crate) mod stdio;
mod supervise;

use std::{
    ffi::OsString,
    io::Write,
    os::fd::{AsFd, AsRawFd},
    path::PathBuf,
};

/// The first argument that makes the binary a shim.
pub const COMMAND: &str = "shim";

/// Call this first in `main`, with all arguments, before any thread exists. `None`: not a shim command, go on. Otherwise the exit code to
/// end with.
pub fn dispatch(arguments: &[OsString]) -> Option<u8> {
    let mut arguments = arguments.iter().skip(1);
    if arguments.next()? != COMMAND {
        return None;
    }
    // The spawner has it from its beginning, because it executes itself once more.
    without_large_pages();
    let kind = arguments.next();
    let directory = arguments.next();
    match (kind.and_then(|kind| kind.to_str()), directory, arguments.next()) {
        (Some("spawner"), option, None) => Some(spawner::serve(option.map(OsString::as_os_str))),
        // By hand, to look at one container's start.
        (Some("container"), Some(directory), None) => Some(match run::standard_report() {
            Ok(report) => {
                process::signals::ignore_only_the_usual();
                process::signals::hear_of_children();
                run::container(&PathBuf::from(directory), &report)
            }
            Err(_) => 1,
        }),
        _ => {
            tell(format_args!("{COMMAND}: expected `spawner` or `container DIRECTORY`; this command is internal"));
            Some(2)
        }
    }
}

/// With them every shim would clear and hold 2 MiB for its first few bytes. Containers may have them (`program`).
fn without_large_pages() {
    let _ = nix::sys::prctl::set_thp_disable(true);
}

/// A line on standard error. That is a file on the node's disk, which may be full, and `eprintln` would end the shim then, and the
/// container.
fn tell(line: std::fmt::Arguments<'_>) {
    make_room(std::io::stderr());
    let _ = writeln!(std::io::stderr(), "{line}");
}

/// Bytes of the log that the spawner and all shims share, from which it begins anew.
const OWN_LOG_BYTES: libc::off_t = 4 << 20;

/// All have it open for appending, also shims of earlier servers, so it cannot be rotated.
fn make_room(log: impl AsFd) {
    if nix::sys::stat::fstat(log.as_fd().as_raw_fd()).is_ok_and(|file| file.st_size >= OWN_LOG_BYTES) {
        let _ = nix::unistd::ftruncate(log, 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_shim_commands_are_taken() {
        let of = |words: &[&str]| dispatch(&words.iter().map(OsString::from).collect::<Vec<_>>());
        assert_eq!(of(&["piecework"]), None);
        assert_eq!(of(&["piecework", "server", "shim"]), None);
        assert_eq!(of(&["piecework", "shim"]), Some(2));
        assert_eq!(of(&["piecework", "shim", "container"]), Some(2));
        assert_eq!(of(&["piecework", "shim", "other", "/tmp"]), Some(2));
    }

    #[test]
    fn only_a_full_log_begins_anew() -> std::io::Result<()> {
        for (before, after) in [(OWN_LOG_BYTES - 1, OWN_LOG_BYTES - 1), (OWN_LOG_BYTES, 0)] {
            let log = tempfile::tempfile()?;
            nix::unistd::ftruncate(&log, before)?;
            make_room(&log);
            assert_eq!(nix::sys::stat::fstat(log.as_raw_fd())?.st_size, after);
        }
        Ok(())
    }
}
