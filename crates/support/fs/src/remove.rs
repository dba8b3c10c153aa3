//! Removes untrusted directory trees.
//!
//! Stack use and open files are bounded at any depth.

use std::{
    ffi::{CStr, CString, OsStr},
    fs, io,
    mem::{MaybeUninit, take},
    os::{
        fd::{AsRawFd, OwnedFd},
        unix::ffi::OsStrExt,
    },
    path::Path,
};

use rustix::{
    fs::{
        AtFlags, CWD, FileType, Mode, OFlags, RawDir, ResolveFlags, SeekFrom, fstat, openat2, seek,
        tell, unlinkat,
    },
    io::Errno,
};

use crate::btrfs;

/// The recursion limit. Deeper levels are handled iteratively, by reopening parents through `..`.
const MAX_DEPTH: usize = 32;
/// Buffer size for reading directory entries.
const LISTING_BYTES: usize = 4 << 10;

/// Removes `path` and its contents without following symbolic links or crossing mount points.
///
/// # Errors
///
/// Returns `NotFound` if `path` does not exist. Otherwise returns the first failure, with the path
/// of the entry.
pub fn remove_tree(path: &Path) -> io::Result<()> {
    let missing_name = || {
        io::Error::new(
            io::ErrorKind::InvalidInput,
            format!("cannot remove {}: the path has no file name", path.display()),
        )
    };
    let name = CString::new(path.file_name().ok_or_else(missing_name)?.as_bytes())?;
    let parent =
        path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let parent = rustix::fs::open(
        parent,
        OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC,
        Mode::empty(),
    )?;
    let root = match open_subdirectory(&parent, &name) {
        Err(Errno::NOTDIR | Errno::LOOP) => {
            return unlink(&parent, &name, AtFlags::empty())
                .map_err(|error| build_path_error(&parent, &name, error));
        }
        // This case is common, so skip the costly path lookup for the error message.
        Err(Errno::NOENT) => return Err(Errno::NOENT.into()),
        opened => opened.map_err(|error| build_path_error(&parent, &name, error))?,
    };
    let mut remover = TreeRemover { first_error: None };
    remover.clear(&root, 0, &mut [MaybeUninit::uninit(); LISTING_BYTES]);
    remover.record(unlink(&parent, &name, AtFlags::REMOVEDIR), &parent, &name);
    remover.first_error.map_or(Ok(()), Err)
}

/// Like [`remove_tree`], but also removes the caller's directories that lack permissions.
/// `path` must be canonical.
///
/// # Errors
///
/// See [`remove_tree`].
pub fn remove_own_tree(path: &Path) -> io::Result<()> {
    let mut pending = match remove_tree(path) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => vec![path.to_owned()],
        result => return result,
    };
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    while let Some(next) = pending.pop() {
        if let Ok(directory) = openat2(CWD, &next, flags, Mode::empty(), ResolveFlags::NO_SYMLINKS)
        {
            let opened = format!("/proc/self/fd/{}", directory.as_raw_fd());
            if rustix::fs::chmod(opened.as_str(), Mode::RWXU).is_ok() {
                pending.extend(
                    fs::read_dir(opened)?.flatten().map(|entry| next.join(entry.file_name())),
                );
            }
        }
    }
    remove_tree(path)
}

struct TreeRemover {
    /// Later errors are usually consequences of the first.
    first_error: Option<io::Error>,
}

impl TreeRemover {
    /// Removes as many entries as possible.
    fn clear(&mut self, directory: &OwnedFd, depth: usize, listing: &mut [MaybeUninit<u8>]) {
        loop {
            let entries = match read_entries(directory, listing) {
                Ok(Some(entries)) => entries,
                Ok(None) => return,
                Err(error) => return self.record(Err(error), directory, c"."),
            };
            for (file_type, name) in &entries {
                match file_type {
                    // Some filesystems do not report file types.
                    FileType::Directory | FileType::Unknown => {
                        self.remove(directory, name, depth + 1, listing)
                    }
                    _ => self.record(unlink(directory, name, AtFlags::empty()), directory, name),
                }
            }
        }
    }

    fn remove(
        &mut self,
        parent: &OwnedFd,
        name: &CStr,
        depth: usize,
        listing: &mut [MaybeUninit<u8>],
    ) {
        let removed = match open_subdirectory(parent, name) {
            Ok(directory) => {
                if depth < MAX_DEPTH {
                    self.clear(&directory, depth, listing);
                } else if let Err(error) = clear_iteratively(directory, listing) {
                    self.first_error.get_or_insert(error);
                }
                unlink(parent, name, AtFlags::REMOVEDIR)
            }
            Err(Errno::NOTDIR | Errno::LOOP) => unlink(parent, name, AtFlags::empty()),
            Err(error) => Err(error),
        };
        self.record(removed, parent, name);
    }

    fn record(&mut self, result: Result<(), Errno>, parent: &OwnedFd, name: &CStr) {
        match result {
            // Another process already removed it.
            Ok(()) | Err(Errno::NOENT) => {}
            Err(error) => {
                self.first_error.get_or_insert_with(|| build_path_error(parent, name, error));
            }
        }
    }
}

/// Empties a directory of any depth with two open files, stopping at the first error.
///
/// Flattening the tree by renaming is not an option, because a container can prevent that with XFS
/// projects or btrfs subvolumes.
fn clear_iteratively(mut directory: OwnedFd, listing: &mut [MaybeUninit<u8>]) -> io::Result<()> {
    let read_file_id =
        |directory: &OwnedFd| fstat(directory).map(|stat| (stat.st_dev, stat.st_ino));
    let modified_error = || io::Error::other("the directory tree was modified during removal");
    let mut ancestors = Vec::new();
    let mut emptied = None;
    let mut is_resumed = false;
    loop {
        if let Some((inner, offset)) = clear_until_nonempty(&directory, listing)? {
            if emptied.take() == Some(read_file_id(&inner)?) {
                return Err(modified_error());
            }
            ancestors.push((read_file_id(&directory)?, offset));
            directory = inner;
            is_resumed = false;
        } else if take(&mut is_resumed) {
            // Rescan, because offsets shift on some filesystems when entries are removed.
            seek(&directory, SeekFrom::Start(0))?;
        } else {
            let Some((parent, offset)) = ancestors.pop() else { return Ok(()) };
            emptied = Some(read_file_id(&directory)?);
            directory = open_subdirectory(&directory, c"..")?;
            if read_file_id(&directory)? != parent {
                return Err(modified_error());
            }
            // Resume at the saved offset, or ext4 would rescan all emptied blocks for each
            // subdirectory.
            is_resumed = seek(&directory, SeekFrom::Start(offset))? != 0;
        }
    }
}

/// Removes entries up to the first non-empty subdirectory, and returns it with the offset at which
/// to resume.
fn clear_until_nonempty(
    directory: &OwnedFd,
    listing: &mut [MaybeUninit<u8>],
) -> io::Result<Option<(OwnedFd, u64)>> {
    loop {
        let offset = tell(directory)?;
        let Some(entries) = read_entries(directory, listing)
            .map_err(|error| build_path_error(directory, c".", error))?
        else {
            return Ok(None);
        };
        for (_, name) in &entries {
            let removed = match unlink(directory, name, AtFlags::empty()) {
                Err(Errno::ISDIR) => unlink(directory, name, AtFlags::REMOVEDIR),
                removed => removed,
            };
            match removed {
                Ok(()) | Err(Errno::NOENT) => {}
                Err(Errno::NOTEMPTY) => {
                    return open_subdirectory(directory, name)
                        .map(|inner| Some((inner, offset)))
                        .map_err(|error| build_path_error(directory, name, error));
                }
                Err(error) => return Err(build_path_error(directory, name, error)),
            }
        }
    }
}

fn build_path_error(parent: &OwnedFd, name: &CStr, error: Errno) -> io::Error {
    let parent = fs::read_link(format!("/proc/self/fd/{}", parent.as_raw_fd())).unwrap_or_default();
    let path = parent.join(OsStr::from_bytes(name.to_bytes()));
    let reason = if error == Errno::BUSY {
        "something is mounted there".to_owned()
    } else {
        error.to_string()
    };
    io::Error::new(io::Error::from(error).kind(), format!("{}: {reason}", path.display()))
}

/// Opens a child directory. Returns `EBUSY` for a mount point.
fn open_subdirectory(parent: &OwnedFd, name: &CStr) -> Result<OwnedFd, Errno> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    match openat2(parent, name, flags, Mode::empty(), ResolveFlags::NO_XDEV) {
        // This also detects bind mounts of the same filesystem, unlike comparing device numbers.
        Err(Errno::XDEV) => Err(Errno::BUSY),
        result => result,
    }
}

fn unlink(parent: &OwnedFd, name: &CStr, flags: AtFlags) -> Result<(), Errno> {
    let unlink = || unlinkat(parent, name, flags);
    match unlink() {
        // Any user can create a read-only btrfs subvolume. Entries below it that already failed
        // are removed by the next call to `remove_tree`.
        Err(Errno::ROFS) if btrfs::make_writable(parent).is_ok() => unlink(),
        result => result,
    }
}

/// Reads one buffer of entries, omitting `.` and `..`. Returns `None` at the end of the directory.
fn read_entries(
    directory: &OwnedFd,
    buffer: &mut [MaybeUninit<u8>],
) -> Result<Option<Vec<(FileType, CString)>>, Errno> {
    let mut reader = RawDir::new(directory, buffer);
    let mut entries = Vec::new();
    while let Some(entry) = reader.next().transpose()? {
        if !matches!(entry.file_name().to_bytes(), b"." | b"..") {
            entries.push((entry.file_type(), entry.file_name().to_owned()));
        }
        if reader.is_buffer_empty() {
            return Ok(Some(entries));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::os::unix::fs::symlink;

    use rustix::mount::{UnmountFlags, mount_bind, unmount};

    use super::*;

    /// Creates nested directories a hundred levels at a time, to stay below `PATH_MAX`.
    fn create_nested_directories(tree: &Path, levels: usize) {
        let next = tree.with_extension("next");
        let innermost = next.join("d/".repeat(99));
        fs::create_dir(tree).unwrap();
        for _ in 0..levels / 100 {
            fs::create_dir_all(&innermost).unwrap();
            fs::write(innermost.join("file"), "x").unwrap();
            fs::rename(tree, innermost.join("d")).unwrap();
            fs::rename(&next, tree).unwrap();
        }
    }

    #[test]
    fn removes_tree_deeper_than_recursion_limit() {
        let root = tempfile::tempdir().unwrap();
        let tree = root.path().join("tree");
        create_nested_directories(&tree, 500);
        // Add more than one buffer of entries below the recursion limit.
        for name in 1..=500 {
            fs::create_dir_all(tree.join(format!("{}{name}/inside", "d/".repeat(2 * MAX_DEPTH))))
                .unwrap();
        }
        remove_tree(&tree).unwrap();
        assert!(!tree.exists());
    }

    #[test]
    fn links_are_removed_and_not_followed() {
        let root = tempfile::tempdir().unwrap();
        let in_root = |name: &str| root.path().join(name);
        fs::create_dir_all(in_root("outside")).unwrap();
        fs::write(in_root("outside/kept"), "x").unwrap();
        fs::create_dir_all(in_root("tree/a/b")).unwrap();
        fs::write(in_root("tree/a/b/file"), "x").unwrap();
        symlink(in_root("outside"), in_root("tree/a/link")).unwrap();
        symlink(in_root("outside"), in_root("link")).unwrap();
        remove_tree(&in_root("link")).unwrap();
        remove_tree(&in_root("tree")).unwrap();
        assert!(
            fs::symlink_metadata(in_root("link")).is_err()
                && !in_root("tree").exists()
                && in_root("outside/kept").exists()
        );
        for missing in ["tree", "no/tree"] {
            assert_eq!(remove_tree(&in_root(missing)).unwrap_err().kind(), io::ErrorKind::NotFound);
        }
    }

    #[test]
    #[ignore = "requires root"]
    fn does_not_cross_mount_points() {
        let root = tempfile::tempdir().unwrap();
        let root = fs::canonicalize(root.path()).unwrap();
        let in_root = |name: &str| root.join(name);
        for directory in ["outside", "tree/a/mounted", "tree/b/c"] {
            fs::create_dir_all(in_root(directory)).unwrap();
        }
        fs::write(in_root("outside/kept"), "x").unwrap();
        let mount_point = in_root("tree/a/mounted");
        // A bind mount has the same device number as its parent.
        mount_bind(in_root("outside"), &mount_point).unwrap();
        let errors = [remove_tree(&in_root("tree")), remove_tree(&mount_point)]
            .map(|result| result.map_err(|error| error.to_string()));
        unmount(&mount_point, UnmountFlags::DETACH).unwrap();
        let expected = format!("{}: something is mounted there", mount_point.display());
        assert_eq!(errors, [Err(expected.clone()), Err(expected)]);
        assert!(in_root("outside/kept").exists() && !in_root("tree/b").exists());
        remove_tree(&in_root("tree")).unwrap();
        assert!(!in_root("tree").exists());
    }
}
