//! Runs a command's items in a Pod on Kubernetes, where no agent moves their files or records them.
//! [`piecework_batch_api::transfer`] describes that Pod.
//!
//! The container exits with 0 only after the bucket has a record of each item's success.

mod batch;
mod files;
mod install;
mod item;

use std::{ffi::OsString, io::Write};

use piecework_batch_api::transfer::{INSTALL_COMMAND, RUN_COMMAND};

/// Runs one of the Pod's containers and returns its exit code, or `None` if `arguments` select
/// another command.
pub fn dispatch(arguments: &[OsString]) -> Option<u8> {
    let result = match arguments {
        [_, mode] if mode == INSTALL_COMMAND => install::install().map(|()| 0),
        [_, mode, command @ ..] if mode == RUN_COMMAND => item::run(command),
        _ => return None,
    };
    Some(result.unwrap_or_else(|error| {
        let _ = writeln!(std::io::stderr(), "piecework: {error:#}");
        1
    }))
}
