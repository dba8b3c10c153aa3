//! The patterns of `--collect`.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Component, Path, PathBuf},
};

use globset::{GlobBuilder, GlobSet, GlobSetBuilder};
use rustix::fs::FileType;

use crate::{
    Error, Kind, Result, Selection, SkipReason, Skipped, Stamp, limits::MAX_PATTERN_BYTES,
    selection::Decision,
};

/// Globs for relative paths, with `*`, `?`, `[a-z]`, `{a,b}` and `**`. Only `**` crosses a `/`.
/// A pattern that matches a directory matches everything in it.
#[derive(Clone, Debug)]
pub struct Patterns {
    globs: GlobSet,
    patterns: Vec<Pattern>,
}

#[derive(Clone, Debug)]
struct Pattern {
    text: String,
    /// The components before the first wildcard.
    prefix: PathBuf,
    /// The most components that a match can have.
    depth: usize,
}

/// The result of [`Patterns::select`].
#[derive(Clone, Debug)]
pub struct Matches {
    pub selection: Selection,
    /// The patterns, as they were given, that match no wanted file.
    pub unmatched: Vec<String>,
}

impl Patterns {
    /// Compiles untrusted patterns.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::Pattern`] if one is malformed or leaves the directory.
    pub fn new(texts: &[String]) -> Result<Self> {
        let (mut globs, mut patterns) = (GlobSetBuilder::new(), Vec::new());
        for text in texts {
            let reject = |reason: String| Error::Pattern { pattern: text.clone(), reason };
            let names = split(text).map_err(reject)?;
            let joined = names.join("/");
            let glob = GlobBuilder::new(&joined).literal_separator(true).build();
            globs.add(glob.map_err(|error| reject(error.kind().to_string()))?);
            let literal =
                names.iter().take_while(|name| !name.contains(['*', '?', '[', '{', '\\']));
            let depth = if joined.contains("**") { usize::MAX } else { names.len() };
            patterns.push(Pattern { text: text.clone(), prefix: literal.collect(), depth });
        }
        let globs = globs.build().map_err(|error| Error::Pattern {
            pattern: texts.join(" "),
            reason: error.kind().to_string(),
        })?;
        Ok(Self { globs, patterns })
    }

    /// Returns whether a pattern matches this relative path or one of its parents.
    pub fn matches(&self, path: &Path) -> bool {
        !self.list_matching(path).is_empty()
    }

    /// Returns the directories that the patterns name literally, such as `out` for `out/*`.
    pub fn list_parents(&self) -> Vec<PathBuf> {
        let find = |Pattern { text, prefix, depth }: &Pattern| -> PathBuf {
            prefix.iter().take(depth - usize::from(!text.ends_with('/'))).collect()
        };
        self.patterns.iter().map(find).collect()
    }

    fn list_matching(&self, path: &Path) -> Vec<usize> {
        let paths = path.ancestors().filter(|path| !path.as_os_str().is_empty());
        paths.flat_map(|path| self.globs.matches(path)).collect()
    }

    fn may_match_beneath(&self, directory: &Path) -> bool {
        self.patterns.iter().any(|Pattern { prefix, depth, .. }| {
            directory.iter().count() < *depth
                && (directory.starts_with(prefix) || prefix.starts_with(directory))
        })
    }

    /// Selects the matching files and links for which `is_wanted` holds, with their parents.
    /// `directory` must not itself be a link, but its contents need not be trusted. Blocks.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::Read`] or [`Error::TooManyEntries`].
    pub fn select(
        &self,
        directory: &Path,
        is_wanted: &mut dyn FnMut(&Path, &Stamp) -> bool,
    ) -> Result<Matches> {
        let mut matched = BTreeSet::<usize>::new();
        let mut selection = Selection::walk(directory, &mut |path, stamp| {
            let matching = self.list_matching(path);
            if stamp.file_type() == FileType::Directory {
                if !matching.is_empty() || self.may_match_beneath(path) {
                    return Ok(Decision::Search);
                }
            } else if !matching.is_empty() && is_wanted(path, stamp) {
                matched.extend(matching);
                return Ok(Decision::Take);
            }
            Ok(Decision::Leave)
        })?;
        let broken = self.find_broken_links(directory, &selection, is_wanted)?;
        selection.skipped.extend(broken);
        let unmatched = (0..self.patterns.len()).filter(|index| !matched.contains(index));
        let unmatched = unmatched.map(|index| self.patterns[index].text.clone()).collect();
        Ok(Matches { selection, unmatched })
    }

    /// Finds the selected links that lead to or through wanted files which no pattern matches.
    fn find_broken_links(
        &self,
        directory: &Path,
        selection: &Selection,
        is_wanted: &mut dyn FnMut(&Path, &Stamp) -> bool,
    ) -> Result<Vec<Skipped>> {
        let mut links = BTreeMap::<PathBuf, PathBuf>::new();
        for entry in selection.entries() {
            if let Kind::Link(target) = &entry.kind {
                links.insert(resolve_target(&entry.path, target), entry.path.clone());
            }
        }
        let mut broken = Vec::new();
        Selection::walk(directory, &mut |path, stamp| {
            // A path sorts directly before those beneath it.
            let next = links.range(path.to_owned()..).next().map(|(target, _)| target.as_path());
            let beneath = next.filter(|target| target.starts_with(path));
            let related = beneath.or(path.ancestors().find(|above| links.contains_key(*above)));
            let Some(target) = related.filter(|_| !self.matches(path)).map(Path::to_owned) else {
                return Ok(Decision::Leave);
            };
            if stamp.file_type() == FileType::Directory {
                return Ok(Decision::Search);
            }
            if is_wanted(path, stamp)
                && let Some(link) = links.remove(&target)
            {
                let reason = SkipReason::UncollectedTarget(path.to_owned());
                broken.push(Skipped { path: link, reason });
            }
            Ok(Decision::Leave)
        })?;
        Ok(broken)
    }
}

/// Returns the relative path that a link names. A selected link has `..` only at the start.
fn resolve_target(link: &Path, target: &Path) -> PathBuf {
    let ascents = target.components().filter(|part| *part == Component::ParentDir).count();
    let mut path = link.ancestors().nth(ascents + 1).unwrap_or(Path::new("")).to_owned();
    path.extend(target.components().filter(|part| matches!(part, Component::Normal(_))));
    path
}

/// Returns the components of a pattern, or what is wrong with it.
fn split(text: &str) -> Result<Vec<&str>, String> {
    let names = Vec::from_iter(text.split('/').filter(|name| !matches!(*name, "" | ".")));
    if text.is_empty() || text.len() > MAX_PATTERN_BYTES {
        return Err(format!("it must have 1 to {MAX_PATTERN_BYTES} bytes"));
    }
    if text.starts_with('/') || names.contains(&"..") {
        return Err("use a path within the working directory, such as out/*".into());
    }
    let unescaped = text.replace("\\{", "");
    let mut groups = unescaped.split('{').skip(1).filter_map(|rest| rest.split_once('}'));
    if groups.any(|(inside, _)| !inside.contains(',')) {
        return Err("use * instead of a placeholder; each item has its own directory".into());
    }
    Ok(if names.is_empty() { vec!["*"] } else { names })
}
