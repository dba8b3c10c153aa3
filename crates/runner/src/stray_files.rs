//! Rescues the files that an item writes beside the caller's directory, such as `../results`.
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

use rustix::time::{ClockId, clock_gettime};

use crate::journal::{ExitCause, Incident};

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

    /// Copies new entries into the caller's directory, and describes them. New files in a scratch
    /// directory are only reported, unless they appear to have been moved there.
    pub fn rescue(&self) -> Option<Incident> {
        let current = list_entries(self.directory);
        let strays = Vec::from_iter(current.difference(&self.entries));
        let is_result = |path: &&PathBuf| {
            !path.parent().is_some_and(is_scratch)
                || (self.is_unmodified(path) && !self.is_unmodified(self.directory))
        };
        let results = Vec::from_iter(strays.iter().copied().filter(is_result));
        let first = results.first().or(strays.first())?.display();
        let fate = match (!results.is_empty()).then(|| self.copy_all(&results)) {
            None => "it is discarded with the container".to_owned(),
            Some(Ok(copy)) => format!("a copy is in {}", copy.display()),
            Some(Err(error)) => format!("it could not be saved: {error}"),
        };
        let others = if strays.len() > 1 { ", among others," } else { "" };
        Some(Incident {
            cause: ExitCause::StrayFiles,
            fails_item: !results.is_empty(),
            message: format!(
                "{first}{others} was written outside the --here directory, and {fate}; share its \
                 directory with --mount, or use --host"
            ),
        })
    }

    fn is_unmodified(&self, path: &Path) -> bool {
        path.symlink_metadata().is_ok_and(|file| (file.mtime(), file.mtime_nsec()) < self.time)
    }

    fn copy_all(&self, paths: &[&PathBuf]) -> io::Result<PathBuf> {
        let target = tempfile::Builder::new().prefix("rescued-").tempdir_in(self.directory)?.keep();
        for path in paths {
            for entry in walkdir::WalkDir::new(path).follow_root_links(false) {
                let entry = entry?;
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

/// Returns whether programs use `directory` for files that they do not expect to keep.
fn is_scratch(directory: &Path) -> bool {
    directory.parent().is_none()
        || directory.metadata().is_ok_and(|found| found.mode() & libc::S_ISVTX != 0)
}

/// Lists the parents on the root filesystem, without hidden entries, which are caches and settings.
fn list_entries(directory: &Path) -> BTreeSet<PathBuf> {
    let find_device = |path: &Path| path.metadata().ok().map(|found| found.dev());
    (directory.ancestors().skip(1))
        .filter(|parent| find_device(parent) == find_device(Path::new("/")))
        .filter(|parent| Some(*parent) == directory.parent() || !is_scratch(parent))
        .flat_map(|parent| parent.read_dir().into_iter().flatten().flatten())
        .filter(|entry| !entry.file_name().as_bytes().starts_with(b"."))
        .map(|entry| entry.path())
        .collect()
}
