//! Gives each item a working directory with the uploaded files, and collects its results.
//!
//! The runner has the item's permissions, so no link can lead it to anything more.

use std::{
    collections::HashMap,
    ffi::{OsStr, OsString},
    fs::{self, DirBuilder, File},
    io,
    os::unix::{
        ffi::OsStrExt,
        fs::{DirBuilderExt, MetadataExt, symlink},
    },
    path::{Path, PathBuf},
    time::Duration,
};

use piecework_fs::{remove_own_tree, walk_tree};
use piecework_runtime::{full_disk, host::process::boot_id};
use piecework_snapshot::{
    Bundle, Kind, Matches, Patterns, Stamp, relocation::Relocation, set_attributes,
};
use rustix::{
    fs::{AtFlags, CWD, Dir, Timespec, Timestamps, UTIME_NOW, statat, utimensat},
    process::geteuid,
    time::{ClockId, clock_gettime},
};
use walkdir::DirEntry;

use crate::{
    add_path,
    container_files::PassedFiles,
    directory_attributes::DirectoryAttributes,
    exit::{ExitCause, Incident, ItemExit},
    handover::{Outbox, PendingItem, Response},
    plan::{PlannedFiles, UPLOAD_FILE},
    stray_files,
};

/// A file beside a working directory that has nothing but unchanged parts of the upload. It holds the
/// boot ID, because the directory is not synced, and the latest ctime of those parts.
pub const CLEAN_MARKER: &str = ".clean";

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
    /// The entries as the current item found them.
    pristine: Stamps,
    /// Those of a new directory, from the first reset on.
    attributes: Option<DirectoryAttributes>,
    /// What the last item has left, once it has ended.
    changes: Option<Changes>,
}

/// Stamps by absolute path. A `PathBuf` would be hashed by component, which takes as long as `stat`.
type Stamps = HashMap<OsString, Stamp>;

/// The differences between the directory and its pristine state.
#[derive(Default)]
struct Changes {
    /// The new and changed entries, without the contents of directories among them.
    changed: Vec<PathBuf>,
    /// The entries that the next item can use as they are.
    intact: Stamps,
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
        let patterns = Patterns::new_or_all(plan.patterns.as_deref()).map_err(io::Error::other)?;
        let mut directory = Self {
            path: &plan.directory,
            parent,
            relocation,
            upload: plan.has_upload.then(open_upload).transpose()?,
            outbox: (!patterns.is_empty()).then(|| Outbox::open(files)).transpose()?,
            patterns,
            request: plan.restart,
            pristine: Stamps::new(),
            attributes: None,
            changes: None,
        };
        directory.adopt_clean_entries();
        Ok(directory)
    }

    /// Takes over the uploaded entries that an earlier runner has left, unless they have changed
    /// since. The first reset removes everything else.
    fn adopt_clean_entries(&mut self) -> Option<()> {
        let marker = self.parent.join(CLEAN_MARKER);
        marker.symlink_metadata().ok().filter(fs::Metadata::is_file)?;
        let text = fs::read_to_string(marker).ok()?;
        let (_, ctime) = text.split_once(' ').filter(|(boot, _)| *boot == boot_id())?;
        let newest: i64 = ctime.parse().ok().filter(|_| !boot_id().is_empty())?;
        self.pristine.insert(self.path.into(), read_stamp(self.path).ok().filter(is_directory)?);
        for entry in self.upload.as_ref()?.entries() {
            let path = self.path.join(&entry.path);
            let is_intact = |now: &Stamp| match entry.kind {
                Kind::Directory => now.mode == libc::S_IFDIR | entry.mode | 0o700,
                _ => !is_directory(now) && now.ctime <= newest,
            };
            self.pristine
                .extend(read_stamp(&path).ok().filter(is_intact).map(|now| (path.into(), now)));
        }
        Some(())
    }

    /// Returns the latest time at which an uploaded file was copied, in nanoseconds since 1970.
    fn find_pristine_ctime(&self) -> i64 {
        let files = self.pristine.values().filter(|old| !is_directory(old));
        files.map(|old| old.ctime).max().unwrap_or(i64::MIN)
    }

    /// Makes the directory equal to the upload, and enters it. Only what differs is copied.
    pub fn reset(&mut self) -> io::Result<()> {
        self.request += 1;
        self.remove_changes()?;
        let kept = self.pristine.len();
        fs::create_dir_all(self.path).map_err(add_path(self.path))?;
        if self.attributes.is_none() {
            self.attributes =
                Some(DirectoryAttributes::read(self.path).map_err(add_path(self.path))?);
        }
        if let Some(upload) = &self.upload {
            for (index, entry) in upload.entries().iter().enumerate() {
                let path = self.path.join(&entry.path);
                if !self.pristine.contains_key(path.as_os_str()) {
                    upload.extract(index, &path).map_err(add_path(&path))?;
                    self.pristine.insert(path.clone().into(), read_stamp(&path)?);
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
        self.reset_directories()?;
        if let Some(outbox) = &self.outbox {
            let pristine_ctime = self.find_pristine_ctime();
            outbox.set_pending(PendingItem { number: self.request, pristine_ctime })?;
        }
        std::env::set_current_dir(self.path).map_err(add_path(self.path))
    }

    /// Restores the times of the directories, which change with their contents.
    fn reset_directories(&mut self) -> io::Result<()> {
        let now = Timespec { tv_sec: 0, tv_nsec: UTIME_NOW };
        let times = Timestamps { last_access: now, last_modification: now };
        utimensat(CWD, self.path, &times, AtFlags::empty())?;
        self.pristine.insert(self.path.into(), read_stamp(self.path)?);
        let entries = self.upload.iter().flat_map(Bundle::entries);
        for entry in entries.filter(|entry| matches!(entry.kind, Kind::Directory)) {
            let path = self.path.join(&entry.path);
            if read_stamp(&path)?.mtime != entry.mtime {
                set_attributes(&path, entry).map_err(add_path(&path))?;
            }
            self.pristine.insert(path.clone().into(), read_stamp(&path)?);
        }
        Ok(())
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
            if !self.pristine.contains_key(path.as_os_str()) {
                symlink(target, &path).map_err(add_path(&path))?;
                self.pristine.insert(path.clone().into(), read_stamp(&path)?);
            }
        }
        Ok(())
    }

    /// Prepares the directory for the runner of another Pod.
    pub fn leave_clean(&mut self) -> io::Result<()> {
        if self.upload.is_none() {
            return Ok(());
        }
        self.remove_changes()?;
        let text = format!("{} {}", boot_id(), self.find_pristine_ctime());
        fs::write(self.parent.join(CLEAN_MARKER), text)
    }

    fn remove_changes(&mut self) -> io::Result<()> {
        let Changes { changed, intact } =
            self.changes.take().map_or_else(|| self.find_changes(), Ok)?;
        self.pristine = intact;
        changed.iter().try_for_each(|path| remove_own_tree(path))
    }

    /// Examines every entry. This is all that an item costs for the files that it has not touched.
    fn find_changes(&self) -> io::Result<Changes> {
        let intact = Stamps::with_capacity(self.pristine.len());
        let mut changes = Changes { intact, ..Changes::default() };
        let mut pending = vec![self.parent.to_owned()];
        while let Some(directory) = pending.pop() {
            for (path, now) in list_stamps(&directory).map_err(add_path(&directory))? {
                if !self.is_intact(&path, &now) {
                    changes.changed.push(path);
                    continue;
                }
                pending.extend(is_directory(&now).then(|| path.clone()));
                changes.intact.insert(path.into(), now);
            }
        }
        changes.changed.sort();
        Ok(changes)
    }

    fn is_intact(&self, path: &Path, now: &Stamp) -> bool {
        let Some(old) = self.pristine.get(path.as_os_str()) else { return false };
        if !is_directory(now) {
            return old == now;
        }
        // The times are not compared, because an item can be faster than their clock.
        let has_attributes = |new: &DirectoryAttributes| {
            DirectoryAttributes::read(path).is_ok_and(|found| found == *new)
        };
        is_unchanged(old, now) && self.attributes.as_ref().is_none_or(has_attributes)
    }

    /// Has the finished item's files stored, and returns what is missing or left behind.
    /// `relocated` are the paths that the caller gave as absolute ones.
    pub fn collect(
        &mut self,
        exit: &mut ItemExit,
        relocated: &[PathBuf],
    ) -> io::Result<Vec<Incident>> {
        let mut incidents = Vec::new();
        if let Some(outbox) = &self.outbox {
            incidents = self.store(outbox, exit)?;
            outbox.set_pending(PendingItem::default())?;
        }
        // An error here must not cost the item's result. The next reset reports it.
        self.changes = self.find_changes().ok();
        let everything = [self.path.to_owned()];
        let changed = self.changes.as_ref().map_or(&everything[..], |changes| &changes.changed);
        let tops = changed.iter().filter(|path| self.may_hold_results(path));
        let uncollected = tops.flat_map(|top| self.list_uncollected(top.clone()));
        // Without `--collect`, either everything is kept or the user has asked to keep nothing.
        if self.patterns.is_explicit() {
            incidents.extend(stray_files::describe_uncollected(uncollected));
        }
        incidents.extend(self.check_relocated(relocated));
        incidents.extend(self.check_parent());
        Ok(incidents)
    }

    /// Returns whether `path` is in the item's directory, and neither a link nor part of a cache.
    fn may_hold_results(&self, path: &Path) -> bool {
        let mut inside = path.ancestors().take_while(|ancestor| *ancestor != self.path);
        path.starts_with(self.path) && !path.is_symlink() && !inside.any(stray_files::is_cache)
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
        let entries = walk_tree(self.parent).min_depth(1).max_depth(1).into_iter().flatten();
        let stray = entries
            .filter(|entry| !entry.file_name().as_bytes().starts_with(b"."))
            .find(|entry| entry.path() != self.path && !stray_files::is_cache(entry.path()))?;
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
            self.pristine
                .get(self.path.join(path).as_os_str())
                .is_none_or(|old| !is_unchanged(old, now))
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
                && self.pristine.get(entry.path().as_os_str()).copied().map(summarize)
                    != read_stamp(entry.path()).ok().map(summarize)
        };
        // Resolve symbolic links, because `pristine` is keyed by real paths.
        let resolved = top.canonicalize().ok().filter(|real| real.starts_with(self.path));
        let entries = walk_tree(resolved.unwrap_or(top)).into_iter();
        let candidates = entries
            .filter_entry(|entry| entry.depth() == 0 || !stray_files::is_cache(entry.path()))
            .flatten();
        candidates.filter(is_written).filter_map(|entry| {
            let path = entry.path().strip_prefix(self.path).ok()?;
            let is_collected = self.patterns.is_explicit() && self.patterns.matches(path);
            (!is_collected).then(|| path.to_owned())
        })
    }
}

/// Compares two stamps. A directory is unchanged if its mode is, whatever happened to its contents.
fn is_unchanged(old: &Stamp, now: &Stamp) -> bool {
    old == now || (is_directory(now) && old.mode == now.mode)
}

fn is_directory(stamp: &Stamp) -> bool {
    stamp.mode & libc::S_IFMT == libc::S_IFDIR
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

/// Returns the entries of a directory. Relative names spare the kernel a walk of each path.
fn list_stamps(path: &Path) -> io::Result<Vec<(PathBuf, Stamp)>> {
    let directory = File::open(path)?;
    let mut stamps = Vec::new();
    for entry in Dir::read_from(&directory)? {
        let entry = entry?;
        let name = OsStr::from_bytes(entry.file_name().to_bytes());
        if name != "." && name != ".." {
            let stat = statat(&directory, entry.file_name(), AtFlags::SYMLINK_NOFOLLOW)?;
            stamps.push((path.join(name), stat.into()));
        }
    }
    Ok(stamps)
}

fn read_stamp(path: &Path) -> io::Result<Stamp> {
    rustix::fs::lstat(path).map(Stamp::from).map_err(|error| add_path(path)(error.into()))
}
