//! The child process that becomes the user's command.

use std::{env, ffi::OsString, io::ErrorKind, os::unix::process::CommandExt};

use anyhow::{Context, ensure};
use nix::{
    sys::{prctl, signal::Signal},
    unistd::getppid,
};

use super::{shell, signals};
use crate::client::print_error;

/// The variable in which the supervisor passes its PID.
pub const SUPERVISOR_VARIABLE: &str = "_PIECEWORK_SUPERVISOR";

/// The exit code if the command cannot be executed, as in a shell.
pub const NOT_EXECUTABLE: u8 = 126;
/// The exit code if the command does not exist, as in a shell.
pub const NOT_FOUND: u8 = 127;

/// Replaces this process with `command`, or returns the exit code that a shell would.
///
/// # Errors
///
/// Fails if the supervisor has already exited.
pub fn execute(command: &[OsString]) -> anyhow::Result<u8> {
    let (program, arguments) = command.split_first().context("no command was given")?;
    // The supervisor cannot forward SIGKILL, so the kernel does.
    prctl::set_pdeathsig(Signal::SIGKILL)?;
    ensure!(
        env::var(SUPERVISOR_VARIABLE) == Ok(getppid().to_string()),
        "`piecework with` exited before the command started"
    );
    signals::unblock()?;
    let mut command = shell::build_command(program, arguments)
        .context("cannot write the shell's startup file")?;
    let error = command.env_remove(SUPERVISOR_VARIABLE).exec();
    print_error(&format!("cannot run {program:?}: {error}"));
    Ok(if error.kind() == ErrorKind::NotFound { NOT_FOUND } else { NOT_EXECUTABLE })
}
