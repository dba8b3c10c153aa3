//! Chooses and opens the files beneath a directory.
//!
//! No symbolic link is followed, even if another user changes the directory meanwhile.

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    ffi::{OsStr, OsString},
    fs::File,
    io,
    os::{
        fd::OwnedFd,
        unix::ffi::{OsStrExt, OsStringExt},
    },
    path::{Path, PathBuf},
    sync::Arc,
};

use rustix::{
    fs::{AtFlags, Dir, FileType, Mode, OFlags, Stat, openat, readlinkat, statat},
    io::Errno,
};
use serde::{Deserialize, Serialize};

use crate::{
    Content, Entry, Error, Kind, Result,
    format::{find_entry, is_valid_path, stays_inside},
    limits::MAX_ENTRIES,
};

pub(crate) const NANOS_PER_SECOND: i64 = 1_000_000_000;
/// How many paths [`Selection::list_largest`] returns.
const LARGEST_PATHS: usize = 3;

/// The attributes of a file that show whether it has changed. Times are in nanoseconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stamp {
    pub device: u64,
    pub inode: u64,
    /// Includes the file type.
    pub mode: u32,
    pub size: u64,
    pub mtime: i64,
    pub ctime: i64,
}

impl From<Stat> for Stamp {
    #[allow(clippy::unnecessary_cast)] // The types depend on the architecture.
    fn from(stat: Stat) -> Self {
        let join = |seconds: i64, nanos: i64| {
            seconds.saturating_mul(NANOS_PER_SECOND).saturating_add(nanos)
        };
        Self {
            device: stat.st_dev as u64,
            inode: stat.st_ino as u64,
            mode: stat.st_mode as u32,
            size: stat.st_size as u64,
            mtime: join(stat.st_mtime as i64, stat.st_mtime_nsec as i64),
            ctime: join(stat.st_ctime as i64, stat.st_ctime_nsec as i64),
        }
    }
}

impl Stamp {
    pub(crate) fn file_type(&self) -> FileType {
        FileType::from_raw_mode(self.mode)
    }
}

/// A path that was chosen, but that a snapshot cannot hold.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{path:?} {reason}")]
pub struct Skipped {
    pub path: PathBuf,
    pub reason: SkipReason,
}

/// Why a path is [`Skipped`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SkipReason {
    #[error("is a socket, pipe or device")]
    Special,
    #[error("is a link to {0:?}, which leaves the directory")]
    Link(PathBuf),
    #[error("is a link, but no pattern matches {0:?}, to which it leads")]
    UncollectedTarget(PathBuf),
    #[error("cannot be read: {0}")]
    Unreadable(Errno),
    #[error("has too long or too deep a path")]
    TooLong,
}

/// What to do with a path.
pub(crate) enum Decision {
    Take,
    /// Take a link, but with this target.
    Retarget(PathBuf),
    /// Take a directory only if something in it is taken.
    Search,
    Leave,
}

type Decide<'a> = &'a mut dyn FnMut(&Path, &Stamp) -> Result<Decision>;

/// Files that are ready to be stored. Their contents have not been read.
#[derive(Clone, Debug)]
pub struct Selection {
    pub(crate) root: Arc<OwnedFd>,
    pub(crate) entries: Vec<Entry>,
    /// One for each entry.
    pub(crate) stamps: Vec<Stamp>,
    /// What is missing from the selection. The caller must report it.
    pub skipped: Vec<Skipped>,
}

impl Selection {
    /// Selects everything beneath `directory`, which must not itself be a link. Blocks.
    ///
    /// # Errors
    ///
    /// Fails if `directory` cannot be read, or with [`Error::TooManyEntries`].
    pub fn all(directory: &Path) -> Result<Self> {
        Self::walk(directory, &mut |_, _| Ok(Decision::Take))
    }

    /// Passes relative paths to `decide`, depth first and in order.
    pub(crate) fn walk(directory: &Path, decide: Decide<'_>) -> Result<Self> {
        let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let root = rustix::fs::open(directory, flags, Mode::empty());
        let root = Arc::new(root.map_err(|error| Error::read(directory, error))?);
        let mut selection = Self {
            root: root.clone(),
            entries: Vec::new(),
            stamps: Vec::new(),
            skipped: Vec::new(),
        };
        selection.visit(&root, Path::new(""), decide)?;
        Ok(selection)
    }

    fn visit(&mut self, directory: &OwnedFd, prefix: &Path, decide: Decide<'_>) -> Result<()> {
        for name in list_names(directory, prefix)? {
            let path = prefix.join(&name);
            let stamp = match statat(directory, &name, AtFlags::SYMLINK_NOFOLLOW) {
                Ok(stat) => Stamp::from(stat),
                Err(Errno::NOENT) => continue,
                Err(error) => return Err(Error::read(&path, error)),
            };
            let decision = decide(&path, &stamp)?;
            if matches!(decision, Decision::Leave) {
                continue;
            }
            if self.entries.len() + self.skipped.len() >= MAX_ENTRIES {
                return Err(Error::TooManyEntries { largest: self.list_largest(|_| 1) });
            }
            let (kind, child) = match inspect(directory, &path, &stamp, &decision) {
                Ok(found) => found,
                Err(reason) => {
                    self.skipped.push(Skipped { path, reason });
                    continue;
                }
            };
            let mode = stamp.mode & 0o777;
            self.entries.push(Entry { path: path.clone(), mode, mtime: stamp.mtime, kind });
            self.stamps.push(stamp);
            let count = self.entries.len();
            if let Some(child) = child {
                self.visit(&child, &path, decide)?;
            }
            if matches!(decision, Decision::Search) && self.entries.len() == count {
                self.entries.pop();
                self.stamps.pop();
            }
        }
        Ok(())
    }

    /// Leaves out the entries that are unwanted, apart from directories that still hold others.
    pub fn omit(&mut self, is_unwanted: impl Fn(&Path) -> bool) {
        let all =
            std::mem::take(&mut self.entries).into_iter().zip(std::mem::take(&mut self.stamps));
        let mut kept = Vec::<(Entry, Stamp)>::new();
        // The contents of a directory directly follow it.
        for (entry, stamp) in all.rev() {
            let has_contents =
                kept.last().is_some_and(|(next, _)| next.path.starts_with(&entry.path));
            if has_contents || !is_unwanted(&entry.path) {
                kept.push((entry, stamp));
            }
        }
        (self.entries, self.stamps) = kept.into_iter().rev().unzip();
    }

    /// Returns the entries, sorted by path. The parent of each is an earlier [`Kind::Directory`].
    pub fn entries(&self) -> &[Entry] {
        &self.entries
    }

    /// Returns the entry with this relative path.
    pub fn find(&self, path: &Path) -> Option<&Entry> {
        find_entry(&self.entries, path)
    }

    /// Returns the bytes in all files.
    pub fn size(&self) -> u64 {
        self.entries.iter().map(Entry::size).fold(0, u64::saturating_add)
    }

    /// Returns the few top-level paths whose entries weigh the most, with their weights.
    pub fn list_largest(&self, weigh: fn(&Entry) -> u64) -> Vec<(PathBuf, u64)> {
        let mut totals = BTreeMap::<PathBuf, u64>::new();
        for entry in &self.entries {
            let total = totals.entry(entry.path.iter().take(1).collect()).or_default();
            *total = total.saturating_add(weigh(entry));
        }
        let mut largest = Vec::from_iter(totals);
        largest.sort_by_key(|(_, total)| Reverse(*total));
        largest.truncate(LARGEST_PATHS);
        largest
    }
}

fn list_names(directory: &OwnedFd, path: &Path) -> Result<Vec<OsString>> {
    let mut names = Vec::new();
    for entry in Dir::read_from(directory).map_err(|error| Error::read(path, error))? {
        let entry = entry.map_err(|error| Error::read(path, error))?;
        let name = OsStr::from_bytes(entry.file_name().to_bytes());
        if name != "." && name != ".." {
            names.push(name.to_owned());
        }
        if names.len() > MAX_ENTRIES {
            let largest = vec![(Path::new(".").join(path), names.len() as u64)];
            return Err(Error::TooManyEntries { largest });
        }
    }
    names.sort_unstable();
    Ok(names)
}

/// Returns the kind of `path`, which is in `parent`, and opens it if it is a directory.
fn inspect(
    parent: &OwnedFd,
    path: &Path,
    stamp: &Stamp,
    decision: &Decision,
) -> Result<(Kind, Option<OwnedFd>), SkipReason> {
    let name = path.file_name().filter(|_| is_valid_path(path)).ok_or(SkipReason::TooLong)?;
    let open = |flags| open_child(parent, name, flags).map_err(SkipReason::Unreadable);
    match (stamp.file_type(), decision) {
        (FileType::Directory, _) => Ok((Kind::Directory, Some(open(OFlags::DIRECTORY)?))),
        (FileType::RegularFile, _) => {
            if stamp.mode & 0o444 != 0o444 {
                open(OFlags::empty())?;
            }
            Ok((Kind::File(Content { size: stamp.size, ..Content::default() }), None))
        }
        (FileType::Symlink, Decision::Retarget(target)) => Ok((Kind::Link(target.clone()), None)),
        (FileType::Symlink, _) => {
            let target = readlinkat(parent, name, Vec::new()).map_err(SkipReason::Unreadable)?;
            let target = PathBuf::from(OsString::from_vec(target.into_bytes()));
            if !stays_inside(path, &target) {
                return Err(SkipReason::Link(target));
            }
            Ok((Kind::Link(target), None))
        }
        _ => Err(SkipReason::Special),
    }
}

fn open_child(parent: &OwnedFd, name: &OsStr, flags: OFlags) -> Result<OwnedFd, Errno> {
    // A file may have been replaced by a pipe, which would block.
    let common = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
    openat(parent, name, flags | common, Mode::empty())
}

/// Opens a relative path for reading.
pub(crate) fn open_beneath(root: &OwnedFd, path: &Path) -> io::Result<File> {
    let mut opened: Option<OwnedFd> = None;
    for name in path {
        opened = Some(open_child(opened.as_ref().unwrap_or(root), name, OFlags::empty())?);
    }
    opened.map(File::from).ok_or_else(|| io::ErrorKind::InvalidInput.into())
}
