//! Brings the files of `--collect` back to a local directory (docs/guide/files.md).
//!
//! The inputs are the content store and each attempt's `files`. What they supply is untrusted.

mod follow;
mod partial;
mod report;
mod staging;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use futures::{TryStreamExt, future::ready};
use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt;
use parking_lot::Mutex;
use piecework_batch_api::{
    files::{self, COLLECT_ANNOTATION, UPLOAD_DIRECTORY_ANNOTATION, parse_patterns},
    items::ItemIndexes,
    sweep::Continuation,
};
use piecework_client::untyped::{ApiClient, Failure};
use piecework_content::{BlobStore, Digest};
use piecework_explain::text::{count, format_bytes};
use piecework_reconcile::ownership;
pub use piecework_snapshot::uncollected::WarningFilter;
use piecework_snapshot::{Entry, Kind, Patterns, Snapshot};
use tokio::{sync::OnceCell, task::spawn_blocking};

pub(crate) use self::staging::enters_git;
pub use self::{
    follow::FileFollower,
    partial::PartialDirectory,
    staging::{have_same_bytes, move_file},
};
use self::{
    report::{Placement, Report},
    staging::Staging,
};
use crate::{
    history::{AttemptFilter, HistoryClient, content::open_retrying_store, identify_record},
    object::access::find_annotation,
    results::{ItemOutcome, ItemResult, ResultReader, source::Patience},
};

/// The directory for files whose path is taken.
pub const CONFLICTS_DIRECTORY: &str = "piecework-conflicts";
/// The directory for the files of items that have not succeeded.
pub(crate) const FAILED_DIRECTORY: &str = "piecework-failed";

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Returns whether the items of `job` store files with their results.
pub fn stores_files(job: &Job) -> bool {
    files::stores_files(|key| find_annotation(job, key))
}

/// Returns whether `job` has `--collect`, so that a command which follows it brings its files back.
pub fn collects_files(job: &Job) -> bool {
    stores_files(job) && find_annotation(job, COLLECT_ANNOTATION).is_some()
}

/// Returns whether an attempt of `job` has stored files, or else may have.
pub async fn has_stored_files(client: &ApiClient, job: &Job) -> bool {
    let namespace = job.namespace().unwrap_or_default();
    let record = identify_record(&namespace, ownership::uid(&job.metadata));
    let checking = async {
        let Some(history) = HistoryClient::discover(client).await? else { return Ok(false) };
        // The summary is much shorter than the attempts, but covers only the successful ones.
        if !history.summarize_items(&record, true).await?.collected.is_empty() {
            return Ok(true);
        }
        let failures = AttemptFilter { failed: true, ..AttemptFilter::default() };
        let attempts = history.list_attempts(&record, &failures);
        attempts.try_any(|entry| ready(entry.attempt.files.is_some())).await
    };
    stores_files(job) && checking.await.unwrap_or(true)
}

/// Returns the directory that `job` has uploaded if that is within the current one, and otherwise
/// the current one. The annotation is not trusted further, because whoever can edit the Job could
/// name any directory.
pub fn choose_directory(job: &Job) -> PathBuf {
    let Ok(current) = std::env::current_dir() else { return ".".into() };
    find_annotation(job, UPLOAD_DIRECTORY_ANNOTATION)
        .and_then(|path| Path::new(path).canonicalize().ok())
        .filter(|path| path.strip_prefix(&current).is_ok_and(|rest| !enters_git(rest)))
        .unwrap_or(current)
}

/// Downloads the files of a Job's items, and keeps track of those that did not get their intended
/// path.
pub struct Downloader {
    client: ApiClient,
    job: Job,
    directory: PathBuf,
    /// See [`Self::reserve_outputs`].
    outputs: Arc<ItemIndexes>,
    /// See [`Self::plan_layout`].
    separates_items: bool,
    umask: Option<u32>,
    store: OnceCell<Arc<dyn BlobStore>>,
    /// The directories that were searched for abandoned downloads.
    cleaned: Mutex<BTreeSet<PathBuf>>,
    /// Shared by the downloads that overlap.
    partial: Arc<Mutex<Weak<PartialDirectory>>>,
    received_bytes: AtomicU64,
    report: Mutex<Report>,
}

impl Downloader {
    /// Prepares to download to `directory`, which must exist.
    pub fn new(client: &ApiClient, job: &Job, directory: PathBuf) -> Self {
        Self {
            client: client.clone(),
            job: job.clone(),
            directory,
            outputs: Arc::default(),
            separates_items: false,
            umask: None,
            store: OnceCell::new(),
            cleaned: Mutex::default(),
            partial: Arc::default(),
            received_bytes: AtomicU64::new(0),
            report: Mutex::default(),
        }
    }

    /// Applies the user's umask in a process that has reset its own.
    pub fn with_umask(self, umask: u32) -> Self {
        Self { umask: Some(umask), ..self }
    }

    /// Treats `INDEX/stdout` and `INDEX/stderr` of these items as taken.
    pub fn reserve_outputs(self, items: ItemIndexes) -> Self {
        Self { outputs: Arc::new(items), ..self }
    }

    /// Decides where files go. If two successful items have collected the same path, every item
    /// gets its own directory `INDEX`. Returns the relative paths of all files, except for the
    /// items that [`Self::lacks_files`] reports as unreadable.
    pub async fn plan_layout(&mut self) -> Result<Vec<PathBuf>, Failure> {
        let [namespace, uid] =
            [self.job.namespace(), self.job.uid()].map(Option::unwrap_or_default);
        let client = self.client.silence();
        let mut reader = ResultReader::open(&client, &namespace, &uid, Patience::Brief).await?;
        let mut files = Vec::new();
        while let Some(item) = reader.next_item().await? {
            let success = item.attempt().filter(|_| item.outcome == ItemOutcome::Succeeded);
            let Some(root) = success.and_then(|attempt| attempt.files.as_deref()) else { continue };
            match self.load(root).await {
                Ok((_, snapshot)) => {
                    let own =
                        snapshot.entries().iter().filter(|entry| entry.kind != Kind::Directory);
                    files.extend(own.map(|entry| (entry.path.clone(), item.index)));
                }
                Err(error) => {
                    let report = self.report.get_mut();
                    report.items.insert(item.index);
                    report.add_missing(item.index, error.to_string());
                }
            }
        }
        reader.release().await;
        files.sort();
        // One item's file can also be another's directory.
        self.separates_items = files.windows(2).any(|pair| pair[1].0.starts_with(&pair[0].0));
        Ok(files.into_iter().map(|(path, index)| self.choose_prefix(index).join(path)).collect())
    }

    fn choose_prefix(&self, index: u32) -> PathBuf {
        if self.separates_items { index.to_string().into() } else { PathBuf::new() }
    }

    async fn load(&self, root: &str) -> Result<(Arc<dyn BlobStore>, Snapshot), BoxError> {
        let root: Digest = root.parse()?;
        let namespace = self.job.namespace().unwrap_or_default();
        let open = || open_retrying_store(&self.client, &namespace);
        let store = self.store.get_or_try_init(open).await?;
        Ok((store.clone(), Snapshot::load(&**store, &root).await?))
    }

    /// Downloads the files of an item that has ended. [`Self::ensure_whole`] reports any failure.
    pub async fn download_item(&self, item: &ItemResult) {
        if item.outcome == ItemOutcome::Pending || self.has_item(item.index) {
            return;
        }
        let has_succeeded = item.outcome == ItemOutcome::Succeeded;
        let result = match item.attempt().and_then(|attempt| attempt.files.as_deref()) {
            Some(snapshot) => self.download(item.index, snapshot, has_succeeded).await,
            // Only a pattern requires an item to write a file.
            None if has_succeeded && collects_files(&self.job) => {
                Err("neither the history nor a Pod names them".into())
            }
            None => Ok(()),
        };
        if let Err(error) = result {
            self.report.lock().add_missing(item.index, error.to_string());
        }
    }

    fn has_item(&self, index: u32) -> bool {
        self.report.lock().items.contains(&index)
    }

    /// Changes nothing if it fails, so that it can be repeated.
    async fn download(&self, index: u32, root: &str, has_succeeded: bool) -> Result<(), BoxError> {
        if self.has_item(index) {
            return Ok(());
        }
        let texts = find_annotation(&self.job, COLLECT_ANNOTATION).map(parse_patterns);
        let patterns = Patterns::new_or_all(texts.transpose()?.as_deref())?;
        let (store, snapshot) = self.load(root).await?;
        let root: Digest = root.parse()?;
        let job_name = Continuation::from_job(&self.job).name.replace('/', "-");
        let name = format!("{job_name}-{index}-{}", &root.hex()[..8]);
        let outputs = self.outputs.clone();
        let prefix = self.choose_prefix(index);
        let layout = ItemLayout { patterns, outputs, prefix, name, has_succeeded };
        self.remove_abandoned(&snapshot).await?;
        let all = snapshot.clone();
        let directory = self.directory.clone();
        let compare = move || {
            let needed = all.omit_present(&directory, |entry| layout.locate(entry));
            (needed, layout)
        };
        let (needed, layout) = spawn_blocking(compare).await?;
        let staging = self.fetch(&*store, &needed, layout.prefix.clone()).await?;
        let placements = spawn_blocking(move || {
            staging.seal(&needed)?;
            let entries = snapshot.entries().iter().filter(|entry| entry.kind != Kind::Directory);
            let mut placements = Vec::from_iter(entries.map(|entry| {
                let placement = match needed.find(&entry.path) {
                    Some(_) => layout.deliver(&staging, entry),
                    None if has_succeeded => Ok(Placement::InPlace { bytes: entry.size() }),
                    None => Ok(Placement::OfFailedItem),
                };
                (layout.prefix.join(&entry.path), placement.unwrap_or_else(Placement::Unwritten))
            }));
            placements.extend(layout.create_empty_directories(&staging, snapshot.entries()));
            std::io::Result::Ok(placements)
        })
        .await?
        .map_err(|error| self.describe_write_error(&error))?;
        self.report.lock().add_item(index, placements);
        Ok(())
    }

    async fn fetch(
        &self,
        store: &dyn BlobStore,
        snapshot: &Snapshot,
        prefix: PathBuf,
    ) -> Result<Staging, BoxError> {
        let directory = self.directory.clone();
        let bytes = snapshot.size();
        let umask = self.umask;
        let shared = self.partial.clone();
        let create = move || {
            let mut shared = shared.lock();
            let create = || PartialDirectory::create(&directory).map(Arc::new);
            let partial = shared.upgrade().map_or_else(create, Ok)?;
            *shared = Arc::downgrade(&partial);
            Staging::create(partial, &directory, &prefix, bytes, umask)
        };
        let staging =
            spawn_blocking(create).await?.map_err(|error| self.describe_write_error(&error))?;
        let counted = AtomicU64::new(0);
        let progress = |done: u64, _: u64| {
            self.received_bytes
                .fetch_add(done.saturating_sub(counted.swap(done, Relaxed)), Relaxed);
        };
        snapshot.restore(store, &staging.files, &progress).await?;
        Ok(staging)
    }

    fn describe_write_error(&self, error: &std::io::Error) -> String {
        format!("cannot write to {}: {error}", self.directory.display())
    }

    /// Removes abandoned downloads. A subdirectory can have some if it is on another filesystem.
    async fn remove_abandoned(&self, snapshot: &Snapshot) -> Result<(), BoxError> {
        let mut paths = vec![self.directory.clone()];
        for entry in snapshot.entries().iter().filter(|entry| entry.kind == Kind::Directory) {
            paths.push(self.directory.join(&entry.path));
        }
        paths.retain(|path| self.cleaned.lock().insert(path.clone()));
        if paths.is_empty() {
            return Ok(());
        }
        let remove = move || paths.iter().for_each(|path| PartialDirectory::remove_abandoned(path));
        Ok(spawn_blocking(remove).await?)
    }

    /// Returns a line for a spinner.
    pub fn describe_progress(&self) -> String {
        let items = count(self.report.lock().items.len() as u64, "item");
        let bytes = format_bytes(self.received_bytes.load(Relaxed));
        format!("downloading files: {bytes} received, {items} done")
    }

    /// Says how many files have arrived, and where they are.
    pub fn summarize(&self) -> String {
        let note = "; items share a path, so each has its files beside its stdout";
        self.report.lock().summarize(&self.directory) + if self.separates_items { note } else { "" }
    }

    /// Returns whether a file was set aside because another item has its path.
    pub fn has_shared_paths(&self) -> bool {
        self.report.lock().has_shared_paths()
    }

    /// Returns whether a file is nowhere in the directory, not even under another path.
    pub fn lacks_files(&self) -> bool {
        self.report.lock().lacks_files()
    }

    /// Checks the items that were downloaded.
    ///
    /// # Errors
    ///
    /// Returns [`Failure::Incomplete`] if a file is missing or not in its place.
    pub fn ensure_whole(&self) -> Result<(), Failure> {
        self.report.lock().ensure_whole(&self.client, &self.job, &self.directory)
    }
}

/// Returns whether a file at `path` would be in the way of the output of one of `items`.
fn blocks_output(path: &Path, items: &ItemIndexes) -> bool {
    let mut names = path.iter().map(|name| name.to_str().unwrap_or_default());
    let first = names.next().unwrap_or_default();
    first.parse::<u32>().is_ok_and(|index| items.contains(index) && index.to_string() == first)
        && matches!(names.next(), None | Some("stdout" | "stderr"))
}

/// Decides where the files of one item go.
struct ItemLayout {
    patterns: Patterns,
    outputs: Arc<ItemIndexes>,
    /// The relative directory for the files of a success. Empty if all items share one.
    prefix: PathBuf,
    /// Names the item's directory for files that are set aside.
    name: String,
    has_succeeded: bool,
}

impl ItemLayout {
    fn find_refusal(&self, entry: &Entry) -> Option<&'static str> {
        if !self.patterns.matches(&entry.path) {
            return Some("it matches no pattern of --collect");
        }
        let links_to_git = matches!(&entry.kind, Kind::Link(target) if enters_git(target));
        (enters_git(&entry.path) || links_to_git).then_some("it leads into .git")
    }

    /// Returns the relative path that [`Self::deliver`] gives a file unless it has a conflict.
    fn locate(&self, entry: &Entry) -> Option<PathBuf> {
        if self.find_refusal(entry).is_some() {
            None
        } else if self.has_succeeded {
            Some(self.prefix.join(&entry.path)).filter(|path| !blocks_output(path, &self.outputs))
        } else {
            Some(Path::new(FAILED_DIRECTORY).join(&self.name).join(&entry.path))
        }
    }

    /// Creates the item's empty directories, and returns those that could not be created.
    fn create_empty_directories(
        &self,
        staging: &Staging,
        entries: &[Entry],
    ) -> Vec<(PathBuf, Placement)> {
        let parents = BTreeSet::from_iter(entries.iter().filter_map(|entry| entry.path.parent()));
        let is_empty =
            |entry: &&Entry| entry.kind == Kind::Directory && !parents.contains(&*entry.path);
        let create = |entry: &Entry| {
            let path = self.locate(entry).filter(|_| self.has_succeeded)?;
            let error = staging.create_directories(&path).err()?;
            Some((path, Placement::Unwritten(error)))
        };
        entries.iter().filter(is_empty).filter_map(create).collect()
    }

    fn deliver(&self, staging: &Staging, entry: &Entry) -> std::io::Result<Placement> {
        Ok(if let Some(reason) = self.find_refusal(entry) {
            Placement::Refused(reason)
        } else if !self.has_succeeded {
            staging.set_aside(entry, FAILED_DIRECTORY, &self.name)?;
            Placement::OfFailedItem
        } else if let Some(path) = self.locate(entry)
            && staging.move_to(entry, &path)?
        {
            Placement::InPlace { bytes: entry.size() }
        } else {
            Placement::Conflict(staging.set_aside(entry, CONFLICTS_DIRECTORY, &self.name)?)
        })
    }
}
