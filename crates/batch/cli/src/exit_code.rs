//! The exit codes that the commands share.

/// The exit code for a failed Job or a failed kubectl-style command.
pub const EXIT_FAILED: u8 = 1;

/// The exit code for bad input, or for a command that cannot run.
pub const EXIT_REJECTED: u8 = 2;
