//! Finds the absolute paths that lead into a directory, however they are spelled.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use piecework_snapshot::{
    is_environment,
    relocation::{Relocation, find_path_starts, is_name_end},
};

/// These lead somewhere else in each process.
const PROCESS_PATHS: [&str; 5] = ["/proc", "/dev/fd", "/dev/stdin", "/dev/stdout", "/dev/stderr"];
const MAX_PATH_BYTES: usize = 4096;

#[derive(Clone)]
pub(super) struct PathFinder<'a> {
    /// A canonical path.
    pub directory: &'a Path,
    /// The container's mount points, which hide the client's paths.
    pub mounts: Vec<&'a str>,
    /// Gains the spellings and exceptions that are found.
    pub relocation: Relocation,
    /// The canonical directories that any path has led through.
    pub visited: BTreeSet<PathBuf>,
    /// The directories in which names have been looked up since this list was last emptied.
    pub entered: Vec<PathBuf>,
}

impl PathFinder<'_> {
    /// Returns the existing part of each path in `text` that leads into the directory, in its
    /// canonical form.
    pub fn search(&mut self, text: &str) -> Vec<PathBuf> {
        find_path_starts(text).filter_map(|start| self.follow(&text[start..])).collect()
    }

    /// Names can contain spaces and colons, so the filesystem decides where the path ends.
    fn follow(&mut self, text: &str) -> Option<PathBuf> {
        let offsets = text.char_indices().skip(1).map(|(offset, _)| offset).chain([text.len()]);
        let mut inside = None;
        for end in offsets.take(MAX_PATH_BYTES).filter(|&end| is_name_end(&text[end..])) {
            let (prefix, rest) = text.split_at(end);
            let path = Path::new(prefix);
            let real = match path.canonicalize() {
                Ok(real) => real,
                // A rerun does not need the original.
                Err(_) if self.directory.starts_with(path) => path.to_owned(),
                Err(_) if rest.starts_with('/') => break,
                Err(_) => continue,
            };
            self.visit(&real);
            let is_hidden =
                self.mounts.iter().chain(&PROCESS_PATHS).any(|top| path.starts_with(top));
            if !is_hidden && real.starts_with(self.directory) && !self.is_in_environment(&real) {
                if real == self.directory && inside.is_none() {
                    self.relocation.spellings.insert(prefix.into());
                }
                inside = Some(real);
            } else if inside.take().is_some() {
                self.relocation.exceptions.insert(prefix.into());
            }
        }
        inside
    }

    pub fn visit(&mut self, path: &Path) {
        for parent in path.ancestors() {
            if !self.visited.contains(parent) && parent.is_dir() {
                self.visited.insert(parent.to_owned());
                self.entered.push(parent.to_owned());
            }
        }
    }

    /// Returns whether `path`, which is within the directory, is part of a virtual environment.
    pub fn is_in_environment(&self, path: &Path) -> bool {
        path.ancestors().take_while(|parent| *parent != self.directory).any(is_environment)
    }
}
