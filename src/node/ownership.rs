//! Records which node, cluster and runtime own the Pods in a data directory.
//!
//! An agent removes every local Pod that its API server does not know. The directory is therefore
//! locked to one agent, and its owner can change only while it has no Pods.

use std::{
    fs::{self, File, TryLockError},
    io::ErrorKind,
    path::Path,
    time::Duration,
};

use anyhow::{Context, bail};

use crate::cli::node::RuntimeChoice;

/// Locked while an agent uses the directory.
const LOCK_FILE: &str = "agent.lock";
/// Contains the fields of a `DataDirOwner`, one per line.
const OWNER_FILE: &str = "node-owner";
/// Retries before a held lock is attributed to another agent. A child of a killed agent may hold it
/// briefly.
const AGENT_LOCK_RETRIES: u32 = 40;
/// The delay between attempts.
const AGENT_LOCK_RETRY_DELAY: Duration = Duration::from_millis(25);

/// Returns the previous node name if Pods, volumes or certificates depend on it, because the
/// hostname may have changed.
pub fn saved_node_name(state_dir: &Path) -> anyhow::Result<Option<String>> {
    let is_needed = has_pods(state_dir)
        || ["volumes", "node-identity"].iter().any(|name| has_entries(&state_dir.join(name)));
    Ok(read_owner_file(state_dir)?.lines().next().filter(|_| is_needed).map(str::to_owned))
}

/// The owner of the Pods in a data directory.
pub struct DataDirOwner<'a> {
    pub node: &'a str,
    /// Identifies a server's store. Empty for a standalone agent, whose CA identifies the cluster.
    pub cluster: &'a str,
    pub runtime: &'a RuntimeChoice,
}

impl DataDirOwner<'_> {
    fn describe_runtime(&self, state_dir: &Path) -> String {
        match self.runtime {
            // The embedded runtime detects a moved directory itself.
            RuntimeChoice::Embedded => "embedded".to_owned(),
            RuntimeChoice::Cri(_) => format!("cri, in {:?}", state_dir.as_os_str()),
        }
    }
}

/// Checks that `owner` may use the directory. The caller must hold the lock.
///
/// # Errors
///
/// Fails if the directory has Pods of a different owner, or if the owner file cannot be read.
pub fn check(state_dir: &Path, owner: &DataDirOwner<'_>) -> anyhow::Result<()> {
    let conflict = match read_owner_file(state_dir)?.lines().collect::<Vec<_>>()[..] {
        [node, ..] if node != owner.node => {
            Some(format!("the node {node}: start with --node-name {node}"))
        }
        [_, cluster, _] if cluster != owner.cluster => {
            Some("another cluster: start with the previous --store and --etcd-prefix".to_owned())
        }
        [_, _, other] if other != owner.describe_runtime(state_dir) => Some(format!(
            "another runtime ({other}): start with the previous --runtime and delete them"
        )),
        _ => None,
    };
    if let Some(conflict) = conflict.filter(|_| has_pods(state_dir)) {
        bail!(
            "{} contains Pods of {conflict}, or remove {} to abandon them",
            state_dir.display(),
            state_dir.join(OWNER_FILE).display()
        );
    }
    Ok(())
}

/// Like [`check`], for a command that needs only the directory's runtime.
pub fn check_runtime(state_dir: &Path, runtime: &RuntimeChoice) -> anyhow::Result<()> {
    match read_owner_file(state_dir)?.lines().collect::<Vec<_>>()[..] {
        [node, cluster, _] => check(state_dir, &DataDirOwner { node, cluster, runtime }),
        _ => Ok(()),
    }
}

/// Records `owner` as the owner of the directory.
///
/// # Errors
///
/// Fails if [`check`] does.
pub fn claim(state_dir: &Path, owner: &DataDirOwner<'_>) -> anyhow::Result<()> {
    check(state_dir, owner)?;
    let path = state_dir.join(OWNER_FILE);
    let text =
        format!("{}\n{}\n{}\n", owner.node, owner.cluster, owner.describe_runtime(state_dir));
    // Skip the sync to keep `piecework run` fast. Losing the file only skips this check at the next
    // start.
    if read_owner_file(state_dir)? != text
        && let Err(error) = fs::write(&path, text)
    {
        tracing::warn!(%error, "failed to write {}", path.display());
    }
    Ok(())
}

/// Reads the owner file. Returns an empty string if it is missing or was corrupted by a power loss.
fn read_owner_file(state_dir: &Path) -> anyhow::Result<String> {
    let path = state_dir.join(OWNER_FILE);
    match fs::read_to_string(&path) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::InvalidData) => {
            Ok(String::new())
        }
        Err(error) => Err(error).with_context(|| format!("failed to read {}", path.display())),
        Ok(text) => Ok(Some(text)
            .filter(|text| text.ends_with('\n') && text.lines().count() == 3)
            .unwrap_or_default()),
    }
}

/// Locks the directory until the returned file is closed.
///
/// # Errors
///
/// Fails if another process holds the lock, or if the lock file cannot be opened.
pub async fn lock(state_dir: &Path) -> anyhow::Result<File> {
    let path = state_dir.join(LOCK_FILE);
    let file = File::options()
        .append(true)
        .create(true)
        .open(&path)
        .with_context(|| format!("failed to open {}", path.display()))?;
    for _ in 0..AGENT_LOCK_RETRIES {
        match file.try_lock() {
            Ok(()) => return Ok(file),
            Err(TryLockError::WouldBlock) => tokio::time::sleep(AGENT_LOCK_RETRY_DELAY).await,
            Err(TryLockError::Error(error)) => {
                return Err(error).with_context(|| format!("failed to lock {}", path.display()));
            }
        }
    }
    bail!(
        "{} is in use by another server or agent; use a different --data-dir",
        state_dir.display()
    )
}

/// Checks the log directory, because logs are created with a Pod's first container and removed
/// last.
pub fn has_pods(state_dir: &Path) -> bool {
    let local = crate::data_dir::local::prepare_node_directory(state_dir);
    has_entries(&local.as_deref().unwrap_or(state_dir).join("node").join("logs"))
}

/// Treats an unreadable directory as non-empty.
fn has_entries(directory: &Path) -> bool {
    fs::read_dir(directory).map_or_else(
        |error| error.kind() != ErrorKind::NotFound,
        |mut entries| entries.next().is_some(),
    )
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn lock_is_exclusive() {
        let directory = tempfile::tempdir().unwrap();
        let first = lock(directory.path()).await.unwrap();
        assert!(lock(directory.path()).await.unwrap_err().to_string().contains("in use"));
        drop(first);
        lock(directory.path()).await.unwrap();
    }

    #[test]
    fn owner_changes_only_without_pods() {
        let directory = tempfile::tempdir().unwrap();
        let state_dir = directory.path();
        let embedded = RuntimeChoice::Embedded;
        let cri = RuntimeChoice::Cri("/s".into());
        let try_claim = |node, cluster, runtime| {
            claim(state_dir, &DataDirOwner { node, cluster, runtime })
                .map_err(|error| error.to_string())
        };
        try_claim("a", "1", &cri).unwrap();
        assert_eq!(saved_node_name(state_dir).unwrap(), None);
        try_claim("b", "", &embedded).unwrap();

        fs::create_dir_all(state_dir.join("node/logs/default_p_uid")).unwrap();
        assert_eq!(saved_node_name(state_dir).unwrap().as_deref(), Some("b"));
        assert!(try_claim("a", "", &embedded).unwrap_err().contains("--node-name b"));
        assert!(try_claim("b", "1", &embedded).unwrap_err().contains("another cluster"));
        assert!(try_claim("b", "", &cri).unwrap_err().contains("another runtime (embedded)"));
        try_claim("b", "", &embedded).unwrap();
        fs::write(state_dir.join(OWNER_FILE), [0; 4]).unwrap();
        try_claim("a", "1", &cri).unwrap();
        fs::remove_file(state_dir.join(OWNER_FILE)).unwrap();
        fs::create_dir(state_dir.join(OWNER_FILE)).unwrap();
        assert!(try_claim("b", "", &embedded).unwrap_err().starts_with("failed to read "));
    }
}
