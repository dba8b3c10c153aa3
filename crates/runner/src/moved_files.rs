//! Finds the files that an item has moved out of the caller's directory and into the container.
//!
//! A move between filesystems is a copy that keeps the size and the modification time, followed by
//! a deletion. Only the missing original tells it from `cp -p` or an unpacked archive.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    fs::Metadata,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use piecework_runtime::ContainerSpec;
use walkdir::WalkDir;

/// How many entries are recorded under one path, so that a large data set delays no Pod.
const MAX_RECORDED_ENTRIES: usize = 2000;

/// A file's size in bytes and its modification time in seconds. BusyBox drops the fraction.
type Fingerprint = (u64, i64);

/// The files that were in the caller's directory.
pub struct CallerFiles<'a> {
    directory: &'a Path,
    recorded_roots: BTreeSet<PathBuf>,
    originals: BTreeMap<Fingerprint, Vec<PathBuf>>,
}

impl<'a> CallerFiles<'a> {
    /// Records the files nearest to the top of the caller's `directory`.
    pub fn new(directory: &'a Path) -> Self {
        let mut files =
            Self { directory, recorded_roots: BTreeSet::new(), originals: BTreeMap::new() };
        files.record(directory);
        files
    }

    /// Also records the files that a command's `argument` names, which may be a shell script.
    pub fn record_argument(&mut self, argument: &str) {
        for word in argument.split([' ', '\n', '"', '\'', ';', '=']).chain([argument]) {
            self.record(&self.directory.join(word));
        }
    }

    fn record(&mut self, root: &Path) {
        if !root.starts_with(self.directory) || !self.recorded_roots.insert(root.to_owned()) {
            return;
        }
        let (mut queue, mut budget) = (VecDeque::from([root.to_owned()]), MAX_RECORDED_ENTRIES);
        while let Some(path) = queue.pop_front() {
            let Ok(metadata) = path.symlink_metadata() else { continue };
            if let Some(fingerprint) = compute_fingerprint(&metadata) {
                self.originals.entry(fingerprint).or_default().push(path);
            } else if metadata.is_dir() {
                for entry in path.read_dir().into_iter().flatten().flatten().take(budget) {
                    queue.push_back(entry.path());
                    budget -= 1;
                }
            }
        }
    }

    /// Returns the paths, in the container, of the recorded files that now exist only there.
    pub fn find_moved(&self) -> Vec<PathBuf> {
        let changes = match Path::new(ContainerSpec::WRITABLE_LAYER).exists() {
            true => ContainerSpec::WRITABLE_LAYER,
            // Over the CRI, the whole image must be searched.
            false if self.originals.values().flatten().any(|path| !path.exists()) => "/",
            false => return Vec::new(),
        };
        ([changes, "/dev/shm"].into_iter())
            .flat_map(|root| WalkDir::new(root).same_file_system(true).into_iter().flatten())
            .filter(|entry| entry.metadata().is_ok_and(|found| self.is_moved(entry.path(), &found)))
            .map(|entry| {
                Path::new("/").join(entry.path().strip_prefix(changes).unwrap_or(entry.path()))
            })
            .filter(|path| !path.starts_with(self.directory))
            .collect()
    }

    fn is_moved(&self, path: &Path, metadata: &Metadata) -> bool {
        let fingerprint = compute_fingerprint(metadata);
        let Some(originals) = fingerprint.and_then(|key| self.originals.get(&key)) else {
            return false;
        };
        // The shards of a data set often share a fingerprint, so a matching name takes precedence.
        let has_same_name = |original: &PathBuf| original.file_name() == path.file_name();
        let is_renamed = !originals.iter().any(has_same_name);
        originals
            .iter()
            .any(|original| (is_renamed || has_same_name(original)) && !original.exists())
    }
}

/// Returns `None` unless this is a regular file with contents to lose.
fn compute_fingerprint(metadata: &Metadata) -> Option<Fingerprint> {
    (metadata.is_file() && metadata.len() > 0).then(|| (metadata.len(), metadata.mtime()))
}
