//! The patterns of `--collect`.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Component, Path, PathBuf},
};

use globset::{GlobBuilder, GlobSet, GlobSetBuilder};
use rustix::fs::FileType;

use crate::{
    Error, Kind, Result, Selection, SkipReason, Skipped, Stamp, is_environment,
    limits::{MAX_PATH_BYTES, MAX_PATTERN_BYTES},
    selection::Decision,
};

/// The longest chain of links that Linux follows.
const MAX_LINK_HOPS: usize = 40;

/// The paths of selected links, by the relative paths that they lead to.
type LinksByTarget = BTreeMap<PathBuf, PathBuf>;

/// Globs for relative paths, with `*`, `?`, `[a-z]`, `{a,b}` and `**`. Only `**` crosses a `/`.
/// A pattern that matches a directory matches everything in it.
#[derive(Clone, Debug)]
pub struct Patterns {
    globs: GlobSet,
    patterns: Vec<Pattern>,
    /// Set if the user has given none.
    is_default: bool,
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
        let mut globs = GlobSetBuilder::new();
        let mut patterns = Vec::new();
        for text in texts {
            let reject = |reason: String| Error::Pattern { pattern: text.clone(), reason };
            let names = split(text)?;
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
        Ok(Self { globs, patterns, is_default: false })
    }

    /// Like [`Self::new`]. Without a list, everything matches that can be used elsewhere, and
    /// nothing has to.
    ///
    /// # Errors
    ///
    /// Fails like [`Self::new`].
    pub fn new_or_all(texts: Option<&[String]>) -> Result<Self> {
        match texts {
            Some(texts) => Self::new(texts),
            None => Ok(Self { is_default: true, ..Self::new(&["**".into()])? }),
        }
    }

    /// Returns whether nothing can match.
    pub fn is_empty(&self) -> bool {
        self.patterns.is_empty()
    }

    /// Returns whether these come from the user, and so select files to bring back.
    pub fn is_explicit(&self) -> bool {
        !self.is_default && !self.is_empty()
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

    /// Selects the matching entries for which `is_wanted` holds, with their parents.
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
        if self.is_default {
            return select_all(directory, is_wanted);
        }
        let mut matched = BTreeSet::<usize>::new();
        let mut selection = Selection::walk(directory, &mut |path, stamp| {
            let matching = self.list_matching(path);
            if stamp.file_type() == FileType::Directory {
                if !matching.is_empty() && is_wanted(path, stamp) {
                    return Ok(Decision::Take);
                }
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
        let mut links = LinksByTarget::new();
        for entry in selection.entries() {
            if let Kind::Link(target) = &entry.kind {
                links.insert(resolve_target(&entry.path, target), entry.path.clone());
            }
        }
        let mut broken = BTreeMap::new();
        let mut seen = BTreeSet::new();
        for _ in 0..MAX_LINK_HOPS {
            links.retain(|target, _| seen.insert(target.clone()));
            if links.is_empty() {
                break;
            }
            let hops = Selection::walk(directory, &mut |path, stamp| {
                let Some((_, link)) = list_related(&links, path).next() else {
                    return Ok(Decision::Leave);
                };
                if stamp.file_type() == FileType::Directory {
                    return Ok(Decision::Search);
                }
                if !is_wanted(path, stamp) {
                    let is_link = stamp.file_type() == FileType::Symlink;
                    return Ok(if is_link { Decision::Take } else { Decision::Leave });
                }
                if !self.matches(path) {
                    broken.insert(link.clone(), SkipReason::UncollectedTarget(path.to_owned()));
                }
                Ok(Decision::Leave)
            })?;
            links = follow_links(&links, &hops);
        }
        Ok(broken.into_iter().map(|(path, reason)| Skipped { path, reason }).collect())
    }
}

/// Selects the wanted files, apart from git's and Python's own, which only work where they are.
fn select_all(
    directory: &Path,
    is_wanted: &mut dyn FnMut(&Path, &Stamp) -> bool,
) -> Result<Matches> {
    let mut selection = Selection::walk(directory, &mut |path, stamp| {
        let is_directory = stamp.file_type() == FileType::Directory;
        Ok(if path.ends_with(".git") || path.ends_with("__pycache__") {
            Decision::Leave
        } else if is_directory && !is_environment(&directory.join(path)) {
            Decision::Search
        } else if !is_directory && is_wanted(path, stamp) {
            Decision::Take
        } else {
            Decision::Leave
        })
    })?;
    // These have no contents of their own that could be lost.
    let is_empty =
        |reason: &SkipReason| matches!(reason, SkipReason::Special | SkipReason::Link(_));
    selection.skipped.retain(|skipped| !is_empty(&skipped.reason));
    Ok(Matches { selection, unmatched: Vec::new() })
}

/// Lists the targets that are beneath, at or above `path`, with their links.
fn list_related<'a>(
    links: &'a LinksByTarget,
    path: &'a Path,
) -> impl Iterator<Item = (&'a PathBuf, &'a PathBuf)> {
    // A path sorts directly before those beneath it.
    let beneath =
        links.range(path.to_owned()..).take_while(move |(target, _)| target.starts_with(path));
    beneath.chain(path.ancestors().skip(1).filter_map(move |above| links.get_key_value(above)))
}

/// Returns where `links` lead after one more of the links in `hops`.
fn follow_links(links: &LinksByTarget, hops: &Selection) -> LinksByTarget {
    let mut followed = LinksByTarget::new();
    for hop in hops.entries() {
        let Kind::Link(next) = &hop.kind else { continue };
        for (target, link) in list_related(links, &hop.path) {
            let mut path = resolve_target(&hop.path, next);
            path.extend(target.iter().skip(hop.path.iter().count()));
            if path.as_os_str().len() <= MAX_PATH_BYTES {
                followed.insert(path, link.clone());
            }
        }
    }
    followed
}

/// Returns the relative path that a link names. A selected link has `..` only at the start.
fn resolve_target(link: &Path, target: &Path) -> PathBuf {
    let ascents = target.components().filter(|part| *part == Component::ParentDir).count();
    let mut path = link.ancestors().nth(ascents + 1).unwrap_or(Path::new("")).to_owned();
    path.extend(target.components().filter(|part| matches!(part, Component::Normal(_))));
    path
}

/// Returns the components of a pattern, if it is valid.
fn split(text: &str) -> Result<Vec<&str>> {
    let reject = |reason: String| Err(Error::Pattern { pattern: text.to_owned(), reason });
    let names = Vec::from_iter(text.split('/').filter(|name| !matches!(*name, "" | ".")));
    if text.is_empty() || text.len() > MAX_PATTERN_BYTES {
        return reject(format!("it must have 1 to {MAX_PATTERN_BYTES} bytes"));
    }
    if text.starts_with('/') || names.contains(&"..") {
        return reject("use a path within the working directory, such as out/*".into());
    }
    let unescaped = text.replace("\\{", "");
    let mut groups = unescaped.split('{').skip(1).filter_map(|rest| rest.split_once('}'));
    if groups.any(|(inside, _)| !inside.contains(',')) {
        return reject("use * instead of a placeholder; each item has its own directory".into());
    }
    Ok(if names.is_empty() { vec!["*"] } else { names })
}
