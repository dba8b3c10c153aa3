//! Keeps collected files out of a resumed sweep's upload, and compares that with earlier ones.

use std::{
    cell::LazyCell,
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
    Entry, Error, Kind, Patterns, Snapshot,
    named_files::{FileState, MAX_SMALL_FILE_BYTES, SearchPath},
    relocation::Relocation,
};

use super::files::{NamedFiles, Naming};
use crate::{
    command::files::{read_patterns, read_relocation, write_relocation},
    limits::MAX_CONCURRENT_DOWNLOADS,
    object::access::find_annotation,
    results::collect::{CONFLICTS_DIRECTORY, FAILED_DIRECTORY, choose_directory, enters_git},
    submit::upload::Upload,
    sweep::Survey,
    verdict::changes::Changes,
};

const ONLY_UNFINISHED: &str =
    "\nonly unfinished items name it, but the others may have read it too";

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

/// The files that the runs of a sweep have collected.
pub(super) struct Collected {
    store: Arc<dyn BlobStore>,
    /// Those of each item whose result counts. `None` if they are lost.
    current: BTreeMap<u32, Option<Snapshot>>,
    /// The paths of all, with their directories.
    paths: BTreeSet<PathBuf>,
    /// That of the newest run. Its files are the user's, even if an item has returned them.
    upload: Snapshot,
}

impl Collected {
    pub async fn load(
        store: Arc<dyn BlobStore>,
        survey: &Survey,
        newest: &Job,
    ) -> Result<Self, Failure> {
        let mut roots = Vec::new();
        for (part, summary) in survey.iter() {
            let current = part.map_own_indexes();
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
    /// `newest` had been submitted. Returns the files that it has only guessed to be such.
    pub fn hide(&self, job: &mut Job, upload: Option<&mut Upload>, newest: &Job) -> Vec<String> {
        // The paths of lost files are not known.
        let patterns = read_patterns(job).filter(|_| self.list_lost().next().is_some());
        let is_collected = |path: &Path| {
            self.paths.contains(path)
                || path.iter().any(|name| name == CONFLICTS_DIRECTORY || name == FAILED_DIRECTORY)
        };
        let is_downloaded = |path: &Path| {
            (is_collected(path) || patterns.as_ref().is_some_and(|all| all.matches(path)))
                && self.upload.find(path).is_none()
        };
        let mut guessed = Vec::new();
        if let Some(upload) = upload {
            let files = upload.selection().entries().iter().filter(|it| it.kind != Kind::Directory);
            let unknown =
                files.filter(|file| is_downloaded(&file.path) && !is_collected(&file.path));
            guessed.extend(unknown.map(|file| file.path.display().to_string()));
            upload.omit(is_downloaded);
        }
        let earlier = read_relocation(newest).directories;
        let Relocation { mut directories, .. } = read_relocation(job);
        directories.retain(|path| earlier.contains(path) || !is_downloaded(path));
        write_relocation(job, &Relocation { directories, ..read_relocation(job) });
        guessed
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

/// Tells which results the files of a new upload affect.
pub(super) struct UploadUse<'a> {
    pub upload: &'a Upload,
    pub named: Option<&'a NamedFiles<'a>>,
    /// The files that hold the items. One that no item names is no input.
    pub lists: Vec<PathBuf>,
    pub survey: &'a Survey,
}

/// Adds the differences between a new upload and that of the `earlier` Job, which has run `items`.
///
/// A file that only some items name affects only those. It affects all if a glob matches it, if
/// another file mentions it, or if it has changed and no finished item names it, because then they
/// may have read it in another way.
pub(super) async fn compare(
    store: &dyn BlobStore,
    UploadUse { upload, named, lists, survey }: &UploadUse<'_>,
    earlier: &Job,
    items: &ItemIndexes,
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
    let newest = survey.iter().next().map_or(earlier, |(part, _)| &part.run.job);
    let newest = load_upload(store, newest).await?.unwrap_or_default();
    let mut changed = Vec::new();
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
        changed.push((path, verb));
    }
    if changed.is_empty() {
        return Ok(());
    }
    let unknown = HashMap::new();
    let named = named.map(NamedFiles::list_all).transpose()?.unwrap_or(&unknown);
    let globs = LazyCell::new(|| {
        let words =
            named.keys().filter_map(|path| path.strip_prefix(upload.directory()).ok()?.to_str());
        let globs = words.filter(|word| word.contains(['*', '?', '[', '{']));
        Vec::from_iter(globs.filter_map(|glob| Patterns::new(&[glob.to_owned()]).ok()))
    });
    let mentioned = LazyCell::new(|| {
        let search = SearchPath { directory: upload.directory().into(), ..SearchPath::default() };
        let mut found = BTreeSet::new();
        let mut pending = Vec::from_iter(named.iter().map(|(path, it)| (path.clone(), it.role)));
        while let Some((file, role)) = pending.pop() {
            for (path, role) in search.list_mentions(&file, role) {
                let path = path.canonicalize().unwrap_or(path);
                if path != file
                    && path.starts_with(upload.directory())
                    && found.insert(path.clone())
                {
                    pending.push((path, role));
                }
            }
        }
        found
    });
    for (path, verb) in changed {
        let local = upload.directory().join(path);
        // An earlier resume has judged what is in the newest upload, even if it was interrupted.
        let stamp = |entry: &Entry| (entry.size(), entry.mtime);
        let is_just_edited = snapshot.find(path).is_some()
            && newest.find(path).map(stamp) != upload.selection().find(path).map(stamp);
        let is_only_for_unfinished = |naming: &Naming| {
            is_just_edited && !naming.items.iter().any(|index| survey.succeeded.contains(*index))
        };
        let mut description = format!("{} {verb}", path.display());
        let affected = match named.get(&local) {
            Some(_) if globs.iter().any(|glob| glob.matches(path)) => items.clone(),
            Some(_) if snapshot.find(path).is_some() && mentioned.contains(&local) => items.clone(),
            Some(naming) if is_only_for_unfinished(naming) => {
                description += ONLY_UNFINISHED;
                items.clone()
            }
            Some(naming) => naming.items.iter().copied().filter(|i| items.contains(*i)).collect(),
            None if lists.contains(&local) => continue,
            None => items.clone(),
        };
        let now = FileState::read(&local, FileState::Missing).fingerprint();
        changes.add(description, format!("{root} {now:?}"), affected.iter());
    }
    Ok(())
}
