//! A directory as a jail: every path given by an archive is resolved below it by the kernel (`openat2`).
//!
//! In: a directory and relative paths of unknown origin. Out: file descriptors below the directory.
//! Never: follows a link or `..` out of it. On the way to a directory they lead to a place inside, as they would in a container; a file
//! behind such a link is refused.

use crate::{
    Error,
    limits::{MAX_LINKS, MAX_PATH_BYTES},
};
use rustix::{
    fd::OwnedFd,
    fs::{self, AtFlags, Mode, OFlags, ResolveFlags},
    io::Errno,
};
use std::{
    ffi::{OsStr, OsString},
    fs::File,
    os::unix::ffi::OsStrExt,
    path::{Component, Path, PathBuf},
};

/// An open directory below which everything happens.
#[derive(Debug)]
pub struct Beneath {
    root: OwnedFd,
}

/// The directory of an entry, and what had to be made for it.
#[derive(Debug)]
pub struct Place {
    pub directory: OwnedFd,
    /// Where it is, without links. Empty when nothing had to be made.
    pub path: PathBuf,
    /// So many of the last parts of `path` are new.
    pub made: usize,
}

/// A path of an archive split into its directory and its last component; None for the root itself.
pub type Split = Option<(PathBuf, OsString)>;

impl Beneath {
    pub fn open(root: &Path) -> Result<Self, Error> {
        let root = fs::open(root, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())
            .map_err(|e| Error::io(format!("open {}", root.display()), e.into()))?;
        Ok(Self { root })
    }

    fn open_at(&self, path: &Path, flags: OFlags, resolve: ResolveFlags) -> Result<OwnedFd, Errno> {
        loop {
            match fs::openat2(&self.root, path, flags | OFlags::CLOEXEC, Mode::empty(), resolve | ResolveFlags::NO_MAGICLINKS) {
                // Something was renamed or mounted on this machine just now, and the kernel is not sure any more where a `..` leads.
                Err(Errno::AGAIN) => {}
                opened => return opened,
            }
        }
    }

    /// The directory `path` as a container with this root would find it.
    pub fn directory(&self, path: &Path) -> Result<OwnedFd, Errno> {
        let path = if path.as_os_str().is_empty() { Path::new(".") } else { path };
        self.open_at(path, OFlags::DIRECTORY, ResolveFlags::IN_ROOT)
    }

    /// The directory `path`; missing parts are made with mode 0755, also those that a link points at.
    pub fn make_directory(&self, path: &Path) -> Result<Place, Errno> {
        match self.directory(path) {
            Err(Errno::NOENT) => {}
            found => return found.map(|directory| Place { directory, path: PathBuf::new(), made: 0 }),
        }
        let mut place = Place { directory: self.directory(Path::new(""))?, path: PathBuf::new(), made: 0 };
        let (mut rest, mut links) = (parts(path), 0);
        while let Some(part) = rest.pop() {
            if part.as_os_str() == ".." {
                place.path.pop();
                place.made = place.made.saturating_sub(1);
                place.directory = self.directory(&place.path)?;
                continue;
            }
            let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            match fs::openat(&place.directory, &part, flags, Mode::empty()) {
                Ok(directory) => {
                    place.directory = directory;
                    place.path.push(part);
                }
                Err(Errno::NOENT) => {
                    let mode = Mode::from_raw_mode(0o755);
                    fs::mkdirat(&place.directory, &part, mode)?;
                    // The umask must not narrow it.
                    fs::chmodat(&place.directory, &part, mode, AtFlags::empty())?;
                    place.made += 1;
                    rest.push(part);
                }
                Err(Errno::NOTDIR | Errno::LOOP) => {
                    let target = fs::readlinkat(&place.directory, &part, Vec::<u8>::new()).map_err(|_| Errno::NOTDIR)?;
                    links += 1;
                    if links > MAX_LINKS {
                        return Err(Errno::LOOP);
                    }
                    let target = Path::new(OsStr::from_bytes(target.as_bytes()));
                    if target.is_absolute() {
                        place.path = PathBuf::new();
                        place.directory = self.directory(&place.path)?;
                    }
                    rest.extend(parts(target));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(place)
    }

    /// A regular file for reading.
    pub fn file(&self, path: &Path) -> Result<File, Errno> {
        // NONBLOCK: a fifo in place of the file must not hang us.
        let file = File::from(self.open_at(path, OFlags::RDONLY | OFlags::NONBLOCK, ResolveFlags::BENEATH)?);
        match file.metadata() {
            Ok(metadata) if metadata.is_file() => Ok(file),
            Ok(metadata) if metadata.is_dir() => Err(Errno::ISDIR),
            _ => Err(Errno::INVAL),
        }
    }
}

/// The parts of a path in the order in which `pop` should give them.
fn parts(path: &Path) -> Vec<OsString> {
    let matters = |part: &Component<'_>| matches!(part, Component::Normal(_) | Component::ParentDir);
    path.components().rev().filter(matters).map(|part| part.as_os_str().to_os_string()).collect()
}

/// Takes an archive's path apart: from its root, whether it says so or not. Over-long paths are refused.
/// As in containerd, `..` at the root stays there.
pub fn split(path: &Path) -> Result<Split, Error> {
    let refuse = |why: &str| Error::Invalid(format!("the archive has the entry {path:?}, {why}; it is refused"));
    if path.as_os_str().len() > MAX_PATH_BYTES {
        return Err(Error::Invalid(format!("the archive has an entry with a path of more than {MAX_PATH_BYTES} bytes; it is refused")));
    }
    if path.as_os_str().as_bytes().contains(&0) {
        return Err(refuse("which contains a NUL byte"));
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

/// What a failed resolution means to the user.
pub fn explain(path: &Path, doing: &str, error: Errno) -> Error {
    match error {
        Errno::XDEV => Error::Invalid(format!("the archive's entry {path:?} goes through a link that leaves the root; it is refused")),
        Errno::LOOP => Error::Invalid(format!("the archive's entry {path:?} goes through a loop of links; it is refused")),
        Errno::NOTDIR => {
            Error::Invalid(format!("the archive's entry {path:?} lies below something that is not a directory; it is refused"))
        }
        other => Error::io(format!("{doing} {}", path.display()), other.into()),
    }
}
