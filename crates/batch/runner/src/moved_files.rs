//! Finds the files that an item has moved out of the caller's directory and into the container.
//!
//! A move between filesystems is a copy that keeps the size and the modification time, followed by
//! a deletion. Only the missing original tells it from `cp -p` or an unpacked archive.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    fs::{File, Metadata},
    io::{BufReader, Read},
    os::unix::fs::MetadataExt,
    path::{Component, Path, PathBuf},
};

use piecework_fs::walk_tree;
use piecework_runtime::ContainerSpec;

/// How many entries are recorded under one path, so that a large data set delays no Pod.
const MAX_RECORDED_ENTRIES: usize = 2000;

/// A file's size in bytes and its modification time in seconds. BusyBox drops the fraction.
type Fingerprint = (u64, i64);

/// The files that were in the caller's directory.
pub struct CallerFiles<'a> {
    directory: &'a Path,
    listed_directories: BTreeSet<PathBuf>,
    originals: BTreeMap<Fingerprint, BTreeSet<PathBuf>>,
}

impl<'a> CallerFiles<'a> {
    /// Records the files nearest to the top of the caller's `directory`.
    pub fn new(directory: &'a Path) -> Self {
        let mut files =
            Self { directory, listed_directories: BTreeSet::new(), originals: BTreeMap::new() };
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
        if !root.starts_with(self.directory)
            || root.components().any(|part| part == Component::ParentDir)
            || (root.is_dir() && !self.listed_directories.insert(root.to_owned()))
        {
            return;
        }
        let mut queue = VecDeque::from([root.to_owned()]);
        let mut budget = MAX_RECORDED_ENTRIES;
        while let Some(path) = queue.pop_front() {
            let Ok(metadata) = path.symlink_metadata() else { continue };
            if let Some(fingerprint) = compute_fingerprint(&metadata) {
                self.originals.entry(fingerprint).or_default().insert(path);
            } else if metadata.is_dir() {
                for entry in path.read_dir().into_iter().flatten().flatten().take(budget) {
                    queue.push_back(entry.path());
                    budget -= 1;
                }
            }
        }
    }

    /// Returns the recorded files that now exist only in the image or in `scratch_volumes`.
    pub fn find_moved(&mut self, scratch_volumes: &[String]) -> Vec<PathBuf> {
        if Path::new(ContainerSpec::WRITABLE_LAYER).exists() {
            return self.search(ContainerSpec::WRITABLE_LAYER, scratch_volumes);
        }
        // Over the CRI the whole image must be searched, so do that once per deletion.
        if self.originals.values().flatten().all(|path| path.exists()) {
            return Vec::new();
        }
        let moved = self.search("/", scratch_volumes);
        self.originals.values_mut().for_each(|paths| paths.retain(|path| path.exists()));
        moved
    }

    fn search(&self, image: &str, scratch_volumes: &[String]) -> Vec<PathBuf> {
        let has_lost_original = |fingerprint: &Fingerprint| {
            self.originals.get(fingerprint).into_iter().flatten().any(|path| !path.exists())
        };
        let mut moved: BTreeMap<Fingerprint, BTreeSet<PathBuf>> = BTreeMap::new();
        for root in scratch_volumes.iter().map(String::as_str).chain([image]) {
            for (fingerprint, path) in list_files(Path::new(root)) {
                if has_lost_original(&fingerprint) {
                    let path = Path::new("/").join(path.strip_prefix(image).unwrap_or(&path));
                    moved.entry(fingerprint).or_default().insert(path);
                }
            }
        }
        // The original may have been renamed, or a file that looks alike may have been deleted.
        let mut remaining = list_files(self.directory);
        while !moved.values().all(BTreeSet::is_empty)
            && let Some((fingerprint, kept)) = remaining.next()
        {
            if let Some(copies) = moved.get_mut(&fingerprint) {
                let originals = &self.originals[&fingerprint];
                copies.retain(|copy| {
                    !can_be_source(&kept, copy, originals) || !has_same_contents(copy, &kept)
                });
            }
        }
        moved.into_values().flatten().collect()
    }
}

fn list_files(root: &Path) -> impl Iterator<Item = (Fingerprint, PathBuf)> {
    walk_tree(root).same_file_system(true).into_iter().flatten().filter_map(|entry| {
        Some((compute_fingerprint(&entry.path().symlink_metadata().ok()?)?, entry.into_path()))
    })
}

/// Returns whether `copy` may be a copy of `kept`, a file that is still in the caller's directory.
/// It is not if `kept` was there from the start and `copy` has the name of another original.
fn can_be_source(kept: &Path, copy: &Path, originals: &BTreeSet<PathBuf>) -> bool {
    let is_namesake = |path: &Path| path.file_name() == copy.file_name();
    is_namesake(kept)
        || !originals.contains(kept)
        || !originals.iter().any(|path| is_namesake(path))
}

fn has_same_contents(left: &Path, right: &Path) -> bool {
    let read =
        |path| File::open(path).map(|file| BufReader::new(file).bytes().map_while(Result::ok));
    read(left).is_ok_and(|left| read(right).is_ok_and(|right| left.eq(right)))
}

/// Returns `None` unless this is a regular file with contents to lose.
fn compute_fingerprint(metadata: &Metadata) -> Option<Fingerprint> {
    (metadata.is_file() && metadata.len() > 0).then(|| (metadata.len(), metadata.mtime()))
}
