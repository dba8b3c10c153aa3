//! Counts the downloaded files, and describes those that did not get their intended path.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
};

use k8s_openapi::api::batch::v1::Job;
use piecework_batch_api::{items::ItemIndexes, sweep::Continuation};
use piecework_client::untyped::{ApiClient, Failure};
use piecework_explain::text::{count, format_bytes, neutralize, shorten};

use super::FAILED_DIRECTORY;
use crate::{limits::MAX_LISTED_FILE_PROBLEMS, results::output::missing::suggest_rerun};

/// A longer list of indexes is cut.
const MAX_LIST_BYTES: usize = 1000;

/// What became of a file.
pub(super) enum Placement {
    InPlace {
        bytes: u64,
    },
    OfFailedItem,
    /// Another file has its intended path, so it was written to this path instead.
    Conflict(PathBuf),
    Refused(&'static str),
    Unwritten(io::Error),
}

#[derive(Default)]
pub(super) struct Report {
    /// The items that were downloaded.
    pub items: BTreeSet<u32>,
    /// For each file that got its intended path, the index of its item.
    owners: BTreeMap<PathBuf, u32>,
    bytes: u64,
    files_of_failed_items: u64,
    /// The items that could not be downloaded, by cause.
    missing: BTreeMap<String, Vec<u32>>,
    /// Describes files that are nowhere in the directory.
    unwritten: Vec<String>,
    /// Each has an item, a path, and the path that the file got instead.
    conflicts: BTreeSet<(u32, PathBuf, PathBuf)>,
}

impl Report {
    pub fn add_item(&mut self, index: u32, files: Vec<(PathBuf, Placement)>) {
        self.items.insert(index);
        for (path, placement) in files {
            let describe =
                |problem: String| format!("{} of item {index} {problem}", path.display());
            match placement {
                Placement::InPlace { bytes } => {
                    if self.owners.insert(path, index).is_none() {
                        self.bytes += bytes;
                    }
                }
                Placement::OfFailedItem => self.files_of_failed_items += 1,
                Placement::Conflict(kept) => {
                    self.conflicts.insert((index, path, kept));
                }
                Placement::Refused(cause) => {
                    self.unwritten.push(describe(format!("is refused: {cause}")));
                }
                Placement::Unwritten(cause) => {
                    self.unwritten.push(describe(format!("cannot be written: {cause}")));
                }
            }
        }
    }

    pub fn add_missing(&mut self, index: u32, cause: String) {
        self.missing.entry(cause).or_default().push(index);
    }

    pub fn lacks_files(&self) -> bool {
        !self.missing.is_empty() || !self.unwritten.is_empty()
    }

    pub fn has_shared_paths(&self) -> bool {
        self.conflicts.iter().any(|(_, path, _)| self.owners.contains_key(path))
    }

    pub fn summarize(&self, directory: &Path) -> String {
        let files = count(self.owners.len() as u64, "file");
        let bytes = format_bytes(self.bytes);
        let mut summary = format!("collected {files} ({bytes}) in {}", directory.display());
        if self.files_of_failed_items > 0 {
            let files = count(self.files_of_failed_items, "file");
            let path = format_path(&directory.join(FAILED_DIRECTORY));
            summary += &format!(", and {files} of failed items in {path}");
        }
        neutralize(&summary)
    }

    pub fn ensure_whole(
        &self,
        client: &ApiClient,
        job: &Job,
        directory: &Path,
    ) -> Result<(), Failure> {
        let total = self.missing.len() + self.unwritten.len() + self.conflicts.len();
        if total == 0 {
            return Ok(());
        }
        let missing = self.missing.iter().map(|(cause, items)| {
            let list = ItemIndexes::from_iter(items.iter().copied()).to_string();
            let noun = if items.len() == 1 { "item" } else { "items" };
            format!("the files of {noun} {} are missing: {cause}", shorten(&list, MAX_LIST_BYTES))
        });
        let conflicts = self.conflicts.iter().map(|(index, path, kept)| {
            let mut parents = path.ancestors().skip(1).filter(|each| each.file_name().is_some());
            let link = parents.find(|each| directory.join(each).is_symlink());
            let problem = match (link, self.owners.get(path)) {
                (Some(link), _) => format!("is not written through the link {}", link.display()),
                (_, Some(owner)) => format!("differs from that of item {owner}"),
                _ => "differs from what is already there".to_owned(),
            };
            let kept = format_path(&directory.join(kept));
            format!("{} of item {index} {problem}; see {kept}", path.display())
        });
        let lines = missing.chain(self.unwritten.iter().cloned()).chain(conflicts);
        let job_name = Continuation::from_job(job).name;
        let mut message = format!("not all files of job/{job_name} are in place:");
        for line in lines.take(MAX_LISTED_FILE_PROBLEMS) {
            message += &format!("\n  {}", neutralize(&line));
        }
        if total > MAX_LISTED_FILE_PROBLEMS {
            message += &format!("\n  and {} more", total - MAX_LISTED_FILE_PROBLEMS);
        }
        if !self.missing.is_empty() {
            let items: ItemIndexes = self.missing.values().flatten().copied().collect();
            let command = suggest_rerun(client, job, &items);
            message += &format!("\n  if they are gone, compute them again: {command}");
        }
        if !self.conflicts.is_empty() && !self.has_shared_paths() {
            message +=
                "\n  nothing was overwritten; to accept a new version, move it over the old one";
        }
        Err(Failure::Incomplete(message))
    }
}

/// Omits the current directory.
fn format_path(path: &Path) -> String {
    let current = std::env::current_dir().unwrap_or_default();
    path.strip_prefix(current).unwrap_or(path).display().to_string()
}
