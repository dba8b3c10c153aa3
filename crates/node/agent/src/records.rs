//! Stores Pod records (`pod::record`) in `<data>/pods/<uid>.json`.
//!
//! Writes are atomic, and failures do not stop the Pod. At worst, a crash then repeats a hook or
//! signal, or loses an eviction that was not yet reported.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
};

use piecework_fs::{Durability, write_atomic};

use crate::{
    host::{disk, paths::Paths},
    pod::record::PodRecord,
};

const SUFFIX: &str = ".json";

/// Recognizes the leftover of an interrupted write.
fn is_temporary(name: &str) -> bool {
    name.starts_with(".tmp")
}

/// Loads all records by UID and removes leftover temporary files. Call it before saving any record.
pub async fn load_all(directory: PathBuf) -> BTreeMap<String, PodRecord> {
    let mut records = BTreeMap::new();
    for name in disk::list_names(directory.clone()).await {
        let path = directory.join(&name);
        if is_temporary(&name)
            && let Err(error) = remove(&path)
        {
            tracing::warn!(
                name,
                %error,
                "failed to remove temporary record file; will retry at the next agent start"
            );
        }
        let Some(uid) = name.strip_suffix(SUFFIX).map(str::to_owned) else { continue };
        let read = disk::run_blocking(move || std::fs::read(path)).await;
        match read.map(|bytes| bytes.map(|bytes| serde_json::from_slice(&bytes))) {
            Ok(Ok(Ok(record))) => {
                records.insert(uid, record);
            }
            other => {
                tracing::warn!(uid, ?other, "failed to read Pod record");
                records.insert(uid, PodRecord::default());
            }
        }
    }
    records
}

/// Writes a record and returns `true` on success. Errors are logged.
pub async fn save(paths: &Paths, uid: &str, record: &PodRecord) -> bool {
    let path = paths.record(uid);
    let bytes = match serde_json::to_vec(record) {
        Ok(bytes) => bytes,
        Err(error) => {
            tracing::error!(uid, %error, "failed to serialize Pod record");
            return false;
        }
    };
    let durability = if record.needs_sync() { Durability::Synced } else { Durability::Unsynced };
    let written = disk::run_blocking(move || {
        #[cfg(test)]
        tests::simulate_slow_disk(&path, &bytes);
        write_atomic(&path, &bytes, 0o644, durability)
    });
    let written = written.await.flatten();
    if let Err(error) = &written {
        tracing::warn!(uid, %error, "failed to write Pod record");
    }
    written.is_ok()
}

/// Removes a record, blocking the calling thread.
///
/// # Errors
///
/// Returns any I/O error other than `NotFound`.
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
    async fn load_all_removes_temporary_files() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(
            directory.path().join("kept.json"),
            serde_json::to_vec(&PodRecord::default()).unwrap(),
        )
        .unwrap();
        std::fs::write(directory.path().join(".tmpAb12Cd"), "").unwrap();
        assert_eq!(
            load_all(directory.path().to_owned()).await.into_keys().collect::<Vec<_>>(),
            ["kept"]
        );
        assert_eq!(disk::list_names(directory.path().to_owned()).await, ["kept.json"]);
    }
}
