//! Finds the host's network tools.

use std::{io, os::unix::process::CommandExt, process::Command};

use crate::shim::find_executable;

const SBIN_PATH: &str = "/usr/sbin:/sbin";

/// Returns the `PATH` for network tools.
///
/// Omits directories that this user cannot search, which would turn "not found" into "permission
/// denied".
pub fn search_path() -> String {
    let path = format!("{}:{SBIN_PATH}", std::env::var("PATH").unwrap_or_default());
    let is_searchable = |directory: &&str| std::fs::metadata(format!("{directory}/.")).is_ok();
    Vec::from_iter(path.split(':').filter(is_searchable)).join(":")
}

/// Returns the command for a network tool. It has a process group of its own, so that Ctrl-C does
/// not interrupt a cleanup.
///
/// # Errors
///
/// Fails with `NotFound` if the tool is not installed.
pub(crate) fn build_command(name: &str) -> io::Result<Command> {
    // To search another `PATH`, the standard library would fork the whole server.
    let directories = search_path();
    let program = find_executable(name, &directories)
        .map_err(|reason| io::Error::new(io::ErrorKind::NotFound, reason))?;
    let mut command = Command::new(program);
    command.env("PATH", directories).process_group(0);
    Ok(command)
}
