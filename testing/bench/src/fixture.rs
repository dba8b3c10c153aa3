//! Locates the scripts and tools of the source checkout that the suites and tests need.

use std::{
    path::Path,
    process::{Command, Output},
};

use anyhow::ensure;
use tempfile::TempDir;

/// Returns the root of the checkout that this binary was built from.
pub fn repository() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .ancestors()
        .nth(2)
        .expect("the package is in testing/bench")
}

/// Returns whether `scripts/kubernetes` has installed the upstream binaries.
pub fn has_kubernetes() -> bool {
    repository().join("target/kubernetes/installed").exists()
}

/// Builds the busybox image as an OCI layout in a temporary directory.
///
/// # Errors
///
/// Fails if `scripts/busybox-image` fails.
pub fn build_busybox_layout() -> anyhow::Result<TempDir> {
    let layout = tempfile::tempdir()?;
    let output =
        Command::new(repository().join("scripts/busybox-image")).arg(layout.path()).output()?;
    ensure!(output.status.success(), "failed to build the busybox image: {}", text(&output));
    Ok(layout)
}

/// Formats a command's exit status and output for an error message.
pub fn text(output: &Output) -> String {
    let [stdout, stderr] =
        [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    format!("{}\nstdout: {stdout}\nstderr: {stderr}", output.status)
}
