//! Whose Pods those in a data directory are. An agent removes every Pod there that its API server does not name.
//!
//! In: the data directory, a node's name, cluster and runtime. Out: a lock; the name that the node had. Never: two agents in one
//! directory; an agent of another node, cluster or runtime while Pods are there.

use std::{
    fs::{self, File, TryLockError},
    io::ErrorKind,
    path::Path,
    time::Duration,
};

use anyhow::{Context, bail};

use crate::cli::node::RuntimeChoice;

/// Its lock says that an agent works in the directory.
const LOCK: &str = "agent.lock";
/// The parts of an `Owner`, a line each.
const OWNER: &str = "node-owner";
/// How often a lock is tried again before it counts as another agent's: a child of one that was just killed may have it for a moment.
const AGENT_LOCK_RETRIES: u32 = 40;
/// Time between two such tries.
const AGENT_LOCK_RETRY_DELAY: Duration = Duration::from_millis(25);

/// The name that the node had, while Pods, volumes or its certificates depend on it. Host names change.
pub fn kept_name(state: &Path) -> anyhow::Result<Option<String>> {
    let is_needed = has_pods(state) || ["volumes", "node-identity"].iter().any(|name| has_entries(&state.join(name)));
    Ok(recorded(state)?.lines().next().filter(|_| is_needed).map(str::to_owned))
}

/// Whose Pods those in a directory are.
pub struct Owner<'a> {
    pub node: &'a str,
    /// Of a server, whose store may be another one; an agent knows its cluster by the authority.
    pub cluster: &'a str,
    pub runtime: &'a RuntimeChoice,
}

impl Owner<'_> {
    fn runtime(&self, state: &Path) -> String {
        match self.runtime {
            // It notices by itself when it was moved.
            RuntimeChoice::Own => "embedded".to_owned(),
            RuntimeChoice::Cri(_) => format!("cri, in {:?}", state.as_os_str()),
        }
    }
}

/// Whether the directory may be this owner's. Call it with the lock.
///
/// # Errors
/// One line that says whose the directory is, and what to do.
pub fn check(state: &Path, owner: &Owner<'_>) -> anyhow::Result<()> {
    let whose = match recorded(state)?.lines().collect::<Vec<_>>()[..] {
        [node, ..] if node != owner.node => Some(format!("the node {node}: start with --node-name {node}")),
        [_, cluster, _] if cluster != owner.cluster => Some("another cluster: start as before (--store, --etcd-prefix)".to_owned()),
        [_, _, other] if other != owner.runtime(state) => {
            Some(format!("another runtime ({other}): start as before (--runtime) and delete them"))
        }
        _ => None,
    };
    if let Some(whose) = whose.filter(|_| has_pods(state)) {
        bail!("{} holds Pods of {whose}, or remove {} to give them up", state.display(), state.join(OWNER).display());
    }
    Ok(())
}

/// Notes the owner, after the same `check`.
pub fn claim(state: &Path, owner: &Owner<'_>) -> anyhow::Result<()> {
    check(state, owner)?;
    let (path, text) = (state.join(OWNER), format!("{}\n{}\n{}\n", owner.node, owner.cluster, owner.runtime(state)));
    // Not synced, as every `piecework run` comes here: without it the next start only checks less.
    if recorded(state)? != text
        && let Err(error) = fs::write(&path, text)
    {
        tracing::warn!(%error, "{} was not written", path.display());
    }
    Ok(())
}

/// Empty also where a loss of power has left half of it, or zeros.
fn recorded(state: &Path) -> anyhow::Result<String> {
    let path = state.join(OWNER);
    match fs::read_to_string(&path) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::InvalidData) => Ok(String::new()),
        Err(error) => Err(error).with_context(|| format!("read {}", path.display())),
        Ok(text) => Ok(Some(text).filter(|text| text.ends_with('\n') && text.lines().count() == 3).unwrap_or_default()),
    }
}

/// Makes the directory this process's for as long as the file is open.
///
/// # Errors
/// One line, when it is another's.
pub async fn lock(state: &Path) -> anyhow::Result<File> {
    let path = state.join(LOCK);
    let file = File::options().append(true).create(true).open(&path).with_context(|| format!("open {}", path.display()))?;
    for _ in 0..AGENT_LOCK_RETRIES {
        match file.try_lock() {
            Ok(()) => return Ok(file),
            Err(TryLockError::WouldBlock) => tokio::time::sleep(AGENT_LOCK_RETRY_DELAY).await,
            Err(TryLockError::Error(error)) => return Err(error).with_context(|| format!("lock {}", path.display())),
        }
    }
    bail!("{} is in use by another server or agent: give this one a --data-dir of its own", state.display())
}

/// Logs come with a Pod's first container, and go last.
fn has_pods(state: &Path) -> bool {
    has_entries(&state.join("node").join("logs"))
}

/// One that cannot be read may have.
fn has_entries(directory: &Path) -> bool {
    fs::read_dir(directory).map_or_else(|error| error.kind() != ErrorKind::NotFound, |mut entries| entries.next().is_some())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_directory_has_one_agent() {
        let directory = tempfile::tempdir().unwrap();
        let first = lock(directory.path()).await.unwrap();
        assert!(lock(directory.path()).await.unwrap_err().to_string().contains("in use"));
        drop(first);
        lock(directory.path()).await.unwrap();
    }

    #[test]
    fn a_directory_changes_hands_only_without_pods() {
        let directory = tempfile::tempdir().unwrap();
        let (state, own, cri) = (directory.path(), RuntimeChoice::Own, RuntimeChoice::Cri("/s".into()));
        let claimed = |node, cluster, runtime| claim(state, &Owner { node, cluster, runtime }).map_err(|error| error.to_string());
        claimed("a", "1", &cri).unwrap();
        assert_eq!(kept_name(state).unwrap(), None);
        claimed("b", "", &own).unwrap();

        fs::create_dir_all(state.join("node/logs/default_p_uid")).unwrap();
        assert_eq!(kept_name(state).unwrap().as_deref(), Some("b"));
        assert!(claimed("a", "", &own).unwrap_err().contains("--node-name b"));
        assert!(claimed("b", "1", &own).unwrap_err().contains("another cluster"));
        assert!(claimed("b", "", &cri).unwrap_err().contains("another runtime (embedded)"));
        claimed("b", "", &own).unwrap();
        fs::write(state.join(OWNER), [0; 4]).unwrap();
        claimed("a", "1", &cri).unwrap();
        fs::remove_file(state.join(OWNER)).unwrap();
        fs::create_dir(state.join(OWNER)).unwrap();
        assert!(claimed("b", "", &own).unwrap_err().starts_with("read "));
    }
}
