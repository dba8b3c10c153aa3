//! Working directories of temporary servers.
//!
//! Each directory is locked while its process runs. If the process is killed, a later run finds the
//! unlocked directory, archives its remaining attempts, and removes its containers, network and
//! files, except for non-empty claims.

use std::{
    fs::{self, File},
    os::unix::fs::symlink,
    path::{Path, PathBuf},
};

use anyhow::Context;
use piecework_runtime::{
    host::{privileges::can_mount, process::boot_id},
    linux::{LinuxOptions, LinuxRuntime},
};
use tempfile::TempDir;

use super::{
    claims::{self, ClaimOwners},
    local, recovery,
};
use crate::control_plane::{
    content,
    history::{self, HistoryConfig},
};

/// The name prefix of ephemeral directories.
pub(super) const PREFIX: &str = "run-";
/// Locked while the directory is in use. The kernel releases the lock when the process exits.
const LOCK_FILE: &str = "alive";
/// Exists if the run records history, and holds the ID of the boot in which it started.
const HISTORY_MARKER: &str = "records-history";
/// Links to the data directory if the server belongs to `piecework with`, which keeps no claims.
const DISPOSABLE_MARKER: &str = "disposable";
/// Exists if the run can mount. Only a process that can too is able to clean up after it.
const MOUNTS_MARKER: &str = "has-mounts";

/// The locked working directory of a temporary server.
pub struct EphemeralDir {
    directory: TempDir,
    /// The data directory, which is not its parent if that is on a network filesystem.
    base: PathBuf,
    _lock: File,
}

impl EphemeralDir {
    /// Creates a directory for `base`. It is not removed on drop, because after an error the next
    /// run needs its contents to stop leftover containers.
    pub fn new(base: &Path) -> anyhow::Result<Self> {
        let parent = local::prepare(base)?;
        let directory = tempfile::Builder::new()
            .prefix(PREFIX)
            .disable_cleanup(true)
            .tempdir_in(&parent)
            .with_context(|| {
                format!("failed to create a working directory in {}", parent.display())
            })?;
        // Lock before renaming, so that other runs never see the file unlocked.
        let temp_path = directory.path().join("starting");
        let lock = File::create(&temp_path)
            .context("failed to create the ephemeral server's lock file")?;
        lock.lock().context("failed to lock the ephemeral server's directory")?;
        fs::rename(&temp_path, directory.path().join(LOCK_FILE))
            .context("failed to rename the ephemeral server's lock file")?;
        let created = Self { directory, base: base.into(), _lock: lock };
        if can_mount() {
            created.create_marker(MOUNTS_MARKER, "")?;
        }
        Ok(created)
    }

    /// Lets a later run archive the remaining attempts if this one is killed.
    pub fn enable_recovery(&self) -> anyhow::Result<()> {
        self.create_marker(HISTORY_MARKER, boot_id())
    }

    /// Marks the directory as that of `piecework with`.
    pub fn mark_disposable(&self, data_dir: &Path) -> anyhow::Result<()> {
        let path = self.path().join(DISPOSABLE_MARKER);
        symlink(data_dir, &path).with_context(|| format!("failed to create {}", path.display()))
    }

    fn create_marker(&self, name: &str, content: &str) -> anyhow::Result<()> {
        let path = self.path().join(name);
        fs::write(&path, content).with_context(|| format!("failed to create {}", path.display()))
    }

    /// Returns the directory's path.
    pub fn path(&self) -> &Path {
        self.directory.path()
    }

    /// Returns where [`Self::keep_results`] moves the directory.
    pub fn kept_path(&self) -> PathBuf {
        let name = self.path().file_name().unwrap_or_default();
        self.base.join(format!("kept-{}", name.display()))
    }

    /// Turns the directory into a data directory with only its history and content. Copies
    /// nothing within one filesystem, because the disk may be full.
    pub fn keep_results(self) -> anyhow::Result<()> {
        const RESULTS: [&str; 2] = [history::DIRECTORY, content::DIRECTORY];
        let kept = self.kept_path();
        let renamed = self.path().with_file_name(kept.file_name().unwrap_or_default());
        fs::rename(self.path(), &renamed)
            .and_then(|()| remove_all_except(&renamed, &RESULTS))
            .with_context(|| format!("failed to move the results to {}", kept.display()))?;
        if renamed != kept {
            local::copy_data_directory(&renamed, &kept, &RESULTS).with_context(|| {
                format!("the results are in {}, not in {}", renamed.display(), kept.display())
            })?;
            piecework_fs::remove_tree(&renamed)?;
        }
        Ok(())
    }

    /// Removes the directory.
    pub fn remove(self) -> anyhow::Result<()> {
        remove_files(self.path()).context("failed to remove the ephemeral server's directory")
    }
}

/// Logs a failure to clean up, which must not change the exit code of a finished run.
pub fn warn_about_leftovers(error: anyhow::Error) {
    tracing::warn!("failed to clean up; the next run will try again: {error:#}");
}

/// Cleans up after killed runs. Failures are logged and left for the next run.
pub async fn collect_abandoned(base: &Path, history: &HistoryConfig) {
    for (directory, _lock) in find_abandoned(base) {
        if let Err(error) = remove(base, &directory, history).await {
            tracing::warn!(
                "failed to clean up the abandoned run in {}: {error:#}",
                directory.display()
            );
        }
    }
}

/// Returns the abandoned directories, locked so that no other run cleans them up concurrently.
fn find_abandoned(base: &Path) -> Vec<(PathBuf, File)> {
    // A run that exits normally removes its directory and then releases the lock.
    open_locks(base)
        .filter(|(path, _)| can_mount() || !path.join(MOUNTS_MARKER).exists())
        .filter(|(path, lock)| lock.try_lock().is_ok() && path.exists())
        .collect()
}

/// Returns the working directories that are in use.
pub(super) fn list_locked(base: &Path) -> impl Iterator<Item = PathBuf> {
    open_locks(base).filter(|(_, lock)| lock.try_lock_shared().is_err()).map(|(path, _)| path)
}

/// Returns whether a working directory is in use.
pub(super) fn is_locked(directory: &Path) -> bool {
    File::open(directory.join(LOCK_FILE)).is_ok_and(|lock| lock.try_lock_shared().is_err())
}

/// Returns whether a `piecework run` or `piecework with` is in progress in `base`.
pub fn has_live_server(base: &Path) -> bool {
    list_locked(base).next().is_some()
}

/// Returns the working directory of the `piecework with` server that `$KUBECONFIG` selects.
pub fn find_enclosing_server() -> Option<PathBuf> {
    let kubeconfig = fs::canonicalize(std::env::var_os("KUBECONFIG")?).ok()?;
    let directory = kubeconfig.parent()?;
    (is_disposable(directory) && directory.join(LOCK_FILE).exists()).then(|| directory.into())
}

/// Returns the data directory of the `piecework with` server that `$KUBECONFIG` selects.
pub fn find_enclosing_data_dir() -> Option<PathBuf> {
    fs::read_link(find_enclosing_server()?.join(DISPOSABLE_MARKER)).ok()
}

fn is_disposable(directory: &Path) -> bool {
    directory.join(DISPOSABLE_MARKER).exists()
}

/// Returns each working directory with its lock file.
fn open_locks(base: &Path) -> impl Iterator<Item = (PathBuf, File)> {
    let entries = local::prepare(base).into_iter().flat_map(fs::read_dir).flatten().flatten();
    entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(PREFIX)).filter_map(
        |entry| {
            // A directory without a lock file belongs to a run that is still starting.
            let lock = File::open(entry.path().join(LOCK_FILE)).ok()?;
            Some((entry.path(), lock))
        },
    )
}

async fn remove(base: &Path, directory: &Path, history: &HistoryConfig) -> anyhow::Result<()> {
    let root = directory.join("runtime");
    let mut owners = ClaimOwners::default();
    if root.exists() {
        let runtime = LinuxRuntime::open(LinuxOptions {
            root,
            shim: "/proc/self/exe".into(),
            shim_args: vec!["shim".into()],
            cni: None,
            lifetime: Default::default(),
            rlimits: Vec::new(),
        })?;
        if let Ok(boot) = fs::read(directory.join(HISTORY_MARKER)) {
            match Box::pin(recovery::archive_run(directory, runtime.as_ref(), history)).await {
                Ok(found) => owners = found,
                // The run's files are not synced, so damage is normal after a power loss. Its
                // recorded results are safe, and its other items do not count as done.
                Err(error) if boot != boot_id().as_bytes() => {
                    tracing::debug!("cannot recover a run from before the last boot: {error:#}")
                }
                Err(error) => {
                    tracing::warn!("the history of a killed run is incomplete: {error:#}")
                }
            }
        }
        piecework_agent::drain(runtime.as_ref()).await?;
        runtime.close_empty().await?;
    }
    piecework_images::host::HostImage::unmount(&crate::data_dir::host_image_path(directory))?;
    piecework_agent::remove_volumes(&directory.join("node"))?;
    if !is_disposable(directory) {
        for message in claims::keep(base, directory, &owners)? {
            tracing::warn!("an earlier run was killed: {message}");
        }
    }
    Ok(remove_files(directory)?)
}

/// Removes the lock file last, so that an interrupted removal is retried by a later run.
fn remove_files(directory: &Path) -> std::io::Result<()> {
    remove_all_except(directory, &[LOCK_FILE])?;
    piecework_fs::remove_tree(directory)
}

fn remove_all_except(directory: &Path, names: &[&str]) -> std::io::Result<()> {
    for entry in fs::read_dir(directory)?
        .collect::<std::io::Result<Vec<_>>>()?
        .iter()
        .filter(|entry| names.iter().all(|name| entry.file_name() != *name))
    {
        piecework_fs::remove_tree(&entry.path())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_abandoned_directories_are_collected() {
        let base = tempfile::tempdir().unwrap();
        let history = HistoryConfig::new(base.path(), piecework_apiserver::HistoryMode::Temporary);
        let alive = EphemeralDir::new(base.path()).unwrap();
        let abandoned = base.path().join("run-killed");
        let starting = base.path().join("run-beginning");
        let other = base.path().join("images");
        for directory in [&abandoned, &starting, &other] {
            fs::create_dir(directory).unwrap();
        }
        fs::write(abandoned.join(LOCK_FILE), "").unwrap();
        collect_abandoned(base.path(), &history).await;
        assert!(
            !abandoned.exists() && alive.path().exists() && starting.exists() && other.exists()
        );
        // The next run cleans up after a failed one.
        let failed = alive.path().to_owned();
        drop(alive);
        assert!(failed.exists());
        collect_abandoned(base.path(), &history).await;
        assert!(!failed.exists());
    }
}
