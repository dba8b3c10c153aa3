//! Marks an embedded store as stale once its server has switched to etcd.
//!
//! A stale store must not be served or copied: the agent would terminate all newer Pods, and Jobs
//! that have finished since would run again.

use std::path::{Path, PathBuf};

use anyhow::{Context, bail};

use super::has_embedded_store;

/// The marker is next to the database, so that replacing the store also removes it.
fn marker_path(state_dir: &Path) -> PathBuf {
    state_dir.join("store").join("superseded")
}

/// Marks the embedded store as stale, if there is one. Call it once a server that uses etcd has
/// claimed the directory.
pub fn mark_stale(state_dir: &Path) -> anyhow::Result<()> {
    let marker = marker_path(state_dir);
    if has_embedded_store(state_dir) && !marker.exists() {
        piecework_fs::private::write(&marker, "")
            .with_context(|| format!("failed to write {}", marker.display()))?;
    }
    Ok(())
}

/// Checks that the embedded store is not stale.
pub fn ensure_not_marked(state_dir: &Path) -> anyhow::Result<()> {
    let marker = marker_path(state_dir);
    if marker.try_exists().with_context(|| format!("failed to check for {}", marker.display()))? {
        bail!(
            "the embedded store in {} is stale because its server has switched to etcd (use \
             --store); to use it anyway, remove {}",
            state_dir.display(),
            marker.display()
        );
    }
    Ok(())
}
