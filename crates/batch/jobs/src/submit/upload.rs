//! `--upload`: chooses the files of a directory, and stores them before their Job is created.

use std::{
    collections::BTreeMap,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    pin::pin,
    time::Duration,
};

use k8s_openapi::api::{batch::v1::Job, core::v1::ConfigMap};
use kube::ResourceExt;
use parking_lot::Mutex;
use piecework_batch_api::files::{UPLOAD_ANNOTATION, UPLOAD_DIRECTORY_ANNOTATION};
use piecework_client::untyped::{ApiClient, Failure, Reporter};
use piecework_content::{Digest, check_root};
use piecework_explain::text::{count, format_bytes, format_list, neutralize};
use piecework_snapshot::{
    Entry, Error, IGNORE_FILE, Kind, Scan, Selection, SkipReason, Snapshot, is_environment,
    limits::MAX_SNAPSHOT_BYTES, relocation::Relocation,
};

use super::{
    project::{References, resolve},
    upload_cache,
};
use crate::{
    command::{
        caller::Caller,
        files::{PENDING_DIGEST, read_patterns, write_relocation},
    },
    history::content::open_retrying_store,
    object::{
        access::{find_annotation, main_container_mut, set_annotation},
        fields::{escape, find_program, uses_host},
    },
};

const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

/// The chosen files of a directory.
#[derive(Debug, Clone)]
pub struct Upload {
    directory: PathBuf,
    scan: Scan,
    /// See [`Relocation::links`].
    links: BTreeMap<PathBuf, PathBuf>,
}

impl Upload {
    /// Chooses the files for `job` in the canonical `directory`, and makes its paths lead to them.
    /// `chunks` hold its inputs. Blocks.
    ///
    /// # Errors
    ///
    /// Fails if there are too many, if one cannot be uploaded, if the program is not among them, or
    /// if a path would lead to the original.
    pub fn scan(
        directory: &Path,
        job: &mut Job,
        chunks: &[ConfigMap],
        caller: Option<&Caller>,
    ) -> Result<Self, Failure> {
        let reject = |reason: String| Failure::usage(describe_failure(directory, &reason));
        if piecework_fs::is_data_directory(directory) {
            return Err(reject("it is a data directory of piecework, with its keys".into()));
        }
        anchor_program(directory, job);
        let mut references = References::find(directory, job, chunks, caller)?;
        let named = references.find_named_paths()?;
        let mut scan =
            piecework_snapshot::scan(directory, &named).map_err(|error| match &error {
                Error::TooManyEntries { largest } => {
                    reject(describe_excess(&error, largest, |number| number.to_string()))
                }
                _ => reject(error.to_string()),
            })?;
        if let Some(first) = scan.credentials.first().map(|path| show(path)) {
            let list = join(scan.credentials.iter().map(|path| show(path))).unwrap_or_default();
            return Err(reject(format!(
                "{list} may hold credentials; give each a line in {IGNORE_FILE}, such as /{first} \
                 to leave it out, or !/{first} to upload it"
            )));
        }
        let links = references.take_links(&mut scan.selection.skipped);
        // A socket or pipe has no contents that an item could miss.
        let lost = scan.selection.skipped.iter().filter(|each| each.reason != SkipReason::Special);
        if let Some(list) = join(lost.map(ToString::to_string)) {
            return Err(reject(format!(
                "{list}; fix that, or list it in {IGNORE_FILE} and do not name it in the command. \
                 In an image, a link to input data works if you --mount its target"
            )));
        }
        check_program(directory, job)?;
        let relocation = references.finish(|path| scan.selection.find(path).is_some())?;
        write_relocation(job, &Relocation { links: links.clone(), ..relocation });
        let upload = Self { directory: directory.to_owned(), scan, links };
        if upload.scan.selection.size() > MAX_SNAPSHOT_BYTES {
            return Err(upload.explain(&Error::TooLarge));
        }
        Ok(upload)
    }

    /// Returns the canonical path of the original.
    pub(crate) fn directory(&self) -> &Path {
        &self.directory
    }

    pub(crate) fn selection(&self) -> &Selection {
        &self.scan.selection
    }

    /// See [`Selection::omit`].
    pub(crate) fn omit(&mut self, is_unwanted: impl Fn(&Path) -> bool) {
        self.scan.selection.omit(is_unwanted);
    }

    /// Reports every file, for `--dry-run`.
    pub fn list(&self, reporter: &dyn Reporter) {
        for file in self.iter_files() {
            reporter.report(&format!("{:>8}  {}", format_bytes(file.size()), show(&file.path)));
        }
        for path in &self.scan.ignored {
            reporter.report(&format!(" ignored  {}", show(path)));
        }
        self.summarize("would upload", reporter);
    }

    fn iter_files(&self) -> impl Iterator<Item = &Entry> {
        self.scan.selection.entries().iter().filter(|entry| entry.kind != Kind::Directory)
    }

    fn summarize(&self, verb: &str, reporter: &dyn Reporter) {
        let Scan { selection, ignored, forced, .. } = &self.scan;
        let files = count(self.iter_files().count() as u64, "file");
        let size = format_bytes(selection.size());
        let directory = show(&self.directory);
        reporter.inform(&format!("{verb} {files} ({size}) from {directory}"));
        let broken = self.iter_files().filter(|entry| {
            matches!(entry.kind, Kind::Link(_))
                && resolve(&self.directory, &entry.path)
                    .is_none_or(|path| path != Path::new("") && selection.find(&path).is_none())
        });
        for (label, list) in [
            ("  ignored", join(ignored.iter().map(|path| show(path)))),
            ("  included because the command names it", join(forced.iter().map(|path| show(path)))),
        ] {
            if let Some(list) = list {
                reporter.inform(&format!("{label}: {list}"));
            }
        }
        let links = self.links.iter().map(|(link, to)| format!("{} -> {}", show(link), show(to)));
        if let Some(list) = join(links) {
            reporter.report(&format!("  used in place, so changes take effect: {list}"));
        }
        for (label, list) in [
            ("left out", join(selection.skipped.iter().map(ToString::to_string))),
            ("links whose target is not uploaded", join(broken.map(|e| show(&e.path)))),
        ] {
            if let Some(list) = list {
                reporter.warn(&format!("{label}: {list}"));
            }
        }
    }

    /// Stores the files in the Job's namespace, and writes their digest into the Job.
    ///
    /// # Errors
    ///
    /// Fails if they exceed the quota or have changed since the scan, or if the store fails.
    pub async fn send(
        &self,
        client: &ApiClient,
        job: &mut Job,
        caller: Option<&Caller>,
        reporter: &dyn Reporter,
    ) -> Result<(), Failure> {
        let store = open_retrying_store(client, &job.namespace().unwrap_or_default()).await?;
        self.summarize("uploading", reporter);
        let cache = caller.and_then(|caller| upload_cache::prepare(&self.directory, caller));
        let latest = Mutex::new(None);
        let record = |done: u64, total: u64| *latest.lock() = Some([done, total]);
        let selection = &self.scan.selection;
        let mut sending =
            pin!(piecework_snapshot::upload(selection, &*store, cache.as_deref(), &record));
        let result = loop {
            if let Ok(result) = tokio::time::timeout(PROGRESS_INTERVAL, &mut sending).await {
                break result;
            }
            if let Some([done, total]) = latest.lock().take().map(|both| both.map(format_bytes)) {
                reporter.report_progress(&format!("uploaded {done} of {total}"));
            }
        };
        let stored = result.map_err(|error| self.explain(&error))?;
        if let Some(path) = &cache {
            // The next upload tries again.
            let _ = upload_cache::prune(path);
        }
        let root = stored.root.to_string();
        let sent = format_bytes(stored.sent_bytes);
        reporter.inform(&format!("snapshot {} stored, {sent} sent", abbreviate(&root)));
        set_annotation(job, UPLOAD_ANNOTATION, root);
        Ok(())
    }

    fn explain(&self, error: &Error) -> Failure {
        let largest = self.scan.selection.list_largest(Entry::size);
        let reason = match error {
            Error::TooLarge | Error::Store(piecework_content::Error::Full(_)) => {
                describe_excess(error, &largest, format_bytes)
            }
            Error::Changed(_) => format!("{error}; try again, or list it in {IGNORE_FILE}"),
            _ => error.to_string(),
        };
        Failure::usage(describe_failure(&self.directory, &reason))
    }
}

/// Checks that the snapshot that a rerun or a manifest names, if any, is still stored.
///
/// # Errors
///
/// Fails if it is not, or if the store fails.
pub async fn check_stored(client: &ApiClient, job: &Job) -> Result<(), Failure> {
    let text = find_annotation(job, UPLOAD_ANNOTATION).unwrap_or_default();
    // The server explains a malformed digest.
    let Ok(root) = text.parse::<Digest>() else { return Ok(()) };
    if text == PENDING_DIGEST {
        return Err(Failure::usage(
            "this manifest has no files, because --dry-run uploads nothing; repeat the command \
             with --upload and without --dry-run",
        ));
    }
    let store = open_retrying_store(client, &job.namespace().unwrap_or_default()).await?;
    check_root(&*store, &root).await.map_err(|error| describe_unusable(&root, &error.into()))
}

/// Makes the variables of a rerun, which may be new, lead to the earlier Job's snapshot.
///
/// # Errors
///
/// Fails if the snapshot is unavailable, or if a variable cannot lead to it.
pub async fn reuse(
    client: &ApiClient,
    job: &mut Job,
    namespace: &str,
    chunks: &[ConfigMap],
    caller: Option<&Caller>,
) -> Result<(), Failure> {
    let root = find_annotation(job, UPLOAD_ANNOTATION).and_then(|text| text.parse::<Digest>().ok());
    let directory = find_annotation(job, UPLOAD_DIRECTORY_ANNOTATION).map(PathBuf::from);
    let Some((root, directory)) = root.zip(directory.as_deref()) else { return Ok(()) };
    anchor_program(directory, job);
    let store = open_retrying_store(client, namespace).await?;
    let snapshot =
        Snapshot::load(&*store, &root).await.map_err(|error| describe_unusable(&root, &error))?;
    // The directory may now have files that the earlier Job collected, which its snapshot lacks.
    let is_result = |path: &Path| {
        read_patterns(job).is_some_and(|all| {
            all.matches(path) || all.list_parents().iter().any(|parent| parent.starts_with(path))
        })
    };
    let references = References::find(directory, job, chunks, caller)?;
    let relocation = references.finish(|path| snapshot.find(path).is_some() || is_result(path))?;
    write_relocation(job, &relocation);
    Ok(())
}

fn describe_unusable(root: &Digest, error: &Error) -> Failure {
    let message = format!("cannot use snapshot {}: {error}", abbreviate(&root.to_string()));
    if error.is_transient() {
        return Failure::usage(message);
    }
    Failure::usage(format!("{message}; take a new one with --upload DIR"))
}

/// Shortens a digest for messages.
pub fn abbreviate(digest: &str) -> String {
    digest.trim_start_matches("sha256:").chars().take(12).collect()
}

/// Makes a host program such as `.venv/bin/python` absolute, because its environment stays here.
pub(crate) fn anchor_program(directory: &Path, job: &mut Job) {
    let Some(name) = find_program(job).filter(|_| uses_host(job)) else { return };
    let path = directory.join(&name);
    if name.contains("/bin/")
        && path.ancestors().nth(2).is_some_and(is_environment)
        && let Some(command) = &mut main_container_mut(job).command
    {
        command[0] = escape(&path.to_string_lossy());
    }
}

/// Only a node can find a program with an absolute path or on `PATH`.
fn check_program(directory: &Path, job: &Job) -> Result<(), Failure> {
    let is_relative = |name: &String| name.contains('/') && !name.starts_with('/');
    let Some(name) = find_program(job).filter(is_relative) else { return Ok(()) };
    let problem = match resolve(directory, Path::new(&name)).map(|p| directory.join(p).metadata()) {
        Some(Ok(found)) if found.is_file() && found.mode() & 0o111 != 0 => return Ok(()),
        Some(_) => "it is not an executable file; check its permissions".to_owned(),
        None if name.contains(' ') => "command not found; for a shell command, add --shell".into(),
        None => {
            format!("it is not in {}; paths start at the directory of --upload", show(directory))
        }
    };
    Err(Failure::usage(format!("cannot run {name:?}: {problem}")))
}

fn describe_failure(directory: &Path, reason: &str) -> String {
    format!("cannot upload {}: {reason}", show(directory))
}

fn describe_excess(
    problem: &dyn std::fmt::Display,
    largest: &[(PathBuf, u64)],
    format: fn(u64) -> String,
) -> String {
    let largest =
        largest.iter().map(|(path, total)| format!("{} ({})", show(path), format(*total)));
    let largest = join(largest).unwrap_or_default();
    format!("{problem}; most is in {largest}; list what is not needed in {IGNORE_FILE}")
}

fn show(path: &Path) -> String {
    neutralize(&path.to_string_lossy())
}

/// Lists the first few entries, if there are any.
fn join(entries: impl Iterator<Item = String>) -> Option<String> {
    let entries = Vec::from_iter(entries);
    (!entries.is_empty()).then(|| format_list(&entries, entries.len() as u64))
}
