//! Working directories of temporary servers.
//!
//! Each directory is locked while its process runs. If the process is killed, a later run finds the
//! unlocked directory and removes its containers, network and files.

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
};

use anyhow::Context;
use piecework_runtime::linux::{LinuxOptions, LinuxRuntime};
use tempfile::TempDir;

/// The name prefix of ephemeral directories.
const PREFIX: &str = "run-";
/// Locked while the directory is in use. The kernel releases the lock when the process exits.
const LOCK_FILE: &str = "alive";

/// The locked working directory of a temporary server.
pub struct EphemeralDir {
    directory: TempDir,
    _lock: File,
}

impl EphemeralDir {
    /// Creates a directory in `base`. It is not removed on drop, because after an error the next
    /// run needs its contents to stop leftover containers.
    ///
    /// # Errors
    ///
    /// Fails if the directory or its lock cannot be created.
    pub fn new(base: &Path) -> anyhow::Result<Self> {
        let directory = tempfile::Builder::new()
            .prefix(PREFIX)
            .disable_cleanup(true)
            .tempdir_in(base)
            .with_context(|| {
                format!("failed to create a working directory in {}", base.display())
            })?;
        // Lock before renaming, so that other runs never see the file unlocked.
        let temp_path = directory.path().join("starting");
        let lock = File::create(&temp_path)
            .context("failed to create the ephemeral server's lock file")?;
        lock.lock().context("failed to lock the ephemeral server's directory")?;
        fs::rename(&temp_path, directory.path().join(LOCK_FILE))
            .context("failed to rename the ephemeral server's lock file")?;
        Ok(Self { directory, _lock: lock })
    }

    /// Returns the directory's path.
    pub fn path(&self) -> &Path {
        self.directory.path()
    }

    /// Removes the directory.
    ///
    /// # Errors
    ///
    /// Fails if a file cannot be removed.
    pub fn remove(self) -> anyhow::Result<()> {
        remove_files(self.path()).context("failed to remove the ephemeral server's directory")
    }
}

/// Cleans up after killed runs. Failures are logged and left for the next run.
pub async fn collect_abandoned(base: &Path) {
    for (directory, _lock) in find_abandoned(base) {
        if let Err(error) = remove(&directory).await {
            tracing::warn!(
                "failed to clean up the abandoned run in {}: {error:#}",
                directory.display()
            );
        }
    }
}

/// Returns the abandoned directories, locked so that no other run cleans them up concurrently.
fn find_abandoned(base: &Path) -> Vec<(PathBuf, File)> {
    let entries = fs::read_dir(base).into_iter().flatten().flatten();
    entries
        .filter(|entry| entry.file_name().to_string_lossy().starts_with(PREFIX))
        .filter_map(|entry| {
            // A directory without a lock file belongs to a run that is still starting.
            let lock = File::open(entry.path().join(LOCK_FILE)).ok()?;
            lock.try_lock().ok()?;
            Some((entry.path(), lock))
        })
        .collect()
}

async fn remove(directory: &Path) -> anyhow::Result<()> {
    let root = directory.join("runtime");
    if root.exists() {
        let runtime = LinuxRuntime::open(LinuxOptions {
            root,
            shim: "/proc/self/exe".into(),
            shim_args: vec!["shim".into()],
            cni: None,
            rlimits: Vec::new(),
        })?;
        piecework_node::drain(runtime.as_ref()).await?;
        runtime.close_empty().await?;
    }
    piecework_images::host::HostImage::unmount(&crate::data_dir::host_image_path(directory))?;
    piecework_node::remove_volumes(&directory.join("node"))?;
    Ok(remove_files(directory)?)
}

/// Removes the lock file last, so that an interrupted removal is retried by a later run.
fn remove_files(directory: &Path) -> std::io::Result<()> {
    for entry in fs::read_dir(directory)?
        .collect::<std::io::Result<Vec<_>>>()?
        .iter()
        .filter(|entry| entry.file_name() != LOCK_FILE)
    {
        piecework_fs::remove_tree(&entry.path())?;
    }
    piecework_fs::remove_tree(directory)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_abandoned_directories_are_collected() {
        let base = tempfile::tempdir().unwrap();
        let alive = EphemeralDir::new(base.path()).unwrap();
        let abandoned = base.path().join("run-killed");
        let starting = base.path().join("run-beginning");
        let other = base.path().join("images");
        for directory in [&abandoned, &starting, &other] {
            fs::create_dir(directory).unwrap();
        }
        fs::write(abandoned.join(LOCK_FILE), "").unwrap();
        collect_abandoned(base.path()).await;
        assert!(
            !abandoned.exists() && alive.path().exists() && starting.exists() && other.exists()
        );
        // The next run cleans up after a failed one.
        let failed = alive.path().to_owned();
        drop(alive);
        assert!(failed.exists());
        collect_abandoned(base.path()).await;
        assert!(!failed.exists());
    }
}
