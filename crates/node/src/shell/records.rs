//! The agent's own record of each Pod on disk (`pod::record`).
//!
//! In: records and uids. Out: files `<data>/pods/<uid>.json`. Never: a half-written file; a failure that stops a Pod (the worst is a hook
//! or a signal given twice after a crash, or an eviction forgotten of which the API knows nothing either).

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use super::disk;
use super::paths::Paths;
use crate::pod::record::Record;

const SUFFIX: &str = ".json";
/// The extension of a record while it is written.
const DRAFT: &str = "draft";

/// Every record in the directory, by uid. To be called before any is saved: the drafts of an agent that was killed are removed.
pub async fn load_all(directory: PathBuf) -> BTreeMap<String, Record> {
    let mut records = BTreeMap::new();
    for name in disk::names(directory.clone()).await {
        let path = directory.join(&name);
        if path.extension().is_some_and(|extension| extension == DRAFT)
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
    let (sync, directory) = (record.needs_sync(), paths.records());
    let written = disk::work(move || {
        let draft = path.with_extension(DRAFT);
        let mut file = File::create(&draft)?;
        file.write_all(&bytes)?;
        if sync {
            file.sync_all()?;
        }
        std::fs::rename(&draft, &path)?;
        if sync { File::open(directory)?.sync_all() } else { Ok(()) }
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

    #[tokio::test]
    async fn a_draft_is_no_record_and_does_not_stay() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("kept.json"), serde_json::to_vec(&Record::default()).unwrap()).unwrap();
        std::fs::write(directory.path().join("cut-off.draft"), "").unwrap();
        assert_eq!(load_all(directory.path().to_owned()).await.into_keys().collect::<Vec<_>>(), ["kept"]);
        assert_eq!(disk::names(directory.path().to_owned()).await, ["kept.json"]);
    }
}
