//! The directory of an ephemeral server: made, locked while its process lives, collected by a later run when its process was killed.
//!
//! In: the data directory that holds it. Out: a private directory, or what an abandoned one left (containers, network, files) removed.
//! Never: touches a directory whose lock is held, or that is not one of ours by name.

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
};

use anyhow::Context;
use piecework_runtime::linux::{LinuxOptions, LinuxRuntime};
use tempfile::TempDir;

/// What the names of ephemeral directories begin with.
const PREFIX: &str = "run-";
/// The file whose lock says that the directory is in use; it dies with the process.
const LOCK: &str = "alive";

pub struct Ephemeral {
    directory: TempDir,
    _lock: File,
}

impl Ephemeral {
    /// It goes only by `remove`: after an error the next run needs what is in it, to end what may still run.
    pub fn new(base: &Path) -> anyhow::Result<Self> {
        let directory = tempfile::Builder::new()
            .prefix(PREFIX)
            .disable_cleanup(true)
            .tempdir_in(base)
            .with_context(|| format!("work in {}", base.display()))?;
        // Locked before it has its name: whoever finds it finds it locked.
        let draft = directory.path().join("starting");
        let lock = File::create(&draft).context("make the lock of the ephemeral server")?;
        lock.lock().context("lock the ephemeral server's directory")?;
        fs::rename(&draft, directory.path().join(LOCK)).context("name the lock of the ephemeral server")?;
        Ok(Self { directory, _lock: lock })
    }

    pub fn path(&self) -> &Path {
        self.directory.path()
    }

    pub fn remove(self) -> anyhow::Result<()> {
        remove_files(self.path()).context("remove the ephemeral server's directory")
    }
}

/// Ends and removes what killed runs left. Best effort: what cannot be removed is logged and left for the next run.
pub async fn collect_abandoned(base: &Path) {
    for (directory, _lock) in abandoned(base) {
        if let Err(error) = remove(&directory).await {
            tracing::warn!("an abandoned run is left in {}: {error:#}", directory.display());
        }
    }
}

/// Each with its lock, so that no other run collects it too.
fn abandoned(base: &Path) -> Vec<(PathBuf, File)> {
    let entries = fs::read_dir(base).into_iter().flatten().flatten();
    entries
        .filter(|entry| entry.file_name().to_string_lossy().starts_with(PREFIX))
        .filter_map(|entry| {
            // Without the file a run has only just begun.
            let lock = File::open(entry.path().join(LOCK)).ok()?;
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
    piecework_images::host::HostImage::unmount(&crate::data_dir::host_image(directory))?;
    piecework_node::remove_volumes(&directory.join("node"))?;
    Ok(remove_files(directory)?)
}

/// The lock last: without it nobody would collect the rest.
fn remove_files(directory: &Path) -> std::io::Result<()> {
    for entry in fs::read_dir(directory)?.collect::<std::io::Result<Vec<_>>>()?.iter().filter(|entry| entry.file_name() != LOCK) {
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
        let alive = Ephemeral::new(base.path()).unwrap();
        let abandoned = base.path().join("run-killed");
        let beginning = base.path().join("run-beginning");
        let other = base.path().join("images");
        for directory in [&abandoned, &beginning, &other] {
            fs::create_dir(directory).unwrap();
        }
        fs::write(abandoned.join(LOCK), "").unwrap();
        collect_abandoned(base.path()).await;
        assert!(!abandoned.exists() && alive.path().exists() && beginning.exists() && other.exists());
        // A run that failed leaves its directory to the next one.
        let failed = alive.path().to_owned();
        drop(alive);
        assert!(failed.exists());
        collect_abandoned(base.path()).await;
        assert!(!failed.exists());
    }
}
