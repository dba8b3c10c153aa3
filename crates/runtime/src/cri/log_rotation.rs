//! Rotates the logs of running containers: the interface leaves that to its caller.
//!
//! In: each list of containers. Out: rotated files, `ReopenContainerLog`. Never: holds up the listing; a second rotation while the runtime
//! still writes to the file of the first.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use tokio::sync::watch;

use super::{client::Client, proto, relist::States};
use crate::{Error, error::Context as _, linux::blocking, log_rotation};

struct Log {
    path: PathBuf,
    /// The runtime is known to write to the file of this name. An earlier agent may have ended in the middle of a rotation.
    is_reopened: bool,
}

/// Ends with the listing.
pub async fn rotate_all(client: Client, mut listed: watch::Receiver<Arc<States>>) {
    let mut logs = BTreeMap::new();
    while listed.changed().await.is_ok() {
        let states = Arc::clone(&listed.borrow_and_update());
        logs.retain(|id, _| states.contains_key(id));
        for (id, _) in states.iter().filter(|(_, state)| **state == proto::CONTAINER_RUNNING) {
            // Mostly it has just ended.
            if let Err(error) = rotate(&client, id, &mut logs).await {
                tracing::debug!(id, %error, "a log was not rotated; trying again");
            }
        }
    }
}

async fn rotate(client: &Client, id: &str, logs: &mut BTreeMap<String, Log>) -> Result<(), Error> {
    let log = match logs.entry(id.to_owned()) {
        Entry::Occupied(known) => known.into_mut(),
        Entry::Vacant(new) => new.insert(Log { path: client.container_status(id).await?.log_path.into(), is_reopened: false }),
    };
    let (path, was_reopened) = (log.path.clone(), std::mem::take(&mut log.is_reopened));
    if blocking(move || rotate_if_full(&path, was_reopened).context(|| format!("rotate {}", path.display()))).await? {
        client.runtime::<_, proto::Empty>("ReopenContainerLog", proto::ContainerId { container_id: id.to_owned() }).await?;
    }
    log.is_reopened = true;
    Ok(())
}

/// Out: whether the runtime has to open it again.
fn rotate_if_full(path: &Path, is_reopened: bool) -> io::Result<bool> {
    match fs::metadata(path)?.len() {
        log_rotation::MAX_FILE_BYTES.. => log_rotation::rotate(path).map(|_| true),
        0 if !is_reopened => Ok(!log_rotation::rotated(path)?.is_empty()),
        _ => Ok(false),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rotation_that_was_cut_off_is_finished() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        let path = directory.path().join("0.log");
        let written = fs::File::create(&path)?;
        assert!(!rotate_if_full(&path, false)?, "nothing was printed yet");
        written.set_len(log_rotation::MAX_FILE_BYTES)?;
        assert!(rotate_if_full(&path, true)? && rotate_if_full(&path, false)? && !rotate_if_full(&path, true)?);
        assert_eq!(log_rotation::rotated(&path)?, [1]);
        Ok(())
    }
}
