//! Removes a directory with all that is in it, whatever a container has made of it.
//!
//! In: a path. Out: nothing is there any more, or the first thing that would not go, by name.
//! Never: follows a link; empties what is mounted somewhere below; takes more stack or open files where a tree is deeper, as
//! `std::fs::remove_dir_all` does: some thousand levels, made in no time, end the whole process.

use std::{
    ffi::{CStr, CString, OsStr},
    fs::{self, OpenOptions},
    io,
    mem::{offset_of, take},
    os::{
        fd::{AsRawFd, FromRawFd, OwnedFd},
        unix::{ffi::OsStrExt, fs::OpenOptionsExt},
    },
    path::Path,
};

use nix::{
    errno::Errno,
    fcntl::{OFlag, OpenHow, ResolveFlag, openat2},
    sys::stat::fstat,
    unistd::{UnlinkatFlags, Whence, lseek, unlinkat},
};

/// Directories within each other that stay open while they are emptied. From deeper ones the way back is `..`, and they are read again.
const MAX_DEPTH: usize = 32;
/// Bytes of entries that are read at a time.
const LISTING_BYTES: usize = 4 << 10;

/// Removes what is at the path; of a link, the link. `NotFound`: nothing is there.
pub fn remove_tree(path: &Path) -> io::Result<()> {
    let nameless = || io::Error::new(io::ErrorKind::InvalidInput, format!("{} cannot be removed: it has no name", path.display()));
    let name = CString::new(path.file_name().ok_or_else(nameless)?.as_bytes())?;
    let above = path.parent().filter(|above| !above.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let above = OwnedFd::from(OpenOptions::new().read(true).custom_flags(libc::O_PATH | libc::O_DIRECTORY).open(above)?);
    let top = match open(&above, &name) {
        Err(Errno::ENOTDIR | Errno::ELOOP) => {
            return unlink(&above, &name, UnlinkatFlags::NoRemoveDir).map_err(|error| failure(&above, &name, error));
        }
        // The usual answer to who only makes sure, and to look up the name would cost more than all else.
        Err(Errno::ENOENT) => return Err(Errno::ENOENT.into()),
        opened => opened.map_err(|error| failure(&above, &name, error))?,
    };
    let mut removal = Removal { failure: None };
    removal.empty(&top, 0, &mut vec![0; LISTING_BYTES]);
    removal.note(unlink(&above, &name, UnlinkatFlags::RemoveDir), &above, &name);
    removal.failure.map_or(Ok(()), Err)
}

struct Removal {
    /// The first; others mostly follow from it.
    failure: Option<io::Error>,
}

impl Removal {
    /// Empties a directory as far as it goes.
    fn empty(&mut self, directory: &OwnedFd, depth: usize, listing: &mut [u8]) {
        loop {
            let length = match read_on(directory, listing) {
                Ok(0) => return,
                Ok(length) => length,
                Err(error) => return self.note(Err(error), directory, c"."),
            };
            let mut directories: Vec<CString> = Vec::new();
            for (kind, name) in entries(&listing[..length]) {
                match kind {
                    // Some filesystems do not tell the kind.
                    libc::DT_DIR | libc::DT_UNKNOWN => directories.push(name.to_owned()),
                    _ => self.note(unlink(directory, name, UnlinkatFlags::NoRemoveDir), directory, name),
                }
            }
            for name in &directories {
                self.remove(directory, name, depth + 1, listing);
            }
        }
    }

    fn remove(&mut self, parent: &OwnedFd, name: &CStr, depth: usize, listing: &mut [u8]) {
        let removed = match open(parent, name) {
            Ok(directory) => {
                if depth < MAX_DEPTH {
                    self.empty(&directory, depth, listing);
                } else if let Err(error) = empty_deep(directory, listing) {
                    self.failure.get_or_insert(error);
                }
                unlink(parent, name, UnlinkatFlags::RemoveDir)
            }
            Err(Errno::ENOTDIR | Errno::ELOOP) => unlink(parent, name, UnlinkatFlags::NoRemoveDir),
            Err(error) => Err(error),
        };
        self.note(removed, parent, name);
    }

    fn note(&mut self, result: nix::Result<()>, parent: &OwnedFd, name: &CStr) {
        match result {
            // Gone is gone, whoever removed it.
            Ok(()) | Err(Errno::ENOENT) => {}
            Err(error) => {
                self.failure.get_or_insert_with(|| failure(parent, name, error));
            }
        }
    }
}

/// Empties a directory with two open files, however deep it is, and stops at the first thing that stays. Nothing is moved nearer to the
/// top: a container can forbid that, by projects of XFS or subvolumes of btrfs.
fn empty_deep(mut directory: OwnedFd, listing: &mut [u8]) -> io::Result<()> {
    let identity = |directory: &OwnedFd| fstat(directory.as_raw_fd()).map(|found| (found.st_dev, found.st_ino));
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
            lseek(directory.as_raw_fd(), 0, Whence::SeekSet)?;
        } else {
            let Some((above, place)) = way.pop() else { return Ok(()) };
            emptied = Some(identity(&directory)?);
            directory = open(&directory, c"..")?;
            if identity(&directory)? != above {
                return Err(changed());
            }
            // ext4 would go through all the blocks that are empty by now, for each directory in a large one.
            is_resumed = lseek(directory.as_raw_fd(), place, Whence::SeekSet)? != 0;
        }
    }
}

/// Removes the entries of a directory up to the first one that has entries itself. Out: that one, and where to read on.
fn first_not_empty(directory: &OwnedFd, listing: &mut [u8]) -> io::Result<Option<(OwnedFd, libc::off_t)>> {
    loop {
        let place = lseek(directory.as_raw_fd(), 0, Whence::SeekCur)?;
        let length = read_on(directory, listing).map_err(|error| failure(directory, c".", error))?;
        if length == 0 {
            return Ok(None);
        }
        for (_, name) in entries(&listing[..length]) {
            let removed = match unlink(directory, name, UnlinkatFlags::NoRemoveDir) {
                Err(Errno::EISDIR) => unlink(directory, name, UnlinkatFlags::RemoveDir),
                removed => removed,
            };
            match removed {
                Ok(()) | Err(Errno::ENOENT) => {}
                Err(Errno::ENOTEMPTY) => {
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
    let why = if error == Errno::EBUSY { "something is mounted there" } else { error.desc() };
    io::Error::new(io::Error::from(error).kind(), format!("{}: {why}", place.display()))
}

/// Opens a directory right below another one. EBUSY: something is mounted there.
fn open(parent: &OwnedFd, name: &CStr) -> nix::Result<OwnedFd> {
    let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
    let how = OpenHow::new().flags(flags).resolve(ResolveFlag::RESOLVE_NO_XDEV);
    match openat2(parent.as_raw_fd(), name, how) {
        // SAFETY: openat2 has just returned this descriptor, nobody else owns it.
        Ok(fd) => Ok(unsafe { OwnedFd::from_raw_fd(fd) }),
        // Told of a part of the same filesystem, too, which a comparison of devices would miss.
        Err(Errno::EXDEV) => Err(Errno::EBUSY),
        Err(error) => Err(error),
    }
}

fn unlink(parent: &OwnedFd, name: &CStr, what: UnlinkatFlags) -> nix::Result<()> {
    let unlink = || unlinkat(Some(parent.as_raw_fd()), name, what);
    match unlink() {
        Err(Errno::EROFS) if make_writable(parent) => unlink(),
        done => done,
    }
}

/// Whether this was the top of a subvolume of btrfs, which anybody can make, and make read-only. What has failed below it goes the next
/// time.
fn make_writable(directory: &OwnedFd) -> bool {
    // BTRFS_IOC_SUBVOL_SETFLAGS of <linux/btrfs.h>.
    nix::ioctl_write_ptr!(set_flags, 0x94, 26, u64);
    // SAFETY: the kernel reads the one number.
    unsafe { set_flags(directory.as_raw_fd(), &0) }.is_ok()
}

/// Reads the next entries of a directory. Out: how many bytes they take, 0 at the end.
fn read_on(directory: &OwnedFd, listing: &mut [u8]) -> nix::Result<usize> {
    // SAFETY: the kernel writes into the borrowed bytes only, whose number it is told.
    let length = unsafe { libc::syscall(libc::SYS_getdents64, directory.as_raw_fd(), listing.as_mut_ptr(), listing.len()) };
    Errno::result(length).map(|length| length as usize)
}

/// Kind and name of each entry but `.` and `..`, as getdents64(2) writes them.
fn entries(mut listing: &[u8]) -> impl Iterator<Item = (u8, &CStr)> {
    std::iter::from_fn(move || {
        let length = listing.get(offset_of!(libc::dirent64, d_reclen)..)?.first_chunk()?;
        let (entry, rest) = listing.split_at_checked(u16::from_ne_bytes(*length).into())?;
        listing = rest;
        let name = CStr::from_bytes_until_nul(entry.get(offset_of!(libc::dirent64, d_name)..)?).ok()?;
        Some((*entry.get(offset_of!(libc::dirent64, d_type))?, name))
    })
    .filter(|(_, name)| !matches!(name.to_bytes(), b"." | b".."))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::os::unix::fs::symlink;

    use nix::mount::{MntFlags, MsFlags, mount, umount2};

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
        mount(Some(&at("outside")), &place, None::<&str>, MsFlags::MS_BIND, None::<&str>).unwrap();
        let errors = [remove_tree(&at("tree")), remove_tree(&place)].map(|result| result.map_err(|error| error.to_string()));
        umount2(&place, MntFlags::MNT_DETACH).unwrap();
        let wanted = format!("{}: something is mounted there", place.display());
        assert_eq!(errors, [Err(wanted.clone()), Err(wanted)]);
        assert!(at("outside/kept").exists() && !at("tree/b").exists());
        remove_tree(&at("tree")).unwrap();
        assert!(!at("tree").exists());
    }
}
