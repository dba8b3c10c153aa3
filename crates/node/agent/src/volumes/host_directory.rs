//! The temporary directory of a host process, whose user cannot enter the data directory.
//!
//! Its path is recorded with the Pod's volumes before the runner creates it, so it is removed even
//! after a crash. The functions block.

use std::{
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use piecework_fs::{Durability, remove_own_tree, write_atomic};
use piecework_runtime::account::{PodAccount, run_as};
use rustix::process::geteuid;
use serde::{Deserialize, Serialize};

/// The record in a Pod's directory of volumes, whose names have no dots.
pub const RECORD_FILE: &str = "host-directory.json";

/// A reserved directory.
#[derive(Serialize, Deserialize)]
pub struct DirectoryRecord {
    pub path: PathBuf,
    pub account: Option<PodAccount>,
}

/// Returns a path that other users cannot predict, for the Pod whose directory is `volumes`.
pub fn reserve(volumes: &Path, account: Option<PodAccount>) -> io::Result<PathBuf> {
    match load(volumes) {
        Some(record) => Ok(record.path),
        None => reserve_new(volumes, "item", account),
    }
}

/// Like [`reserve`], but forgets any earlier path. `purpose` becomes part of the name.
pub fn reserve_new(
    volumes: &Path,
    purpose: &str,
    account: Option<PodAccount>,
) -> io::Result<PathBuf> {
    let random = fs::read_to_string("/proc/sys/kernel/random/uuid")?;
    let path = find_parent().canonicalize()?.join(format!("piecework-{purpose}-{}", random.trim()));
    let record = DirectoryRecord { path, account };
    let json = serde_json::to_vec(&record)?;
    write_atomic(&volumes.join(RECORD_FILE), &json, 0o600, Durability::Synced)?;
    Ok(record.path)
}

/// Returns the owner of a file, unless that is the agent's user.
pub fn find_owner(file: &fs::Metadata) -> Option<PodAccount> {
    let uid = file.uid();
    let gid = file.gid();
    (uid != geteuid().as_raw()).then(|| PodAccount { uid, gid, ..PodAccount::default() })
}

/// Removes the directory, if there is one, with no more than its user's permissions. A failure is
/// only logged, because that user could otherwise keep the Pod from ending.
pub fn remove(volumes: &Path) {
    let Some(DirectoryRecord { path, account }) = load(volumes) else { return };
    let user = account.or_else(|| find_owner(&path.symlink_metadata().ok()?));
    if let Err(error) = run_as(user.as_ref(), || remove_own_tree(&path)).flatten()
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(path = %path.display(), %error, "failed to remove a working directory");
    }
}

/// Returns where the directories are created. Prefers `/var/tmp` to `/tmp`, which is often in
/// memory.
pub fn find_parent() -> PathBuf {
    let is_usable = |path: &PathBuf| {
        // Root starts processes for all users, and may have a private `TMPDIR`.
        path.metadata().is_ok_and(|found| !geteuid().is_root() || found.mode() & 0o1003 == 0o1003)
    };
    let configured = std::env::var_os("TMPDIR").map(PathBuf::from);
    configured
        .into_iter()
        .chain([PathBuf::from("/var/tmp")])
        .find(is_usable)
        .unwrap_or_else(|| "/tmp".into())
}

/// Returns what [`reserve`] has recorded, if it was called.
pub fn load(volumes: &Path) -> Option<DirectoryRecord> {
    serde_json::from_slice(&fs::read(volumes.join(RECORD_FILE)).ok()?).ok()
}
