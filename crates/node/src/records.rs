//! The agent's own record of each Pod on disk (`pod::record`).
//!
//! In: records and uids. Out: files `<data>/pods/<uid>.json`. Never: a half-written file; a failure that stops a Pod (the worst is a hook
//! or a signal given twice after a crash, or an eviction forgotten of which the API knows nothing either).

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use piecework_fs::{Durability, write_atomic};

use crate::host::disk;
use crate::host::paths::Paths;
use crate::pod::record::Record;

const SUFFIX: &str = ".json";

/// Recognizes the leftover of an interrupted write. Older versions used the suffix `.draft`.
fn is_temporary(name: &str) -> bool {
    name.starts_with(".tmp") || name.ends_with(".draft")
}

/// Every record in the directory, by uid. To be called before any is saved: the drafts of an agent that was killed are removed.
pub async fn load_all(directory: PathBuf) -> BTreeMap<String, Record> {
    let mut records = BTreeMap::new();
    for name in disk::names(directory.clone()).await {
        let path = directory.join(&name);
        if is_temporary(&name)
            && let Err(error) = remove(&path)
        {
            tracing::warn!(name, %error, "cannot remove the draft of a record; the next start of the agent tries again");
        }
        let Some(uid) = name.strip_suffix(SUFFIX).map(str::to_owned) else { continue };
        let read = disk::work(move || std::fs::read(path)).await;
        match read.map(|bytes| bytes.map(|bytes| serde_json::from_slice(&bytes))) {
            Ok(Ok(Ok(record))) => {
                records.insert(uid, record);
            }
            other => {
                tracing::warn!(uid, ?other, "cannot read the record of a Pod");
                records.insert(uid, Record::default());
            }
        }
    }
    records
}

/// Writes one record, and tells whether it is on disk; an error is logged.
pub async fn save(paths: &Paths, uid: &str, record: &Record) -> bool {
    let path = paths.record(uid);
    let bytes = match serde_json::to_vec(record) {
        Ok(bytes) => bytes,
        Err(error) => {
            tracing::error!(uid, %error, "cannot write the record of a Pod");
            return false;
        }
    };
    let durability = if record.needs_sync() { Durability::Synced } else { Durability::Unsynced };
    let written = disk::work(move || {
        #[cfg(test)]
        tests::simulate_slow_disk(&path, &bytes);
        write_atomic(&path, &bytes, 0o644, durability)
    });
    let written = written.await.map_err(io::Error::other).and_then(|result| result);
    if let Err(error) = &written {
        tracing::warn!(uid, %error, "cannot keep the record of a Pod");
    }
    written.is_ok()
}

/// Removes one record, in the caller; one that isn't there is fine.
pub fn remove(path: &Path) -> io::Result<()> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// If the test has created a FIFO beside `record`, blocks until the test reads it.
    pub(super) fn simulate_slow_disk(record: &Path, contents: &[u8]) {
        let fifo = record.with_extension("fifo");
        if fifo.exists() {
            std::fs::write(&fifo, contents).unwrap();
            std::fs::remove_file(fifo).unwrap();
        }
    }

    #[tokio::test]
    async fn a_draft_is_no_record_and_does_not_stay() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("kept.json"), serde_json::to_vec(&Record::default()).unwrap()).unwrap();
        std::fs::write(directory.path().join("cut-off.draft"), "").unwrap();
        std::fs::write(directory.path().join(".tmpAb12Cd"), "").unwrap();
        assert_eq!(load_all(directory.path().to_owned()).await.into_keys().collect::<Vec<_>>(), ["kept"]);
        assert_eq!(disk::names(directory.path().to_owned()).await, ["kept.json"]);
    }
}
