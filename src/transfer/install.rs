//! The copy of piecework that the init container leaves for the user's image.

use std::{fs, os::unix::fs::symlink, path::Path, process::Command};

use anyhow::Context;
use piecework_batch_api::transfer::{DIRECTORY, LOADER, LOADER_ARGUMENTS};
use piecework_runner::install::PROGRAM_DIRECTORY;

/// The user's image may have no CA certificates.
pub const CERTIFICATES: &str = "/dev/piecework/ca-certificates.crt";
const IMAGE_CERTIFICATES: &str = "/etc/ssl/certs/ca-certificates.crt";

/// Fills [`DIRECTORY`]. The kubelet may repeat this.
pub fn install() -> anyhow::Result<()> {
    let command =
        piecework_runner::install::install(&Path::new(DIRECTORY).join(PROGRAM_DIRECTORY), None)
            .with_context(|| format!("cannot copy piecework to {DIRECTORY}"))?;
    fs::copy(IMAGE_CERTIFICATES, CERTIFICATES)
        .with_context(|| format!("cannot copy {IMAGE_CERTIFICATES}"))?;
    let _ = fs::remove_file(LOADER);
    symlink(&command[0], LOADER).with_context(|| format!("cannot create {LOADER}"))
}

/// Returns the command that starts the copy with `mode` as its first argument.
pub fn build_command(mode: &str) -> Command {
    let mut command = Command::new(LOADER);
    command.args(LOADER_ARGUMENTS).arg(mode);
    command
}
