//! The image of the container benchmarks.

use std::process::Command;

use anyhow::ensure;
use piecework_fixture::{repository, text};
use tempfile::TempDir;

/// Builds the busybox image as an OCI layout in a temporary directory.
pub fn build_busybox_layout() -> anyhow::Result<TempDir> {
    let layout = tempfile::tempdir()?;
    let output = Command::new(repository().join("scripts/images/busybox-image"))
        .arg(layout.path())
        .output()?;
    ensure!(output.status.success(), "failed to build the busybox image: {}", text(&output));
    Ok(layout)
}
