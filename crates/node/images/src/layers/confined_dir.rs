//! Resolves untrusted archive paths inside a directory with `openat2`.
//!
//! Directory lookups treat it as `/`, as a container would, so symlinks and `..` stay inside. File
//! lookups that would escape are rejected.

use std::{
    ffi::{OsStr, OsString},
    fs::File,
    os::unix::ffi::OsStrExt,
    path::{Component, Path, PathBuf},
};

use rustix::{
    fd::OwnedFd,
    fs::{self, AtFlags, Mode, OFlags, ResolveFlags},
    io::Errno,
};

use crate::{
    Error,
    limits::{MAX_LINKS, MAX_PATH_BYTES},
};

/// An open directory that confines path resolution.
#[derive(Debug)]
pub struct ConfinedDir {
    root: OwnedFd,
}

/// The result of `ConfinedDir::create_dir_all`.
#[derive(Debug)]
pub struct ResolvedDir {
    pub directory: OwnedFd,
    /// The symlink-free path. Empty if the directory already existed.
    pub path: PathBuf,
    /// How many trailing components of `path` were created.
    pub created: usize,
}

/// An archive path split into parent and file name, or `None` for the root.
pub type SplitPath = Option<(PathBuf, OsString)>;

impl ConfinedDir {
    /// Opens `root`.
    ///
    /// # Errors
    ///
    /// Fails if it is not an accessible directory.
    pub fn open(root: &Path) -> Result<Self, Error> {
        let root = fs::open(root, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())
            .map_err(|e| Error::io(format!("open {}", root.display()), e.into()))?;
        Ok(Self { root })
    }

    fn open_at(&self, path: &Path, flags: OFlags, resolve: ResolveFlags) -> Result<OwnedFd, Errno> {
        loop {
            match fs::openat2(
                &self.root,
                path,
                flags | OFlags::CLOEXEC,
                Mode::empty(),
                resolve | ResolveFlags::NO_MAGICLINKS,
            ) {
                // A concurrent rename or mount kept the kernel from verifying a `..`, so retry.
                Err(Errno::AGAIN) => {}
                opened => return opened,
            }
        }
    }

    /// Opens a directory, resolving `path` as a container with this root would.
    ///
    /// # Errors
    ///
    /// Returns the error from `openat2`.
    pub fn open_dir(&self, path: &Path) -> Result<OwnedFd, Errno> {
        let path = if path.as_os_str().is_empty() { Path::new(".") } else { path };
        self.open_at(path, OFlags::DIRECTORY, ResolveFlags::IN_ROOT)
    }

    /// Opens a directory, creating missing components and symlink targets with mode 0755.
    ///
    /// # Errors
    ///
    /// Returns `ELOOP` for too many symlinks, `ENOTDIR` for a non-directory component, or the error
    /// of a failed system call.
    pub fn create_dir_all(&self, path: &Path) -> Result<ResolvedDir, Errno> {
        match self.open_dir(path) {
            Err(Errno::NOENT) => {}
            result => {
                return result.map(|directory| ResolvedDir {
                    directory,
                    path: PathBuf::new(),
                    created: 0,
                });
            }
        }
        let mut resolved = ResolvedDir {
            directory: self.open_dir(Path::new(""))?,
            path: PathBuf::new(),
            created: 0,
        };
        let mut rest = to_component_stack(path);
        let mut links = 0;
        while let Some(part) = rest.pop() {
            if part.as_os_str() == ".." {
                resolved.path.pop();
                resolved.created = resolved.created.saturating_sub(1);
                resolved.directory = self.open_dir(&resolved.path)?;
                continue;
            }
            let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            match fs::openat(&resolved.directory, &part, flags, Mode::empty()) {
                Ok(directory) => {
                    resolved.directory = directory;
                    resolved.path.push(part);
                }
                Err(Errno::NOENT) => {
                    let mode = Mode::from_raw_mode(0o755);
                    fs::mkdirat(&resolved.directory, &part, mode)?;
                    // Override the umask.
                    fs::chmodat(&resolved.directory, &part, mode, AtFlags::empty())?;
                    resolved.created += 1;
                    rest.push(part);
                }
                Err(Errno::NOTDIR | Errno::LOOP) => {
                    let target = fs::readlinkat(&resolved.directory, &part, Vec::<u8>::new())
                        .map_err(|_| Errno::NOTDIR)?;
                    links += 1;
                    if links > MAX_LINKS {
                        return Err(Errno::LOOP);
                    }
                    let target = Path::new(OsStr::from_bytes(target.as_bytes()));
                    if target.is_absolute() {
                        resolved.path = PathBuf::new();
                        resolved.directory = self.open_dir(&resolved.path)?;
                    }
                    rest.extend(to_component_stack(target));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(resolved)
    }

    /// Opens a regular file for reading.
    ///
    /// # Errors
    ///
    /// Fails if the path is missing, escapes the root or is not a regular file.
    pub fn open_file(&self, path: &Path) -> Result<File, Errno> {
        // NONBLOCK: a fifo in place of the file must not hang us.
        let file = File::from(self.open_at(
            path,
            OFlags::RDONLY | OFlags::NONBLOCK,
            ResolveFlags::BENEATH,
        )?);
        match file.metadata() {
            Ok(metadata) if metadata.is_file() => Ok(file),
            Ok(metadata) if metadata.is_dir() => Err(Errno::ISDIR),
            _ => Err(Errno::INVAL),
        }
    }
}

/// Returns the components in reverse order, for use as a stack.
fn to_component_stack(path: &Path) -> Vec<OsString> {
    let is_relevant =
        |part: &Component<'_>| matches!(part, Component::Normal(_) | Component::ParentDir);
    path.components()
        .rev()
        .filter(is_relevant)
        .map(|part| part.as_os_str().to_os_string())
        .collect()
}

/// Normalizes an archive path relative to the root and splits it. As in containerd, `..` at the
/// root has no effect.
///
/// # Errors
///
/// Fails if the path is too long or contains a NUL byte.
pub fn split_path(path: &Path) -> Result<SplitPath, Error> {
    let invalid =
        |reason: &str| Error::Invalid(format!("invalid archive entry {path:?}: {reason}"));
    if path.as_os_str().len() > MAX_PATH_BYTES {
        return Err(Error::Invalid(format!(
            "an archive entry has a path of more than {MAX_PATH_BYTES} bytes"
        )));
    }
    if path.as_os_str().as_bytes().contains(&0) {
        return Err(invalid("the path contains a NUL byte"));
    }
    let mut clean = PathBuf::new();
    for component in path.components() {
        match component {
            Component::CurDir | Component::RootDir | Component::Prefix(_) => {}
            Component::Normal(part) => clean.push(part),
            Component::ParentDir => {
                clean.pop();
            }
        }
    }
    let Some(name) = clean.file_name().map(OsStr::to_os_string) else { return Ok(None) };
    clean.pop();
    Ok(Some((clean, name)))
}

/// Converts a failed operation on an archive path to a user-facing error.
pub fn build_path_error(path: &Path, operation: &str, error: Errno) -> Error {
    match error {
        Errno::XDEV => {
            Error::Invalid(format!("archive entry {path:?} follows a link that leaves the root"))
        }
        Errno::LOOP => {
            Error::Invalid(format!("archive entry {path:?} has a symlink loop in its path"))
        }
        Errno::NOTDIR => {
            Error::Invalid(format!("a parent of archive entry {path:?} is not a directory"))
        }
        other => Error::io(format!("{operation} {}", path.display()), other.into()),
    }
}
