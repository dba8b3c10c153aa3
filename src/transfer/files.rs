//! Moves files between the bucket and the item's working directory.

use std::{
    collections::BTreeMap,
    env,
    path::{Path, PathBuf},
};

use piecework_api::{files::WORK_DIRECTORY, transfer::Transfer};
use piecework_content::{Bucket, Digest};
use piecework_runner::journal::ItemExit;
use piecework_snapshot::{Patterns, Snapshot, Stamp};

/// A working directory that holds the upload.
pub struct ItemFiles {
    bucket: Bucket,
    patterns: Option<Patterns>,
    uploaded: BTreeMap<PathBuf, Stamp>,
}

impl ItemFiles {
    /// Fills the empty working directory.
    pub async fn restore(transfer: &Transfer) -> anyhow::Result<Self> {
        let (bucket, directory) = (open_bucket(transfer)?, Path::new(WORK_DIRECTORY));
        if let Some(root) = &transfer.upload {
            let snapshot = Snapshot::load(&bucket, &root.parse::<Digest>()?).await?;
            snapshot.restore(&bucket, directory, &|_, _| {}).await?;
        }
        let (patterns, mut uploaded) = (Patterns::new(&transfer.patterns)?, BTreeMap::new());
        patterns.select(directory, &mut |path, stamp| {
            uploaded.insert(path.to_owned(), *stamp);
            false
        })?;
        Ok(Self { bucket, patterns: (!transfer.patterns.is_empty()).then_some(patterns), uploaded })
    }

    /// Stores the collected files and returns their digest. The item fails if any is missing.
    pub async fn store(&self, exit: &mut ItemExit) -> Option<String> {
        let patterns = self.patterns.as_ref()?;
        let mut problems = Vec::new();
        let storing = async {
            let found = patterns.select(Path::new(WORK_DIRECTORY), &mut |path, stamp| {
                self.uploaded.get(path) != Some(stamp)
            })?;
            problems.extend(found.unmatched.iter().map(|text| format!("no file matches {text}")));
            problems.extend(found.selection.skipped.iter().map(ToString::to_string));
            piecework_snapshot::store(&found.selection, &self.bucket, &|_, _| {}).await
        };
        let stored = storing.await;
        problems.extend(stored.as_ref().err().map(|error| format!("cannot store files: {error}")));
        if exit.has_succeeded() && !problems.is_empty() {
            (exit.code, exit.message) = (1, problems.join("; "));
        }
        Some(stored.ok()?.root.to_string())
    }
}

fn open_bucket(transfer: &Transfer) -> piecework_content::Result<Bucket> {
    // The container's variables give the Pod its own identity. They must not redirect any keys.
    let own = (env::vars_os().filter(|_| !transfer.has_keys()))
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    let mut variables: BTreeMap<String, String> = own.collect();
    variables.extend(transfer.variables.clone());
    Bucket::open_with(&transfer.bucket, variables)
}
