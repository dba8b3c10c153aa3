//! Reports the files that would vanish with an item, and rescues those beside the caller's
//! directory, such as `../results`.
//!
//! The runtime makes the parents read-only if the image has no use for them. The others, such as
//! `/root`, must stay writable, but vanish with the container.

use std::{
    collections::BTreeSet,
    fs, io,
    os::unix::{
        ffi::OsStrExt,
        fs::{MetadataExt, symlink},
    },
    path::{Path, PathBuf},
};

use piecework_snapshot::uncollected;
use rustix::time::{ClockId, clock_gettime};

use crate::exit::{ExitCause, Incident};

/// Directories that tools fill as a side effect.
const CACHE_NAMES: [&str; 4] = [".cache", ".git", "__pycache__", "node_modules"];
/// Files that mark their directory as a cache or a virtual environment.
const CACHE_MARKERS: [&str; 2] = ["CACHEDIR.TAG", "pyvenv.cfg"];

/// The contents of the parents before an item starts.
pub struct ParentSnapshot<'a> {
    directory: &'a Path,
    entries: BTreeSet<PathBuf>,
    /// Seconds and nanoseconds on the clock that file times come from.
    time: (i64, i64),
}

impl<'a> ParentSnapshot<'a> {
    /// Lists the parents of the caller's `directory`.
    pub fn take(directory: &'a Path) -> Self {
        let now = clock_gettime(ClockId::RealtimeCoarse);
        Self { directory, entries: list_entries(directory), time: (now.tv_sec, now.tv_nsec) }
    }

    /// Saves the `moved` files, and the new entries that may be results, in the caller's directory.
    pub fn rescue(&self, moved: &[PathBuf]) -> Option<Incident> {
        let current = list_entries(self.directory);
        let mut strays = Vec::new();
        let mut fails_item = !moved.is_empty();
        for path in current.difference(&self.entries) {
            // Hidden entries are usually caches and settings.
            let is_hidden = path.file_name().is_some_and(|name| name.as_bytes().starts_with(b"."));
            let is_result =
                self.was_moved(path) || !(is_hidden || path.parent().is_some_and(is_scratch));
            let mut contents =
                piecework_fs::walk_tree(path).follow_root_links(false).into_iter().flatten();
            let may_be_result = !is_hidden
                && (path.parent() == self.directory.parent()
                    || contents.any(|entry| self.was_moved(entry.path())));
            if is_result || may_be_result {
                strays.push(path);
            }
            // In a scratch directory, an old modification time does not prove a move, because the
            // files of an unpacked archive have one too.
            fails_item |= is_result
                && (path.parent() == self.directory.parent()
                    || !path.parent().is_some_and(is_scratch));
        }
        let is_elsewhere = |path: &&PathBuf| !strays.iter().any(|stray| path.starts_with(stray));
        strays.extend(Vec::from_iter(moved.iter().filter(is_elsewhere)));
        let first = strays.first()?.display();
        let others = if strays.len() > 1 { ", among others," } else { "" };
        let copied = self.copy_all(&strays);
        let fate = match &copied {
            Ok(copy) => format!("a copy is in {}", copy.display()),
            Err(error) => format!("it could not be saved: {error}"),
        };
        Some(Incident {
            cause: ExitCause::StrayFiles,
            fails_item: fails_item || copied.is_err(),
            message: format!(
                "{first}{others} was written outside the --here directory, and {fate}; share its \
                 directory with --mount, or use --host"
            ),
        })
    }

    /// A move keeps the modification time, which then precedes the item.
    fn was_moved(&self, path: &Path) -> bool {
        path.symlink_metadata().is_ok_and(|file| (file.mtime(), file.mtime_nsec()) < self.time)
    }

    fn copy_all(&self, paths: &[&PathBuf]) -> io::Result<PathBuf> {
        let target = tempfile::Builder::new().prefix("rescued-").tempdir_in(self.directory)?.keep();
        for path in paths {
            for entry in piecework_fs::walk_tree(path).follow_root_links(false) {
                let entry = entry.map_err(piecework_fs::convert_walk_error)?;
                let copy = target.join(entry.path().strip_prefix("/").unwrap_or(entry.path()));
                fs::create_dir_all(copy.parent().unwrap_or(&target))?;
                if entry.file_type().is_symlink() {
                    symlink(fs::read_link(entry.path())?, copy)?;
                } else if entry.file_type().is_file() {
                    fs::copy(entry.path(), copy)?;
                }
            }
            // The next item of a batch may write to the same path.
            fs::remove_file(path).or_else(|_| fs::remove_dir_all(path))?;
        }
        Ok(target)
    }
}

/// Warns about files in an item's own working directory that no pattern collects.
pub fn describe_uncollected(mut paths: impl Iterator<Item = PathBuf>) -> Option<Incident> {
    let message = uncollected::describe(&paths.next()?, paths.next().is_some());
    Some(Incident { cause: ExitCause::StrayFiles, fails_item: false, message })
}

/// Returns whether `path` is unlikely to hold results.
pub fn is_cache(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default();
    CACHE_NAMES.iter().any(|cache| name == *cache)
        || (path.symlink_metadata().is_ok_and(|found| found.is_dir())
            && CACHE_MARKERS.iter().any(|marker| path.join(marker).exists()))
}

/// Returns whether programs use `directory` for files that they do not expect to keep.
fn is_scratch(directory: &Path) -> bool {
    directory.parent().is_none()
        || directory.metadata().is_ok_and(|found| found.mode() & libc::S_ISVTX != 0)
}

/// Lists the parents on the root filesystem.
fn list_entries(directory: &Path) -> BTreeSet<PathBuf> {
    let find_device = |path: &Path| path.metadata().ok().map(|found| found.dev());
    (directory.ancestors().skip(1))
        .filter(|parent| find_device(parent) == find_device(Path::new("/")))
        .flat_map(|parent| parent.read_dir().into_iter().flatten().flatten())
        .map(|entry| entry.path())
        .collect()
}
