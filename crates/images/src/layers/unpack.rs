//! One layer archive -> one directory that overlayfs can use as a lower layer.
//!
//! In: a tar stream (decompressed), an empty directory, the layers below. Out: files, links, modes, owners, attributes; whiteouts as
//! overlayfs wants them.
//! Never: writes outside the directory, makes a device node, trusts a path, a link or a size of the archive.

use super::compression::Metered;
use super::confined_dir::{Beneath, explain, split};
use super::lower::Lower;
use super::pax::PaxRecords;
use super::sparse::Sparse;
use super::tar_headers::{Part, TarHeaders};
use crate::Error;
use crate::limits::{COPY_BUFFER_BYTES, MAX_XATTR_BYTES, UnpackLimits};
use rustix::{
    fd::{AsFd, OwnedFd},
    fs::{self, AtFlags, FileType, Gid, Mode, OFlags, Timespec, Timestamps, Uid, XattrFlags},
    io::Errno,
};
use std::{
    cell::Cell,
    collections::BTreeMap,
    ffi::{OsStr, OsString},
    fs::File,
    io::{self, Read, Seek, SeekFrom, Write},
    os::{
        fd::AsRawFd,
        unix::ffi::{OsStrExt, OsStringExt},
    },
    path::{Path, PathBuf},
};

/// Marks a name of a lower layer as deleted (image layer specification, "Whiteouts").
const WHITEOUT_PREFIX: &[u8] = b".wh.";
/// Marks all of a lower directory's content as deleted.
const OPAQUE: &[u8] = b".wh..wh..opq";

/// How entries are turned into files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// A layer: whiteouts, owners, attributes.
    Layer,
    /// The outer archive of an import: plain files and links only, owned by us.
    Plain,
}

/// What came out.
#[derive(Debug)]
pub struct Unpacked {
    /// Digest of the plain archive: for a layer its diff id.
    pub digest: String,
    /// Device nodes that were left out.
    pub skipped_devices: u64,
    /// Directories that the archive does not describe look like those of the layers below: the result is right above these layers only.
    pub depends_on_lower: bool,
}

struct Unpacker {
    jail: Beneath,
    lower: Lower,
    depends_on_lower: bool,
    purpose: Purpose,
    limits: UnpackLimits,
    /// What counts for the limits so far.
    entries: u64,
    bytes: u64,
    /// Owners can only be set by root.
    root: bool,
    /// Times of directories, set last because every new entry changes them.
    directory_times: BTreeMap<PathBuf, u64>,
    skipped_devices: u64,
    buffer: Vec<u8>,
    /// The PAX records of the current entry.
    pax: PaxRecords,
}

/// Unpacks a plain tar stream below `target`, an empty directory. `lower`: the files of the layers below, the lowest first.
pub fn unpack(source: impl Read, target: &Path, purpose: Purpose, lower: &[PathBuf], limits: UnpackLimits) -> Result<Unpacked, Error> {
    let mut unpacker = Unpacker {
        jail: Beneath::open(target)?,
        lower: Lower::open(lower)?,
        depends_on_lower: false,
        purpose,
        limits,
        entries: 0,
        bytes: 0,
        root: rustix::process::geteuid().is_root(),
        directory_times: BTreeMap::new(),
        skipped_devices: 0,
        buffer: vec![0; COPY_BUFFER_BYTES],
        pax: PaxRecords::default(),
    };
    let (part, pax) = (Cell::new(Part::headers(0)), Cell::default());
    let mut archive = tar::Archive::new(TarHeaders::new(Metered::new(source, limits.bytes), &part, &pax));
    for entry in archive.entries().map_err(broken)? {
        part.set(Part::Content);
        unpacker.count_entries(1)?;
        let mut entry = entry.map_err(broken)?;
        let end = entry.raw_file_position().saturating_add(entry.size());
        unpacker.pax = pax.take();
        unpacker.entry(&mut entry)?;
        // What was not wanted of it is no part of the next header. It may be holes, without end.
        let unwanted = io::copy(&mut entry.take(limits.bytes.saturating_add(1)), &mut io::sink()).map_err(broken)?;
        unpacker.count_bytes(unwanted)?;
        part.set(Part::headers(end));
    }
    unpacker.finish()?;
    let (digest, _) = archive.into_inner().inner.finish().map_err(broken)?;
    Ok(Unpacked { digest, skipped_devices: unpacker.skipped_devices, depends_on_lower: unpacker.depends_on_lower })
}

pub fn broken(source: io::Error) -> Error {
    if source.kind() == io::ErrorKind::FileTooLarge {
        return Error::Invalid(format!("{source}; it is refused"));
    }
    Error::Invalid(format!("the archive is damaged: {source}"))
}

impl Unpacker {
    fn count_entries(&mut self, more: u64) -> Result<(), Error> {
        self.entries += more;
        if self.entries > self.limits.entries {
            return Err(Error::Invalid(format!("the archive has more than {} entries; it is refused", self.limits.entries)));
        }
        Ok(())
    }

    /// Before they are written. Holes count: a few bytes of an archive can stand for any number of zeros, and somebody has to read them.
    fn count_bytes(&mut self, more: u64) -> Result<(), Error> {
        self.bytes = self.bytes.saturating_add(more);
        if self.bytes > self.limits.bytes {
            return Err(Error::Invalid(format!("the archive unpacks to more than {} bytes; it is refused", self.limits.bytes)));
        }
        Ok(())
    }

    fn entry<R: Read>(&mut self, entry: &mut tar::Entry<'_, R>) -> Result<(), Error> {
        let mut path =
            PathBuf::from(OsString::from_vec(self.pax.get("path").map_or_else(|| entry.path_bytes().into_owned(), <[u8]>::to_vec)));
        let kind = match entry.header().entry_type() {
            // Pre-POSIX archives mark directories only by a trailing slash.
            tar::EntryType::Regular if entry.size() == 0 && path.as_os_str().as_bytes().ends_with(b"/") => tar::EntryType::Directory,
            kind => kind,
        };
        if matches!(kind, tar::EntryType::XGlobalHeader) {
            return Ok(());
        }
        let regular = matches!(kind, tar::EntryType::Regular | tar::EntryType::Continuous);
        let sparse = if regular { Sparse::of(&self.pax, &path)? } else { None };
        if let Some(sparse) = &sparse {
            path.clone_from(&sparse.name);
        }
        let Some((parent_path, name)) = split(&path)? else {
            // The root itself: only its mode, owner and time matter.
            let times = entry.header().mtime().unwrap_or(0);
            let root = self.jail.directory(Path::new("")).map_err(|e| explain(&path, "open", e))?;
            self.attributes(entry, &root, &path)?;
            self.directory_times.insert(PathBuf::new(), times);
            return Ok(());
        };
        let clean = parent_path.join(&name);
        let parent = self.parent(&parent_path, &path)?;
        if self.purpose == Purpose::Layer && name.as_bytes().starts_with(WHITEOUT_PREFIX) {
            return self.whiteout(&parent, &name, &path);
        }
        match kind {
            tar::EntryType::Directory => self.directory(entry, &parent, &name, &clean),
            tar::EntryType::Regular | tar::EntryType::Continuous | tar::EntryType::GNUSparse => {
                self.file(entry, sparse.as_ref(), &parent, &name, &path)
            }
            tar::EntryType::Symlink => self.symbolic_link(entry, &parent, &name, &path),
            tar::EntryType::Link => self.hard_link(entry, &parent, &name, &path),
            tar::EntryType::Fifo if self.purpose == Purpose::Layer => {
                self.make_room(&parent, &name, &path)?;
                fs::mknodat(&parent, &*name, FileType::Fifo, Mode::RUSR, 0).map_err(|e| explain(&path, "create the fifo", e))?;
                let flags = OFlags::NONBLOCK | OFlags::NOFOLLOW | OFlags::CLOEXEC;
                let fifo = fs::openat(&parent, &*name, flags, Mode::empty()).map_err(|e| explain(&path, "open", e))?;
                self.attributes(entry, &fifo, &path)?;
                self.time(entry, &parent, &name)
            }
            // A layer packed from an overlayfs upper directory has whiteouts in this form.
            tar::EntryType::Char if self.purpose == Purpose::Layer && is_device_zero(entry.header()) => {
                self.make_room(&parent, &name, &path)?;
                fs::mknodat(&parent, &*name, FileType::CharacterDevice, Mode::empty(), 0)
                    .map_err(|e| explain(&path, "create the whiteout", e))
            }
            tar::EntryType::Char | tar::EntryType::Block | tar::EntryType::Fifo => {
                // A container's /dev is made by the runtime; a device from an archive could only do harm.
                self.skipped_devices += 1;
                Ok(())
            }
            other => Err(Error::Invalid(format!("the archive's entry {path:?} has the unknown type {other:?}; it is refused"))),
        }
    }

    /// The directory of an entry, made if the archive has not described it.
    fn parent(&mut self, parent: &Path, path: &Path) -> Result<OwnedFd, Error> {
        let place = self.jail.make_directory(parent).map_err(|e| explain(path, "make the directory of", e))?;
        if place.made > 0 {
            self.depends_on_lower = true;
            self.count_entries(place.made as u64)?;
            self.lower.dress(&self.jail, &place).map_err(|e| explain(path, "take over the attributes of the directory of", e))?;
        }
        Ok(place.directory)
    }

    fn directory<R: Read>(&mut self, entry: &mut tar::Entry<'_, R>, parent: &OwnedFd, name: &OsStr, clean: &Path) -> Result<(), Error> {
        let mut hides_lower = false;
        match fs::statat(parent, name, AtFlags::SYMLINK_NOFOLLOW) {
            Ok(stat) if FileType::from_raw_mode(stat.st_mode).is_dir() => {}
            Ok(stat) => {
                // The name was whited out before: the new directory must not show the lower one's content.
                hides_lower = is_whiteout(&stat);
                fs::unlinkat(parent, name, AtFlags::empty()).map_err(|e| explain(clean, "replace", e))?;
                fs::mkdirat(parent, name, Mode::from_raw_mode(0o755)).map_err(|e| explain(clean, "create", e))?;
            }
            Err(Errno::NOENT) => fs::mkdirat(parent, name, Mode::from_raw_mode(0o755)).map_err(|e| explain(clean, "create", e))?,
            Err(e) => return Err(explain(clean, "look at", e)),
        }
        let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let fd = fs::openat(parent, name, flags, Mode::empty()).map_err(|e| explain(clean, "open", e))?;
        if hides_lower {
            self.opaque(&fd, clean)?;
        }
        self.directory_times.insert(clean.to_path_buf(), entry.header().mtime().unwrap_or(0));
        self.attributes(entry, &fd, clean)
    }

    fn whiteout(&mut self, parent: &OwnedFd, name: &OsStr, path: &Path) -> Result<(), Error> {
        if name.as_bytes() == OPAQUE {
            return self.opaque(parent, path);
        }
        let hidden = OsStr::from_bytes(&name.as_bytes()[WHITEOUT_PREFIX.len()..]);
        if hidden.as_bytes().starts_with(WHITEOUT_PREFIX) {
            // Bookkeeping of aufs (`.wh..wh.plnk`, `.wh..wh.orph`): means nothing to other file systems.
            return Ok(());
        }
        if hidden.is_empty() || hidden == "." || hidden == ".." {
            return Err(Error::Invalid(format!("the archive's whiteout {path:?} names nothing; it is refused")));
        }
        match fs::statat(parent, hidden, AtFlags::SYMLINK_NOFOLLOW) {
            // The same layer has the name again: only lower content is hidden.
            Ok(stat) if FileType::from_raw_mode(stat.st_mode).is_dir() => {
                let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
                let fd = fs::openat(parent, hidden, flags, Mode::empty()).map_err(|e| explain(path, "open", e))?;
                self.opaque(&fd, path)
            }
            Ok(_) => Ok(()),
            Err(Errno::NOENT) => fs::mknodat(parent, hidden, FileType::CharacterDevice, Mode::empty(), 0)
                .map_err(|e| explain(path, "create the whiteout", e)),
            Err(e) => Err(explain(path, "look at", e)),
        }
    }

    fn opaque(&self, directory: &OwnedFd, path: &Path) -> Result<(), Error> {
        let mark = |attribute: &str| fs::fsetxattr(directory, attribute, b"y", XattrFlags::empty());
        // Without the machine's root overlayfs reads the `user.` spelling (mount option `userxattr`).
        let marked = match mark("trusted.overlay.opaque") {
            Err(Errno::PERM) => mark("user.overlay.opaque"),
            result => result,
        };
        marked.map_err(|e| explain(path, "mark as opaque", e))
    }

    fn file<R: Read>(
        &mut self,
        entry: &mut tar::Entry<'_, R>,
        sparse: Option<&Sparse>,
        parent: &OwnedFd,
        name: &OsStr,
        path: &Path,
    ) -> Result<(), Error> {
        self.make_room(parent, name, path)?;
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let fd = fs::openat(parent, name, flags, Mode::from_raw_mode(0o600)).map_err(|e| explain(path, "create", e))?;
        let mut file = File::from(fd);
        match sparse {
            Some(sparse) => self.copy_parts(entry, sparse, &mut file, path)?,
            None => {
                self.count_bytes(entry.size())?;
                self.copy(entry, &mut file, path)?;
            }
        }
        self.attributes(entry, &file, path)?;
        self.time(entry, parent, name)
    }

    fn symbolic_link<R: Read>(&self, entry: &tar::Entry<'_, R>, parent: &OwnedFd, name: &OsStr, path: &Path) -> Result<(), Error> {
        let target = link_name(entry, &self.pax, path)?;
        self.make_room(parent, name, path)?;
        fs::symlinkat(&*target, parent, name).map_err(|e| explain(path, "create the link", e))?;
        if let (true, Purpose::Layer) = (self.root, self.purpose) {
            let (uid, gid) = owner(entry)?;
            fine_without_owner(fs::chownat(parent, name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW))
                .map_err(|e| explain(path, "set the owner of", e))?;
        }
        self.time(entry, parent, name)
    }

    fn hard_link<R: Read>(&self, entry: &tar::Entry<'_, R>, parent: &OwnedFd, name: &OsStr, path: &Path) -> Result<(), Error> {
        let target = PathBuf::from(link_name(entry, &self.pax, path)?);
        let refuse = |why: &str| Error::Invalid(format!("the archive's hard link {path:?} points at {target:?}, {why}; it is refused"));
        let Some((directory, last)) = split(&target)? else {
            return Err(refuse("the root"));
        };
        let from = self.jail.directory(&directory).map_err(|e| match e {
            Errno::NOENT => refuse("which is not in the same layer"),
            e => explain(&target, "open the directory of", e),
        })?;
        match (fs::statat(&from, &*last, AtFlags::SYMLINK_NOFOLLOW), fs::statat(parent, name, AtFlags::SYMLINK_NOFOLLOW)) {
            (Err(Errno::NOENT), _) => return Err(refuse("which is not in the same layer")),
            // A link to itself is there already.
            (Ok(a), Ok(b)) if a.st_ino == b.st_ino && a.st_dev == b.st_dev => return Ok(()),
            (Ok(a), _) if FileType::from_raw_mode(a.st_mode).is_dir() => return Err(refuse("a directory")),
            _ => {}
        }
        self.make_room(parent, name, path)?;
        fs::linkat(&from, &*last, parent, name, AtFlags::empty()).map_err(|e| explain(path, "create the hard link", e))?;
        // As in containerd, the link's header overrides the mode and owner of the file.
        let stat = fs::statat(parent, name, AtFlags::SYMLINK_NOFOLLOW).map_err(|e| explain(path, "look at", e))?;
        let (mode, (uid, gid)) = (entry.header().mode().map_err(broken)?, owner(entry)?);
        let differs = (stat.st_mode & 0o7777, stat.st_uid, stat.st_gid) != (mode & 0o7777, uid.as_raw(), gid.as_raw());
        if differs && FileType::from_raw_mode(stat.st_mode).is_file() {
            let file = fs::openat(parent, name, OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty()).map_err(|e| explain(path, "open", e))?;
            self.attributes(entry, &file, path)?;
        }
        Ok(())
    }

    /// Removes an earlier entry of the same name, with all that is in it.
    fn make_room(&self, parent: &OwnedFd, name: &OsStr, path: &Path) -> Result<(), Error> {
        match fs::unlinkat(parent, name, AtFlags::empty()) {
            Ok(()) | Err(Errno::NOENT) => Ok(()),
            Err(Errno::ISDIR) => {
                // The very directory that is open, whatever its path is.
                let place = PathBuf::from(format!("/proc/self/fd/{}", parent.as_raw_fd())).join(name);
                piecework_fs::remove_tree(&place).map_err(|e| Error::io(format!("replace {}", path.display()), e))
            }
            Err(e) => Err(explain(path, "replace", e)),
        }
    }

    /// Writes what there is and returns its length. Long runs of zeros become holes, as most of them were.
    fn copy<R: Read>(&mut self, source: &mut R, file: &mut File, path: &Path) -> Result<u64, Error> {
        let failed = |e: io::Error| Error::io(format!("write {}", path.display()), e);
        let (mut total, mut hole) = (0, false);
        loop {
            let count = source.read(&mut self.buffer).map_err(broken)?;
            if count == 0 {
                break;
            }
            let bytes = &self.buffer[..count];
            hole = bytes.iter().all(|byte| *byte == 0);
            if hole {
                file.seek(SeekFrom::Current(count as i64)).map_err(failed)?;
            } else {
                file.write_all(bytes).map_err(failed)?;
            }
            total += count as u64;
        }
        if hole {
            let end = file.stream_position().map_err(failed)?;
            file.set_len(end).map_err(failed)?;
        }
        Ok(total)
    }

    /// Writes the parts of a file with holes where they belong.
    fn copy_parts<R: Read>(&mut self, entry: &mut tar::Entry<'_, R>, sparse: &Sparse, file: &mut File, path: &Path) -> Result<(), Error> {
        let failed = |e: io::Error| Error::io(format!("write {}", path.display()), e);
        self.count_bytes(sparse.size)?;
        for (place, length) in sparse.parts(entry).map_err(broken)? {
            file.seek(SeekFrom::Start(place)).map_err(failed)?;
            if self.copy(&mut entry.by_ref().take(length), file, path)? != length {
                return Err(broken(io::ErrorKind::UnexpectedEof.into()));
            }
        }
        file.set_len(sparse.size).map_err(failed)
    }

    /// Owner, then mode (changing the owner clears set-user-id), then extended attributes (they too are cleared).
    fn attributes<R: Read>(&self, entry: &tar::Entry<'_, R>, fd: &impl AsFd, path: &Path) -> Result<(), Error> {
        let mode = entry.header().mode().map_err(broken)? & 0o7777;
        if self.purpose == Purpose::Plain {
            return fs::fchmod(fd, Mode::from_raw_mode(mode & 0o700 | 0o600)).map_err(|e| explain(path, "set the mode of", e));
        }
        if self.root {
            let (uid, gid) = owner(entry)?;
            fine_without_owner(fs::fchown(fd, Some(uid), Some(gid))).map_err(|e| explain(path, "set the owner of", e))?;
        }
        fs::fchmod(fd, Mode::from_raw_mode(mode)).map_err(|e| explain(path, "set the mode of", e))?;
        for (attribute, value) in self.pax.with_prefix("SCHILY.xattr.") {
            let is_acl = attribute.starts_with(b"system.posix_acl_");
            // Others (trusted.overlay.redirect, security.selinux …) would speak to the kernel of this machine, not to the container.
            if attribute != b"security.capability" && !is_acl && !is_for_programs(attribute) {
                continue;
            }
            if value.len() > MAX_XATTR_BYTES {
                return Err(Error::Invalid(format!(
                    "the archive's entry {path:?} has an attribute of {} bytes; it is refused",
                    value.len()
                )));
            }
            match fs::fsetxattr(fd, OsStr::from_bytes(attribute), value, XattrFlags::empty()) {
                Ok(()) => {}
                // A file system without attributes, or no privilege for file capabilities: the file works without them.
                Err(Errno::NOTSUP | Errno::PERM) => tracing::debug!(path = %path.display(), "an extended attribute could not be set"),
                // The ACL names a user that this user namespace does not map.
                Err(Errno::INVAL) if is_acl => tracing::debug!(path = %path.display(), "an ACL could not be set"),
                Err(e) => return Err(explain(path, "set an attribute of", e)),
            }
        }
        Ok(())
    }

    fn time<R: Read>(&self, entry: &tar::Entry<'_, R>, parent: &OwnedFd, name: &OsStr) -> Result<(), Error> {
        let times = timestamps(entry.header().mtime().unwrap_or(0));
        fs::utimensat(parent, name, &times, AtFlags::SYMLINK_NOFOLLOW).map_err(|e| explain(Path::new(name), "set the time of", e))
    }

    fn finish(&mut self) -> Result<(), Error> {
        for (path, time) in std::mem::take(&mut self.directory_times) {
            let fd = match self.jail.directory(&path) {
                Ok(fd) => fd,
                // Replaced by a later entry.
                Err(_) => continue,
            };
            fs::futimens(&fd, &timestamps(time)).map_err(|e| explain(&path, "set the time of", e))?;
        }
        Ok(())
    }
}

fn is_device_zero(header: &tar::Header) -> bool {
    matches!((header.device_major(), header.device_minor()), (Ok(Some(0)), Ok(Some(0))))
}

fn timestamps(seconds: u64) -> Timestamps {
    let time = Timespec { tv_sec: i64::try_from(seconds).unwrap_or(0), tv_nsec: 0 };
    Timestamps { last_access: time, last_modification: time }
}

fn owner<R: Read>(entry: &tar::Entry<'_, R>) -> Result<(Uid, Gid), Error> {
    let narrow = |id: u64| {
        u32::try_from(id)
            .ok()
            // To chown, -1 means "unchanged", which leaves the file with root.
            .map(|id| if id == u32::MAX { 0 } else { id })
            .ok_or_else(|| Error::Invalid(format!("the archive has the impossible owner {id}")))
    };
    let uid = narrow(entry.header().uid().map_err(broken)?)?;
    let gid = narrow(entry.header().gid().map_err(broken)?)?;
    Ok((Uid::from_raw(uid), Gid::from_raw(gid)))
}

fn link_name<R: Read>(entry: &tar::Entry<'_, R>, pax: &PaxRecords, path: &Path) -> Result<OsString, Error> {
    let name = pax
        .get("linkpath")
        .map(std::borrow::Cow::Borrowed)
        .or_else(|| entry.link_name_bytes())
        .ok_or_else(|| Error::Invalid(format!("the archive's link {path:?} has no target; it is refused")))?;
    if name.is_empty() || name.contains(&0) || name.len() > crate::limits::MAX_PATH_BYTES {
        return Err(Error::Invalid(format!("the archive's link {path:?} has an impossible target; it is refused")));
    }
    Ok(OsString::from_vec(name.into_owned()))
}

/// Whether an extended attribute means something to programs only.
pub fn is_for_programs(attribute: &[u8]) -> bool {
    attribute.starts_with(b"user.") && !attribute.starts_with(b"user.overlay.")
}

/// A user namespace need not have everybody that an image knows: such files are root's there.
pub fn fine_without_owner(changed: Result<(), Errno>) -> Result<(), Errno> {
    match changed {
        Err(Errno::INVAL) => Ok(()),
        result => result,
    }
}

/// Whether a file is what overlayfs takes for "deleted": a character device 0:0.
pub fn is_whiteout(stat: &fs::Stat) -> bool {
    FileType::from_raw_mode(stat.st_mode).is_char_device() && stat.st_rdev == 0
}
