//! The runner: the first process of a command or a batch, which supervises each item's process tree
//! (ADRs 0050 and 0054).
//!
//! The node agent copies its own executable with [`install`] and mounts the copy under
//! [`DIRECTORY`], together with a [`plan`] and the [`journal`]. The runner has the
//! container's privileges and no others, so the agent does not trust what it writes.
//!
//! On the host, the runner is the agent's own executable and gets those files as descriptors.
//!
//! With a single item, the runner exits with its code. A batch exits with 0 if all items succeeded,
//! and otherwise with 1. If one is interrupted by the stop signal or runs out of memory, the runner
//! instead exits with that item's code and records no result, because only the agent knows the
//! reason. The termination message has the reason for the container's status.

mod command;
mod container_files;
pub mod control;
mod directory_attributes;
mod disk_blame;
pub mod exit;
pub mod handover;
pub mod install;
pub mod journal;
mod leftovers;
mod moved_files;
mod output;
pub mod plan;
mod queue;
mod relocate;
mod run;
mod signals;
mod slots;
mod stray_files;
mod supervisor;
mod sys;
mod terminal;
mod work_directory;

use std::{
    ffi::OsString,
    io::{self, Write},
};

pub use sys::set_close_on_exec;
pub use work_directory::CLEAN_MARKER;

/// The first argument that makes the binary a runner. The items' command follows it.
pub const COMMAND: &str = "item-runner";
/// Where the runner's files are mounted. Mount points in `/dev` leave the image unmodified.
pub const DIRECTORY: &str = "/dev/piecework";

/// Runs the items and returns the exit code, or `None` if `arguments` select another command.
///
/// Call this first in `main`, with all arguments and before any thread is spawned.
pub fn dispatch(arguments: &[OsString]) -> Option<u8> {
    let [_, mode, command @ ..] = arguments else { return None };
    (mode == COMMAND).then(|| {
        run::run(command).unwrap_or_else(|error| {
            let _ = writeln!(io::stderr(), "piecework: cannot run the command: {error}");
            1
        })
    })
}

/// Returns a function that prefixes an error with the file that it concerns.
fn add_path(path: &std::path::Path) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}
