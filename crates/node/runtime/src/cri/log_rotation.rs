//! Rotates the logs of running containers, which CRI leaves to its caller.
//!
//! Rotation runs after each relist without blocking it. A log is not rotated again until the
//! runtime has reopened it.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use tokio::sync::watch;

use super::{client::Client, config::MAX_LOG_BYTES_ANNOTATION, proto, relist::ContainerStates};
use crate::{Error, error::Context as _, linux::run_blocking, log_rotation};

struct ContainerLog {
    path: PathBuf,
    /// The limit for the compressed files.
    max_bytes: u64,
    /// Whether the runtime is known to write to `path`. A previous agent may have exited
    /// mid-rotation.
    is_reopened: bool,
}

/// Rotates full logs after each relist, until the channel closes.
pub async fn rotate_all(client: Client, mut relists: watch::Receiver<Arc<ContainerStates>>) {
    let mut logs = BTreeMap::new();
    while relists.changed().await.is_ok() {
        let states = Arc::clone(&relists.borrow_and_update());
        logs.retain(|id, _| states.contains_key(id));
        for (id, _) in states.iter().filter(|(_, state)| **state == proto::CONTAINER_RUNNING) {
            // Errors usually mean that the container just exited.
            if let Err(error) = rotate(&client, id, &mut logs).await {
                tracing::debug!(id, %error, "failed to rotate container log; will retry");
            }
        }
    }
}

async fn rotate(
    client: &Client,
    id: &str,
    logs: &mut BTreeMap<String, ContainerLog>,
) -> Result<(), Error> {
    let log = match logs.entry(id.to_owned()) {
        Entry::Occupied(entry) => entry.into_mut(),
        Entry::Vacant(entry) => {
            let status = client.container_status(id).await?;
            let max_bytes = status
                .annotations
                .get(MAX_LOG_BYTES_ANNOTATION)
                .and_then(|text| text.parse().ok())
                .unwrap_or(log_rotation::DEFAULT_MAX_LOG_BYTES);
            entry.insert(ContainerLog {
                path: status.log_path.into(),
                max_bytes,
                is_reopened: false,
            })
        }
    };
    let path = log.path.clone();
    let was_reopened = std::mem::take(&mut log.is_reopened);
    if run_blocking(move || {
        rotate_if_full(&path, was_reopened).context(|| format!("rotate {}", path.display()))
    })
    .await?
    {
        client
            .call_runtime::<_, proto::Empty>(
                "ReopenContainerLog",
                proto::ContainerId { container_id: id.to_owned() },
            )
            .await?;
        let path = log.path.clone();
        let max_bytes = log.max_bytes;
        run_blocking(move || {
            log_rotation::compact(&path, max_bytes)
                .context(|| format!("compress {}", path.display()))
        })
        .await?;
    }
    log.is_reopened = true;
    Ok(())
}

/// Rotates the log if it has reached the size limit. Returns whether the runtime must reopen it.
fn rotate_if_full(path: &Path, is_reopened: bool) -> io::Result<bool> {
    match fs::metadata(path)?.len() {
        log_rotation::MAX_FILE_BYTES.. => log_rotation::rotate(path).map(|_| true),
        0 if !is_reopened => Ok(!log_rotation::list_rotated(path)?.is_empty()),
        _ => Ok(false),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn completes_interrupted_rotation() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        let path = directory.path().join("0.log");
        let file = fs::File::create(&path)?;
        assert!(!rotate_if_full(&path, false)?, "a new, empty log needs no reopening");
        file.set_len(log_rotation::MAX_FILE_BYTES)?;
        assert!(
            rotate_if_full(&path, true)?
                && rotate_if_full(&path, false)?
                && !rotate_if_full(&path, true)?
        );
        assert_eq!(log_rotation::list_rotated(&path)?, [1]);
        Ok(())
    }
}
