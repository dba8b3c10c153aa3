//! The hidden `shim` command: one process per container or exec, forked from a spawner and able to
//! outlive the agent.
//!
//! A shim reads the container's intent, starts it, and writes its log, `running.json` and
//! `exit.json`. All processes here are single-threaded, because they fork. They log with
//! `log_line`, which ignores write errors.
//!
//! `spawner` forks `run` (the shim), which prepares `scratch` and `bind_mounts` and clones `init`,
//! which enters the rootfs and executes `program`.

#![deny(clippy::print_stderr, clippy::print_stdout)]

pub(crate) mod capabilities;
pub(crate) mod control;
mod exec;
pub(crate) mod hooks;
mod lent_nodes;
mod oom;
mod pause;
mod pid_range;
pub(crate) mod pod_namespaces;
mod process;
pub(crate) mod protocol;
pub(crate) mod rootfs;
mod run;
mod seccomp;
mod spawner;
pub(super) mod start;
pub(crate) mod stdio;
mod supervise;
pub(crate) mod user_namespace;

use std::{ffi::OsString, io::Write, os::fd::AsFd, path::PathBuf};

pub use crate::host::confinement::DeviceRule;
pub use process::command::{DEFAULT_PATH, find_executable, format_errno};

/// The first argument that makes the binary a shim.
pub const COMMAND: &str = "shim";

/// Runs the shim command and returns its exit code, or `None` if `arguments` select another
/// command.
///
/// Call this first in `main`, with all arguments and before any thread is spawned.
pub fn dispatch(arguments: &[OsString]) -> Option<u8> {
    let mut arguments = arguments.iter().skip(1);
    if arguments.next()? != COMMAND {
        return None;
    }
    // The spawner re-executes itself, so this applies from its very start.
    disable_huge_pages();
    let kind = arguments.next();
    let directory = arguments.next();
    match (kind.and_then(|kind| kind.to_str()), directory, arguments.next()) {
        (Some("spawner"), option, None) => Some(spawner::serve(option.map(OsString::as_os_str))),
        // For debugging a container start manually.
        (Some("container"), Some(directory), None) => Some(match run::open_stdout_report() {
            Ok(report) => {
                process::signals::init_dispositions();
                process::signals::restore_sigchld();
                run::run_container(&PathBuf::from(directory), &report)
            }
            Err(_) => 1,
        }),
        _ => {
            log_line(format_args!(
                "{COMMAND}: expected `spawner` or `container DIRECTORY`; this command is internal"
            ));
            Some(2)
        }
    }
}

/// Disables transparent huge pages, with which every shim would zero and hold 2 MiB. `program`
/// re-enables them for containers.
fn disable_huge_pages() {
    let _ = nix::sys::prctl::set_thp_disable(true);
}

/// Writes a line to stderr. Unlike `eprintln!`, it does not panic on a full disk, which would take
/// down the container.
fn log_line(line: std::fmt::Arguments<'_>) {
    truncate_if_full(std::io::stderr());
    let _ = writeln!(std::io::stderr(), "{line}");
}

/// The size at which the shared log of the spawner and shims is truncated.
const MAX_LOG_BYTES: libc::off_t = 4 << 20;

/// Truncates instead of rotating, because all shims, including those of previous servers, hold the
/// log open.
fn truncate_if_full(log: impl AsFd) {
    if nix::sys::stat::fstat(log.as_fd()).is_ok_and(|file| file.st_size >= MAX_LOG_BYTES) {
        let _ = nix::unistd::ftruncate(log, 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dispatches_only_shim_commands() {
        let dispatch_args =
            |args: &[&str]| dispatch(&args.iter().map(OsString::from).collect::<Vec<_>>());
        assert_eq!(dispatch_args(&["piecework"]), None);
        assert_eq!(dispatch_args(&["piecework", "server", "shim"]), None);
        assert_eq!(dispatch_args(&["piecework", "shim"]), Some(2));
        assert_eq!(dispatch_args(&["piecework", "shim", "container"]), Some(2));
        assert_eq!(dispatch_args(&["piecework", "shim", "other", "/tmp"]), Some(2));
    }

    #[test]
    fn truncates_only_a_full_log() -> std::io::Result<()> {
        for (before, after) in [(MAX_LOG_BYTES - 1, MAX_LOG_BYTES - 1), (MAX_LOG_BYTES, 0)] {
            let log = tempfile::tempfile()?;
            nix::unistd::ftruncate(&log, before)?;
            truncate_if_full(&log);
            assert_eq!(nix::sys::stat::fstat(&log)?.st_size, after);
        }
        Ok(())
    }
}
