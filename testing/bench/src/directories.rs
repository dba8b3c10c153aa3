//! Creates the temporary directories of a benchmark.

use std::{env, path::Path};

use anyhow::Context;
use tempfile::TempDir;

/// Creates a directory in `base`, or else in the system's temporary directory.
///
/// # Errors
///
/// Fails if the parent is missing or not writable.
pub fn create_work_dir(base: Option<&Path>) -> anyhow::Result<TempDir> {
    TempDir::with_prefix_in("piecework-bench-", base.map_or_else(env::temp_dir, Path::to_owned))
        .context("failed to create a work directory")
}

/// Creates a directory on tmpfs if possible.
///
/// # Errors
///
/// Fails if the system's temporary directory is not writable either.
pub fn create_memory_dir() -> anyhow::Result<TempDir> {
    create_work_dir(Some(Path::new("/dev/shm"))).or_else(|_| create_work_dir(None))
}
