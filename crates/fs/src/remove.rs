//! Removes a directory with all that is in it, whatever a container has made of it.
//!
//! In: a path. Out: nothing is there any more, or the first thing that would not go, by name.
//! Never: follows a link; empties what is mounted somewhere below; takes more stack or open files where a tree is deeper, as
//! `std::fs::remove_dir_all` does: some thousand levels, made in no time, end the whole process.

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
    fs::{AtFlags, FileType, Mode, OFlags, RawDir, ResolveFlags, SeekFrom, fstat, openat2, seek, tell, unlinkat},
    io::Errno,
};

use crate::btrfs;

/// Directories within each other that stay open while they are emptied. From deeper ones the way back is `..`, and they are read again.
const MAX_DEPTH: usize = 32;
/// Bytes of entries that are read at a time.
const LISTING_BYTES: usize = 4 << 10;

/// Removes what is at the path; of a link, the link. `NotFound`: nothing is there.
pub fn remove_tree(path: &Path) -> io::Result<()> {
    let nameless = || io::Error::new(io::ErrorKind::InvalidInput, format!("{} cannot be removed: it has no name", path.display()));
    let name = CString::new(path.file_name().ok_or_else(nameless)?.as_bytes())?;
    let above = path.parent().filter(|above| !above.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let above = rustix::fs::open(above, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
    let top = match open(&above, &name) {
        Err(Errno::NOTDIR | Errno::LOOP) => {
            return unlink(&above, &name, AtFlags::empty()).map_err(|error| failure(&above, &name, error));
        }
        // The usual answer to who only makes sure, and to look up the name would cost more than all else.
        Err(Errno::NOENT) => return Err(Errno::NOENT.into()),
        opened => opened.map_err(|error| failure(&above, &name, error))?,
    };
    let mut removal = Removal { failure: None };
    removal.empty(&top, 0, &mut [MaybeUninit::uninit(); LISTING_BYTES]);
    removal.note(unlink(&above, &name, AtFlags::REMOVEDIR), &above, &name);
    removal.failure.map_or(Ok(()), Err)
}

struct Removal {
    /// The first; others mostly follow from it.
    failure: Option<io::Error>,
}

impl Removal {
    /// Empties a directory as far as it goes.
    fn empty(&mut self, directory: &OwnedFd, depth: usize, listing: &mut [MaybeUninit<u8>]) {
        loop {
            let entries = match read_entries(directory, listing) {
                Ok(Some(entries)) => entries,
                Ok(None) => return,
                Err(error) => return self.note(Err(error), directory, c"."),
            };
            for (file_type, name) in &entries {
                match file_type {
                    // Some filesystems do not report file types.
                    FileType::Directory | FileType::Unknown => self.remove(directory, name, depth + 1, listing),
                    _ => self.note(unlink(directory, name, AtFlags::empty()), directory, name),
                }
            }
        }
    }

    fn remove(&mut self, parent: &OwnedFd, name: &CStr, depth: usize, listing: &mut [MaybeUninit<u8>]) {
        let removed = match open(parent, name) {
            Ok(directory) => {
                if depth < MAX_DEPTH {
                    self.empty(&directory, depth, listing);
                } else if let Err(error) = empty_deep(directory, listing) {
                    self.failure.get_or_insert(error);
                }
                unlink(parent, name, AtFlags::REMOVEDIR)
            }
            Err(Errno::NOTDIR | Errno::LOOP) => unlink(parent, name, AtFlags::empty()),
            Err(error) => Err(error),
        };
        self.note(removed, parent, name);
    }

    fn note(&mut self, result: Result<(), Errno>, parent: &OwnedFd, name: &CStr) {
        match result {
            // Gone is gone, whoever removed it.
            Ok(()) | Err(Errno::NOENT) => {}
            Err(error) => {
                self.failure.get_or_insert_with(|| failure(parent, name, error));
            }
        }
    }
}

/// Empties a directory with two open files, however deep it is, and stops at the first thing that stays. Nothing is moved nearer to the
/// top: a container can forbid that, by projects of XFS or subvolumes of btrfs.
fn empty_deep(mut directory: OwnedFd, listing: &mut [MaybeUninit<u8>]) -> io::Result<()> {
    let identity = |directory: &OwnedFd| fstat(directory).map(|found| (found.st_dev, found.st_ino));
    let changed = || io::Error::other("somebody changes its directories while they are removed");
    let (mut way, mut emptied, mut is_resumed) = (Vec::new(), None, false);
    loop {
        if let Some((inner, place)) = first_not_empty(&directory, listing)? {
            if emptied.take() == Some(identity(&inner)?) {
                return Err(changed());
            }
            way.push((identity(&directory)?, place));
            (directory, is_resumed) = (inner, false);
        } else if take(&mut is_resumed) {
            // On some filesystems places move when entries go.
            seek(&directory, SeekFrom::Start(0))?;
        } else {
            let Some((above, place)) = way.pop() else { return Ok(()) };
            emptied = Some(identity(&directory)?);
            directory = open(&directory, c"..")?;
            if identity(&directory)? != above {
                return Err(changed());
            }
            // ext4 would go through all the blocks that are empty by now, for each directory in a large one.
            is_resumed = seek(&directory, SeekFrom::Start(place))? != 0;
        }
    }
}

/// Removes the entries of a directory up to the first one that has entries itself. Out: that one, and where to read on.
fn first_not_empty(directory: &OwnedFd, listing: &mut [MaybeUninit<u8>]) -> io::Result<Option<(OwnedFd, u64)>> {
    loop {
        let place = tell(directory)?;
        let Some(entries) = read_entries(directory, listing).map_err(|error| failure(directory, c".", error))? else {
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
                    return open(directory, name).map(|inner| Some((inner, place))).map_err(|error| failure(directory, name, error));
                }
                Err(error) => return Err(failure(directory, name, error)),
            }
        }
    }
}

fn failure(parent: &OwnedFd, name: &CStr, error: Errno) -> io::Error {
    let parent = fs::read_link(format!("/proc/self/fd/{}", parent.as_raw_fd())).unwrap_or_default();
    let place = parent.join(OsStr::from_bytes(name.to_bytes()));
    let why = if error == Errno::BUSY { "something is mounted there".to_owned() } else { error.to_string() };
    io::Error::new(io::Error::from(error).kind(), format!("{}: {why}", place.display()))
}

/// Opens a directory right below another one. EBUSY: something is mounted there.
fn open(parent: &OwnedFd, name: &CStr) -> Result<OwnedFd, Errno> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    match openat2(parent, name, flags, Mode::empty(), ResolveFlags::NO_XDEV) {
        // Told of a part of the same filesystem, too, which a comparison of devices would miss.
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
        done => done,
    }
}

/// Reads one buffer of entries, omitting `.` and `..`. Returns `None` at the end of the directory.
fn read_entries(directory: &OwnedFd, buffer: &mut [MaybeUninit<u8>]) -> Result<Option<Vec<(FileType, CString)>>, Errno> {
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

    /// Directories within each other, a hundred at a time: no path is long enough for all.
    fn nest(tree: &Path, levels: usize) {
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
    fn a_tree_of_any_depth_takes_little_stack() {
        let root = tempfile::tempdir().unwrap();
        let tree = root.path().join("tree");
        nest(&tree, 4_000);
        // More than one listing of them, where the way back is `..`.
        for name in 1..=500 {
            fs::create_dir_all(tree.join(format!("{}{name}/inside", "d/".repeat(2 * MAX_DEPTH)))).unwrap();
        }
        let remove = {
            let tree = tree.clone();
            move || remove_tree(&tree)
        };
        // `std::fs::remove_dir_all` takes 160 bytes of it for each level: after some 1,600 it would be full.
        std::thread::Builder::new().stack_size(256 << 10).spawn(remove).unwrap().join().unwrap().unwrap();
        assert!(!tree.exists());
    }

    #[test]
    fn links_are_removed_and_not_followed() {
        let root = tempfile::tempdir().unwrap();
        let at = |name: &str| root.path().join(name);
        fs::create_dir_all(at("outside")).unwrap();
        fs::write(at("outside/kept"), "x").unwrap();
        fs::create_dir_all(at("tree/a/b")).unwrap();
        fs::write(at("tree/a/b/file"), "x").unwrap();
        symlink(at("outside"), at("tree/a/link")).unwrap();
        symlink(at("outside"), at("link")).unwrap();
        remove_tree(&at("link")).unwrap();
        remove_tree(&at("tree")).unwrap();
        assert!(fs::symlink_metadata(at("link")).is_err() && !at("tree").exists() && at("outside/kept").exists());
        for nothing in ["tree", "no/tree"] {
            assert_eq!(remove_tree(&at(nothing)).unwrap_err().kind(), io::ErrorKind::NotFound);
        }
    }

    #[test]
    #[ignore = "requires root"]
    fn what_is_mounted_below_keeps_its_content() {
        let root = tempfile::tempdir().unwrap();
        let root = fs::canonicalize(root.path()).unwrap();
        let at = |name: &str| root.join(name);
        for directory in ["outside", "tree/a/mounted", "tree/b/c"] {
            fs::create_dir_all(at(directory)).unwrap();
        }
        fs::write(at("outside/kept"), "x").unwrap();
        let place = at("tree/a/mounted");
        // Of the same filesystem: its device number tells nothing.
        mount_bind(at("outside"), &place).unwrap();
        let errors = [remove_tree(&at("tree")), remove_tree(&place)].map(|result| result.map_err(|error| error.to_string()));
        unmount(&place, UnmountFlags::DETACH).unwrap();
        let wanted = format!("{}: something is mounted there", place.display());
        assert_eq!(errors, [Err(wanted.clone()), Err(wanted)]);
        assert!(at("outside/kept").exists() && !at("tree/b").exists());
        remove_tree(&at("tree")).unwrap();
        assert!(!at("tree").exists());
    }
}
