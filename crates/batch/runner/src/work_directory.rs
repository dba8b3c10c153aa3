//! Gives each item a working directory with the uploaded files, and collects its results.
//!
//! The runner has the item's permissions, so no link can lead it to anything more.

use std::{
    collections::HashMap,
    fs::{self, DirBuilder, File},
    io,
    os::unix::fs::{DirBuilderExt, MetadataExt, symlink},
    path::{Path, PathBuf},
    time::Duration,
};

use piecework_fs::remove_own_tree;
use piecework_runtime::full_disk;
use piecework_snapshot::{Bundle, Matches, Patterns, Stamp, relocation::Relocation};
use rustix::{
    process::geteuid,
    time::{ClockId, clock_gettime},
};
use walkdir::{DirEntry, WalkDir};

use crate::{
    add_path,
    container_files::PassedFiles,
    exit::{ExitCause, Incident, ItemExit},
    handover::{Outbox, PendingItem, Response},
    plan::{PlannedFiles, UPLOAD_FILE},
    stray_files,
};

/// The directory that the items of a container use in turn.
pub struct WorkDirectory<'a> {
    path: &'a Path,
    /// Holds nothing else, unless an item writes to `..`.
    parent: &'a Path,
    upload: Option<Bundle>,
    relocation: &'a Relocation,
    patterns: Patterns,
    outbox: Option<Outbox>,
    /// The number of the current item's request to store its files.
    request: u32,
    /// The entries as the current item found them, by absolute path.
    pristine: HashMap<PathBuf, Stamp>,
}

impl<'a> WorkDirectory<'a> {
    /// Opens the agent's files. On the host, also creates the private parent directory.
    pub fn open(
        plan: &'a PlannedFiles,
        relocation: &'a Relocation,
        files: &PassedFiles,
    ) -> io::Result<Self> {
        let parent = plan.directory.parent().ok_or(io::ErrorKind::InvalidInput)?;
        // After a restart, the directory exists already.
        let is_own = |found: fs::Metadata| found.is_dir() && found.uid() == geteuid().as_raw();
        if !files.is_in_container() && !parent.symlink_metadata().is_ok_and(is_own) {
            DirBuilder::new().mode(0o700).create(parent).map_err(add_path(parent))?;
        }
        let upload = files.locate(UPLOAD_FILE);
        let open_upload = || File::open(&upload).and_then(Bundle::open).map_err(add_path(&upload));
        Ok(Self {
            path: &plan.directory,
            parent,
            relocation,
            upload: plan.has_upload.then(open_upload).transpose()?,
            patterns: Patterns::new(&plan.patterns).map_err(io::Error::other)?,
            outbox: (!plan.patterns.is_empty()).then(|| Outbox::open(files)).transpose()?,
            request: plan.restart,
            pristine: HashMap::new(),
        })
    }

    /// Makes the directory equal to the upload, and enters it. Only what differs is copied.
    pub fn reset(&mut self) -> io::Result<()> {
        self.request += 1;
        self.remove_changes()?;
        let kept = self.pristine.len();
        fs::create_dir_all(self.path).map_err(add_path(self.path))?;
        self.pristine.insert(self.path.to_owned(), read_stamp(self.path)?);
        if let Some(upload) = &self.upload {
            for (index, entry) in upload.entries().iter().enumerate() {
                let path = self.path.join(&entry.path);
                if !self.pristine.contains_key(&path) {
                    upload.extract(index, &path).map_err(add_path(&path))?;
                    self.pristine.insert(path.clone(), read_stamp(&path)?);
                }
            }
            self.create_links()?;
            if self.pristine.len() > kept {
                wait_for_next_tick();
            }
        }
        for directory in &self.relocation.directories {
            // If an uploaded file is in the way, the item may replace it.
            let _ = fs::create_dir_all(self.path.join(directory));
        }
        if let Some(outbox) = &self.outbox {
            let files =
                self.pristine.values().filter(|old| old.mode & libc::S_IFMT != libc::S_IFDIR);
            let pristine_ctime = files.map(|old| old.ctime).max().unwrap_or(i64::MIN);
            outbox.set_pending(PendingItem { number: self.request, pristine_ctime })?;
        }
        std::env::set_current_dir(self.path).map_err(add_path(self.path))
    }

    /// Describes a link whose target this node lacks. A program could mistake that for having no
    /// input files, and succeed.
    pub fn find_broken_link(&self) -> Option<String> {
        self.relocation.links.iter().find_map(|(link, target)| {
            let error = target.metadata().err()?;
            Some(format!("{link:?} is a link to {target:?}, which this node cannot read: {error}"))
        })
    }

    /// Creates the links to data that is used in place.
    fn create_links(&mut self) -> io::Result<()> {
        for (link, target) in &self.relocation.links {
            let path = self.path.join(link);
            if !self.pristine.contains_key(&path) {
                symlink(target, &path).map_err(add_path(&path))?;
                self.pristine.insert(path.clone(), read_stamp(&path)?);
            }
        }
        Ok(())
    }

    fn remove_changes(&mut self) -> io::Result<()> {
        let previous = std::mem::take(&mut self.pristine);
        let mut pending = vec![self.parent.to_owned()];
        while let Some(directory) = pending.pop() {
            for entry in fs::read_dir(&directory).map_err(add_path(&directory))? {
                let path = entry?.path();
                let now = read_stamp(&path)?;
                let is_directory = now.mode & libc::S_IFMT == libc::S_IFDIR;
                if previous.get(&path).is_some_and(|old| is_unchanged(old, &now)) {
                    pending.extend(is_directory.then(|| path.clone()));
                    self.pristine.insert(path, now);
                } else {
                    remove_own_tree(&path)?;
                }
            }
        }
        Ok(())
    }

    /// Has the finished item's files stored, and returns what is missing or left behind.
    /// `relocated` are the paths that the caller gave as absolute ones.
    pub fn collect(&self, exit: &mut ItemExit, relocated: &[PathBuf]) -> io::Result<Vec<Incident>> {
        let mut incidents = Vec::new();
        if let Some(outbox) = &self.outbox {
            incidents = self.store(outbox, exit)?;
            outbox.set_pending(PendingItem::default())?;
        }
        incidents
            .extend(stray_files::describe_uncollected(self.list_uncollected(self.path.into())));
        incidents.extend(self.check_relocated(relocated));
        incidents.extend(self.check_parent());
        Ok(incidents)
    }

    /// Fails an item that wrote to a relocated path which no pattern collects. The caller expects
    /// the file at the original absolute path, where it would never appear.
    fn check_relocated(&self, relocated: &[PathBuf]) -> Option<Incident> {
        let inside = relocated.iter().filter(|path| path.iter().all(|name| name != ".."));
        let path = inside.flat_map(|path| self.list_uncollected(self.path.join(path))).next()?;
        let message = format!(
            "{path:?} was written to the item's copy of the upload instead of the original; add \
             --collect for it, or use a path outside the uploaded directory"
        );
        Some(Incident { cause: ExitCause::StrayFiles, message, fails_item: true })
    }

    /// Fails an item that wrote to `..`, from where no pattern can collect.
    fn check_parent(&self) -> Option<Incident> {
        let mut entries = WalkDir::new(self.parent).min_depth(1).max_depth(1).into_iter().flatten();
        let stray =
            entries.find(|entry| entry.path() != self.path && !stray_files::is_cache(entry))?;
        let message = format!(
            "{:?} is outside the item's directory and is discarded; write it inside, or upload the \
             parent directory",
            Path::new("..").join(stray.file_name())
        );
        Some(Incident { cause: ExitCause::StrayFiles, message, fails_item: true })
    }

    fn store(&self, outbox: &Outbox, exit: &mut ItemExit) -> io::Result<Vec<Incident>> {
        let fail = |cause, message| Incident { cause, message, fails_item: true };
        let refuse = |reason: String| {
            fail(ExitCause::FilesNotStored, format!("the item's files were not stored: {reason}"))
        };
        let mut is_changed = |path: &Path, now: &Stamp| {
            self.pristine.get(&self.path.join(path)).is_none_or(|old| !is_unchanged(old, now))
        };
        let Matches { selection, unmatched } =
            match self.patterns.select(self.path, &mut is_changed) {
                Ok(matches) => matches,
                Err(error) => return Ok(vec![refuse(error.to_string())]),
            };
        let mut incidents = Vec::new();
        if !selection.entries().is_empty() {
            // Many programs ignore failed writes.
            if exit.has_succeeded() && full_disk::is_full(self.path) {
                let message = format!(
                    "the item's files may be cut short, because the node's disk for {} is full",
                    self.path.display()
                );
                incidents.push(fail(ExitCause::FilesNotStored, message));
            }
            // An item that has failed may have filled the disk itself.
            let may_wait = exit.has_succeeded() && incidents.is_empty();
            match outbox.send(&selection, self.request, may_wait)? {
                Response::Stored(root) => exit.files = Some(root),
                Response::Failed(reason) => incidents.push(refuse(reason)),
            }
        }
        if let Some(first) = selection.skipped.first() {
            let count = selection.skipped.len();
            let message = format!("{count} of the item's files cannot be collected: {first}");
            incidents.push(fail(ExitCause::FilesNotStored, message));
        }
        if exit.has_succeeded() && !unmatched.is_empty() {
            let patterns = unmatched.join("' or '");
            let message = format!("the item wrote no file that matches --collect '{patterns}'");
            incidents.push(fail(ExitCause::FilesMissing, message));
        }
        Ok(incidents)
    }

    /// Lists the files within `top` that the item has written and no pattern matches, relative to
    /// its directory.
    fn list_uncollected(&self, top: PathBuf) -> impl Iterator<Item = PathBuf> {
        let is_written = |entry: &DirEntry| {
            let summarize = |stamp: Stamp| (stamp.size, stamp.mtime);
            entry.file_type().is_file()
                && self.pristine.get(entry.path()).copied().map(summarize)
                    != read_stamp(entry.path()).ok().map(summarize)
        };
        // Resolve symbolic links, because `pristine` is keyed by real paths.
        let resolved = top.canonicalize().ok().filter(|real| real.starts_with(self.path));
        let entries = WalkDir::new(resolved.unwrap_or(top)).into_iter();
        let candidates = entries
            .filter_entry(|entry| entry.depth() == 0 || !stray_files::is_cache(entry))
            .flatten();
        candidates.filter(is_written).filter_map(|entry| {
            let path = entry.path().strip_prefix(self.path).ok()?;
            (!self.patterns.matches(path)).then(|| path.to_owned())
        })
    }
}

/// Compares two stamps. A directory is unchanged if its mode is, whatever happened to its contents.
fn is_unchanged(old: &Stamp, now: &Stamp) -> bool {
    old == now || (now.mode & libc::S_IFMT == libc::S_IFDIR && old.mode == now.mode)
}

/// Waits until a change gets a later ctime than all earlier ones. File times come from the coarse
/// clock, which can lag by more than its resolution.
fn wait_for_next_tick() {
    let read = |clock: ClockId| {
        let now = clock_gettime(clock);
        (now.tv_sec, now.tv_nsec)
    };
    let start = read(ClockId::Monotonic);
    while read(ClockId::MonotonicCoarse) <= start {
        #[allow(clippy::disallowed_methods)] // No event announces the tick.
        std::thread::sleep(Duration::from_millis(1));
    }
}

fn read_stamp(path: &Path) -> io::Result<Stamp> {
    rustix::fs::lstat(path).map(Stamp::from).map_err(|error| add_path(path)(error.into()))
}
