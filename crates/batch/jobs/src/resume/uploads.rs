//! Keeps collected files out of a resumed sweep's upload, and compares that with earlier ones.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    path::{Path, PathBuf},
    sync::Arc,
};

use futures::{StreamExt, TryStreamExt, stream};
use k8s_openapi::api::batch::v1::Job;
use piecework_batch_api::{files::UPLOAD_ANNOTATION, items::ItemIndexes};
use piecework_client::untyped::Failure;
use piecework_content::{BlobStore, check_root};
use piecework_snapshot::{
    Entry, Error, Kind, Snapshot,
    named_files::{FileState, MAX_SMALL_FILE_BYTES},
    relocation::Relocation,
};

use super::{changes::Changes, files::Naming};
use crate::{
    access::find_annotation,
    build::files::{read_patterns, read_relocation, write_relocation},
    collect::{CONFLICTS_DIRECTORY, FAILED_DIRECTORY, choose_directory, enters_git},
    limits::MAX_CONCURRENT_DOWNLOADS,
    submit::upload::Upload,
    sweep::Survey,
};

/// Returns `None` if the snapshot is gone or damaged.
async fn load(store: &dyn BlobStore, root: &str) -> Result<Option<Snapshot>, Failure> {
    let Ok(root) = root.parse() else { return Ok(None) };
    let loading = async {
        check_root(store, &root).await?;
        Snapshot::load(store, &root).await
    };
    match loading.await {
        Err(error) if error.is_transient() => Err(describe_error(error)),
        result => Ok(result.ok()),
    }
}

fn describe_error(error: Error) -> Failure {
    Failure::usage(format!("cannot read the files of an earlier run: {error}"))
}

async fn load_upload(store: &dyn BlobStore, job: &Job) -> Result<Option<Snapshot>, Failure> {
    load(store, find_annotation(job, UPLOAD_ANNOTATION).unwrap_or_default()).await
}

/// The files that the executions of a sweep have collected.
pub(super) struct Collected {
    store: Arc<dyn BlobStore>,
    /// Those of each item whose result counts. `None` if they are lost.
    current: BTreeMap<u32, Option<Snapshot>>,
    /// The paths of all, with their directories.
    paths: BTreeSet<PathBuf>,
    /// That of the newest execution. Its files are the user's, even if an item has returned them.
    upload: Snapshot,
}

impl Collected {
    pub async fn load(
        store: Arc<dyn BlobStore>,
        survey: &Survey,
        newest: &Job,
    ) -> Result<Self, Failure> {
        let mut roots = Vec::new();
        for (share, summary) in survey.iter() {
            let current = share.map_own_indexes();
            roots.extend(
                summary.collected.iter().map(|(own, root)| (current.get(own).copied(), root)),
            );
        }
        let loads =
            roots.into_iter().map(async |(index, root)| Ok((index, load(&*store, root).await?)));
        let loaded: Result<Vec<_>, Failure> =
            stream::iter(loads).buffer_unordered(MAX_CONCURRENT_DOWNLOADS).try_collect().await;
        let upload = load_upload(&*store, newest).await?.unwrap_or_default();
        let mut collected =
            Self { store, current: BTreeMap::new(), paths: BTreeSet::new(), upload };
        for (index, snapshot) in loaded? {
            let entries = snapshot.iter().flat_map(Snapshot::entries);
            collected.paths.extend(entries.map(|entry| entry.path.clone()));
            collected.current.extend(index.map(|index| (index, snapshot)));
        }
        Ok(collected)
    }

    /// Returns the items whose files the store no longer has.
    pub fn list_lost(&self) -> impl Iterator<Item = u32> {
        self.current.iter().filter(|(_, files)| files.is_none()).map(|(index, _)| *index)
    }

    /// Makes the items of `job` start without the files and directories that were downloaded after
    /// `newest` had been submitted.
    pub fn hide(&self, job: &mut Job, upload: Option<&mut Upload>, newest: &Job) {
        let patterns = read_patterns(job);
        // The paths of lost files are not known.
        let has_losses = self.list_lost().next().is_some();
        let is_downloaded = |path: &Path| {
            let is_collected = self.paths.contains(path)
                || [CONFLICTS_DIRECTORY, FAILED_DIRECTORY].iter().any(|top| path.starts_with(top))
                || (has_losses && patterns.as_ref().is_some_and(|all| all.matches(path)));
            is_collected && self.upload.find(path).is_none()
        };
        upload.into_iter().for_each(|upload| upload.omit(is_downloaded));
        let earlier = read_relocation(newest).directories;
        let Relocation { mut directories, .. } = read_relocation(job);
        directories.retain(|path| earlier.contains(path) || !is_downloaded(path));
        write_relocation(job, &Relocation { directories, ..read_relocation(job) });
    }

    /// Lists the downloaded files of `items` that are still as they were collected. The history has
    /// them, so they can make way for new results.
    pub async fn list_replaceable(
        &self,
        job: &Job,
        items: &ItemIndexes,
    ) -> Result<Vec<PathBuf>, Failure> {
        let directory = choose_directory(job);
        let patterns = read_patterns(job);
        let is_result = |entry: &Entry| {
            patterns.as_ref().is_some_and(|all| all.matches(&entry.path))
                && !enters_git(&entry.path)
                && self.upload.find(&entry.path).is_none()
        };
        let mut paths = Vec::new();
        for snapshot in items.iter().filter_map(|index| self.current.get(&index)?.as_ref()) {
            let equal = snapshot.list_equal(&*self.store, &directory, is_result).await;
            paths.extend(equal.map_err(describe_error)?.iter().map(|path| directory.join(path)));
        }
        Ok(paths)
    }
}

/// Adds the differences between `upload` and that of the `earlier` Job, which has run `items`.
///
/// A file that only some items name affects only those. One of `lists` that none names is no input.
pub(super) async fn compare(
    store: &dyn BlobStore,
    upload: &Upload,
    earlier: &Job,
    items: &ItemIndexes,
    named: &HashMap<PathBuf, Naming>,
    lists: &[PathBuf],
    changes: &mut Changes,
) -> Result<(), Failure> {
    let root = find_annotation(earlier, UPLOAD_ANNOTATION).unwrap_or_default();
    let Some(snapshot) = load_upload(store, earlier).await? else {
        changes.add("there is no earlier upload to compare with".into(), root.into(), items.iter());
        return Ok(());
    };
    let is_small = |entry: &Entry| entry.size() <= MAX_SMALL_FILE_BYTES;
    let equal = snapshot.list_equal(store, upload.directory(), is_small).await;
    let equal = equal.map_err(describe_error)?;
    let entries = snapshot.entries().iter().chain(upload.selection().entries());
    let files = entries.filter(|entry| entry.kind != Kind::Directory);
    for path in BTreeSet::from_iter(files.map(|entry| &entry.path)) {
        let verb = match (snapshot.find(path), upload.selection().find(path)) {
            (None, _) => "is new in the upload",
            (_, None) => "has left the upload",
            (Some(old), Some(new)) => match old.kind {
                Kind::Link(_) if old.kind == new.kind => continue,
                Kind::File(_) if is_small(old) && equal.contains(path) => continue,
                Kind::File(_)
                    if !is_small(old) && (old.size(), old.mtime) == (new.size(), new.mtime) =>
                {
                    continue;
                }
                _ => "has changed",
            },
        };
        let local = upload.directory().join(path);
        let affected = match named.get(&local) {
            Some(naming) => naming.items.iter().copied().filter(|i| items.contains(*i)).collect(),
            None if lists.contains(&local) => continue,
            None => items.clone(),
        };
        let now = FileState::read(&local, FileState::Missing).fingerprint();
        changes.add(
            format!("{} {verb}", path.display()),
            format!("{root} {now:?}"),
            affected.iter(),
        );
    }
    Ok(())
}
