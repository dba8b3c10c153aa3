//! Moves downloaded files from a temporary directory to their places. Everything here blocks.
//!
//! A file gets its name only when it is whole. Nothing is replaced, and no symbolic link is
//! followed, even if the directory changes meanwhile.

use std::{
    ffi::OsStr,
    fs::{self, File, Permissions},
    io::{self, BufRead, BufReader, ErrorKind, Write},
    os::{
        fd::{AsRawFd, OwnedFd},
        unix::fs::{PermissionsExt, symlink},
    },
    path::{Path, PathBuf},
    sync::Arc,
};

use piecework_explain::text::format_bytes;
use piecework_snapshot::{Entry, Kind, Snapshot};
use rustix::{
    fs::{CWD, Mode, OFlags, RenameFlags, mkdirat, openat, renameat_with, statvfs},
    io::Errno,
};
use tempfile::{NamedTempFile, TempDir};

use super::PartialDirectory;

/// A temporary directory within the destination. Dropping it removes it.
pub(super) struct Staging {
    /// Where the snapshot is to be restored.
    pub files: PathBuf,
    /// Corresponds to the destination, and contains `files`.
    root: TempDir,
    destination: OwnedFd,
    /// The permission bits that the umask leaves.
    allowed_mode: u32,
    partial: Arc<PartialDirectory>,
}

impl Staging {
    /// Fails if `destination`, which contains `partial`, has no room for `bytes`. `umask` replaces
    /// that of the process. The snapshot belongs in the relative directory `prefix`.
    pub fn create(
        partial: Arc<PartialDirectory>,
        destination: &Path,
        prefix: &Path,
        bytes: u64,
        umask: Option<u32>,
    ) -> io::Result<Self> {
        // Some network filesystems report no size.
        if statvfs(destination).is_ok_and(|disk| {
            disk.f_blocks > 0 && disk.f_bfree.saturating_mul(disk.f_frsize) < bytes
        }) {
            return Err(io::Error::other(format!("no room for {}", format_bytes(bytes))));
        }
        let root = partial.create_child()?;
        let files = PathBuf::from_iter(root.path().iter().chain(prefix));
        fs::create_dir_all(&files)?;
        let default_mode = files.metadata()?.permissions().mode();
        Ok(Self {
            allowed_mode: umask.map_or(default_mode, |mask| !mask) & 0o777,
            destination: File::open(destination)?.into(),
            files,
            root,
            partial,
        })
    }

    /// Applies the umask to the restored files, and syncs them. An empty file is always whole.
    pub fn seal(&self, snapshot: &Snapshot) -> io::Result<()> {
        let mut written = Vec::new();
        for entry in snapshot.entries().iter().filter(|entry| entry.content().is_some()) {
            let path = self.files.join(&entry.path);
            let mode = (entry.mode & self.allowed_mode) | 0o400;
            if mode != entry.mode {
                fs::set_permissions(&path, Permissions::from_mode(mode))?;
            }
            written.extend((entry.size() > 0).then_some(path));
        }
        self.partial.sync(&written)
    }

    /// Moves a sealed file or link to the relative `path`, unless an equal one is there. Returns
    /// `false` if something else has that path, or if a parent is not a real directory.
    pub fn move_to(&self, entry: &Entry, path: &Path) -> io::Result<bool> {
        let parent = match self.create_directories(path.parent().unwrap_or(path)) {
            Err(error) if error.kind() == ErrorKind::NotADirectory => return Ok(false),
            parent => parent?,
        };
        let target = locate(&parent).join(path.file_name().unwrap_or_default());
        let source = self.files.join(&entry.path);
        let created = match &entry.kind {
            Kind::Link(link) => symlink(link, &target),
            _ => move_file(&source, &target),
        };
        match (created, &entry.kind) {
            (Ok(()), _) => Ok(true),
            (Err(error), _) if error.kind() != ErrorKind::AlreadyExists => Err(error),
            (_, Kind::Link(link)) => Ok(target.read_link().is_ok_and(|found| found == *link)),
            _ => Ok(target.symlink_metadata()?.is_file()
                && have_same_bytes(&source, &target).unwrap_or(false)),
        }
    }

    /// Moves a file or link to `area/item`, and returns its new relative path.
    pub fn set_aside(&self, entry: &Entry, area: &str, item: &str) -> io::Result<PathBuf> {
        let directory = self.create_directories(Path::new(area))?;
        ignore_contents(&locate(&directory))?;
        let path = Path::new(area).join(item).join(&entry.path);
        if self.move_to(entry, &path)? {
            return Ok(path);
        }
        Err(io::Error::other(format!("{} exists and differs", path.display())))
    }

    /// Creates the relative `path` and its parents, with their modes in the snapshot.
    pub fn create_directories(&self, path: &Path) -> io::Result<OwnedFd> {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let mut directory = self.destination.try_clone()?;
        let mut staged = self.root.path().to_owned();
        for name in path {
            staged.push(name);
            let original = staged.symlink_metadata().ok().filter(fs::Metadata::is_dir);
            let mode = original.map_or(0o777, |found| found.permissions().mode());
            let mode = mode & self.allowed_mode;
            let is_new = match mkdirat(&directory, name, Mode::from_raw_mode(mode)) {
                Ok(()) => true,
                Err(Errno::EXIST) => false,
                Err(error) => return Err(error.into()),
            };
            directory = openat(&directory, name, flags, Mode::empty())?;
            let current = rustix::fs::fstat(&directory)?.st_mode;
            if is_new && current & mode != mode {
                // The umask of this process is stricter than the user's. FAT has no modes to set.
                let _ =
                    fs::set_permissions(locate(&directory), Permissions::from_mode(current | mode));
            }
        }
        Ok(directory)
    }
}

/// Returns a path that leads to `directory` for as long as it is open.
fn locate(directory: &OwnedFd) -> PathBuf {
    format!("/proc/self/fd/{}", directory.as_raw_fd()).into()
}

/// Keeps a directory out of commits and uploads.
pub(super) fn ignore_contents(directory: &Path) -> io::Result<()> {
    match File::create_new(directory.join(".gitignore")) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        file => file?.write_all(b"*\n"),
    }
}

/// Moves a synced file. Fails with [`ErrorKind::AlreadyExists`] instead of replacing `target`.
pub fn move_file(source: &Path, target: &Path) -> io::Result<()> {
    match renameat_with(CWD, source, CWD, target, RenameFlags::NOREPLACE) {
        // NFS does not support the flag.
        Err(Errno::INVAL) => fs::hard_link(source, target),
        Err(Errno::XDEV) if target.symlink_metadata().is_ok() => Err(Errno::EXIST.into()),
        Err(Errno::XDEV) => {
            let directory = PartialDirectory::create(target.parent().unwrap_or(target))?;
            let mut copy = NamedTempFile::new_in(directory.path())?;
            io::copy(&mut File::open(source)?, copy.as_file_mut())?;
            copy.as_file().set_permissions(source.metadata()?.permissions())?;
            copy.as_file().sync_data()?;
            copy.persist_noclobber(target).map(drop).map_err(io::Error::from)
        }
        moved => Ok(moved?),
    }
}

/// Returns whether `path` has a component that some filesystem takes for `.git`.
pub(crate) fn enters_git(path: &Path) -> bool {
    path.iter()
        .map(OsStr::to_string_lossy)
        .any(|name| matches!(name.to_lowercase().trim_end_matches(['.', ' ']), ".git" | "git~1"))
}

/// Compares two files.
pub fn have_same_bytes(left: &Path, right: &Path) -> io::Result<bool> {
    let mut left = BufReader::new(File::open(left)?);
    let mut right = BufReader::new(File::open(right)?);
    loop {
        let a = left.fill_buf()?;
        let b = right.fill_buf()?;
        let length = a.len().min(b.len());
        if length == 0 || a[..length] != b[..length] {
            return Ok(a == b);
        }
        left.consume(length);
        right.consume(length);
    }
}
