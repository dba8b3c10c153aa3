//! Unpacks a layer archive into a directory usable as an overlayfs lower layer.
//!
//! Paths, links and sizes are untrusted, and all writes stay inside the target directory. Whiteouts
//! are converted to overlayfs form, and device nodes are skipped.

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

use rustix::{
    fd::{AsFd, OwnedFd},
    fs::{self, AtFlags, FileType, Gid, Mode, OFlags, Timespec, Timestamps, Uid, XattrFlags},
    io::Errno,
};

use super::{
    compression::MeteredReader,
    confined_dir::{ConfinedDir, build_path_error, split_path},
    lower::LowerLayers,
    pax::PaxRecords,
    sparse::SparseFile,
    tar_headers::{ArchivePart, HeaderNormalizer},
};
use crate::{
    Error,
    limits::{COPY_BUFFER_BYTES, MAX_XATTR_BYTES, Meter, UnpackLimits},
};

/// Marks a name of a lower layer as deleted (image layer specification, "Whiteouts").
const WHITEOUT_PREFIX: &[u8] = b".wh.";
/// Marks all of a lower directory's content as deleted.
const OPAQUE: &[u8] = b".wh..wh..opq";

/// How entries are turned into files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnpackMode {
    /// A layer: whiteouts, owners, attributes.
    Layer,
    /// The outer archive of an import: plain files and links only, owned by us.
    Plain,
}

/// The result of unpacking an archive.
#[derive(Debug)]
pub struct UnpackSummary {
    /// Device nodes that were left out.
    pub skipped_devices: u64,
    /// Whether the archive omitted parent directories. They inherit attributes, so the result is
    /// only valid on top of the same lower layers.
    pub depends_on_lower: bool,
}

struct Unpacker<'a> {
    root: ConfinedDir,
    lower: LowerLayers,
    depends_on_lower: bool,
    unpack_mode: UnpackMode,
    limits: UnpackLimits,
    meter: Option<&'a dyn Meter>,
    /// Running totals, checked against `limits`.
    entries: u64,
    bytes: u64,
    /// Owners can only be set by root.
    is_root: bool,
    /// Times of directories, set last because every new entry changes them.
    directory_times: BTreeMap<PathBuf, u64>,
    skipped_devices: u64,
    buffer: Vec<u8>,
    /// The PAX records of the current entry.
    pax: PaxRecords,
}

/// Unpacks an uncompressed tar stream into the empty directory `target`, and reads it to its end.
/// `lower` lists the lower layers, lowest first.
///
/// # Errors
///
/// Returns [`Error::Invalid`] if the archive is corrupt, unsafe or exceeds `limits`, and
/// [`Error::Io`] if writing fails. Passes on the errors of `meter`.
pub fn unpack(
    source: impl Read,
    target: &Path,
    unpack_mode: UnpackMode,
    lower: &[PathBuf],
    limits: UnpackLimits,
    meter: Option<&dyn Meter>,
) -> Result<UnpackSummary, Error> {
    let mut unpacker = Unpacker {
        root: ConfinedDir::open(target)?,
        lower: LowerLayers::open(lower)?,
        depends_on_lower: false,
        unpack_mode,
        limits,
        meter,
        entries: 0,
        bytes: 0,
        is_root: rustix::process::geteuid().is_root(),
        directory_times: BTreeMap::new(),
        skipped_devices: 0,
        buffer: vec![0; COPY_BUFFER_BYTES],
        pax: PaxRecords::default(),
    };
    let part = Cell::new(ArchivePart::headers(0));
    let pax = Cell::default();
    let mut archive = tar::Archive::new(HeaderNormalizer::new(
        MeteredReader::new(source, limits.bytes),
        &part,
        &pax,
    ));
    for entry in archive.entries().map_err(to_archive_error)? {
        part.set(ArchivePart::Content);
        unpacker.count_entries(1)?;
        let mut entry = entry.map_err(to_archive_error)?;
        let end = entry.raw_file_position().saturating_add(entry.size());
        unpacker.pax = pax.take();
        unpacker.unpack_entry(&mut entry)?;
        // Drain unread content so it is not charged to the next header. Limit this, since holes can
        // be arbitrarily large.
        let unread = io::copy(&mut entry.take(limits.bytes.saturating_add(1)), &mut io::sink())
            .map_err(to_archive_error)?;
        unpacker.count_bytes(unread)?;
        part.set(ArchivePart::headers(end));
    }
    unpacker.finish()?;
    io::copy(&mut archive.into_inner().inner, &mut io::sink()).map_err(to_archive_error)?;
    Ok(UnpackSummary {
        skipped_devices: unpacker.skipped_devices,
        depends_on_lower: unpacker.depends_on_lower,
    })
}

/// Converts an archive read error to [`Error::Invalid`].
pub fn to_archive_error(source: io::Error) -> Error {
    if source.kind() == io::ErrorKind::FileTooLarge {
        return Error::Invalid(format!("archive rejected: {source}"));
    }
    Error::Invalid(format!("the archive is corrupt: {source}"))
}

impl Unpacker<'_> {
    fn count_entries(&mut self, count: u64) -> Result<(), Error> {
        self.entries += count;
        if self.entries > self.limits.entries {
            return Err(Error::Invalid(format!(
                "the archive has more than {} entries",
                self.limits.entries
            )));
        }
        self.meter.map_or(Ok(()), |meter| meter.charge(0, count))
    }

    /// Charges bytes to the limit before writing. Holes count, since a tiny archive can encode any
    /// number of zeros to read.
    fn count_bytes(&mut self, count: u64) -> Result<(), Error> {
        self.bytes = self.bytes.saturating_add(count);
        if self.bytes > self.limits.bytes {
            return Err(Error::Invalid(format!(
                "the archive unpacks to more than {} bytes",
                self.limits.bytes
            )));
        }
        self.meter.map_or(Ok(()), |meter| meter.charge(count, 0))
    }

    fn unpack_entry<R: Read>(&mut self, entry: &mut tar::Entry<'_, R>) -> Result<(), Error> {
        let mut path = PathBuf::from(OsString::from_vec(
            self.pax.get("path").map_or_else(|| entry.path_bytes().into_owned(), <[u8]>::to_vec),
        ));
        let kind = match entry.header().entry_type() {
            // Pre-POSIX archives mark directories only by a trailing slash.
            tar::EntryType::Regular
                if entry.size() == 0 && path.as_os_str().as_bytes().ends_with(b"/") =>
            {
                tar::EntryType::Directory
            }
            kind => kind,
        };
        if matches!(kind, tar::EntryType::XGlobalHeader) {
            return Ok(());
        }
        let regular = matches!(kind, tar::EntryType::Regular | tar::EntryType::Continuous);
        let sparse = if regular { SparseFile::from_pax(&self.pax, &path)? } else { None };
        if let Some(sparse) = &sparse {
            path.clone_from(&sparse.name);
        }
        let Some((parent_path, name)) = split_path(&path)? else {
            // The root itself: only its mode, owner and time matter.
            let mtime = entry.header().mtime().unwrap_or(0);
            let root = self
                .root
                .open_dir(Path::new(""))
                .map_err(|e| build_path_error(&path, "open", e))?;
            self.set_attributes(entry, &root, &path)?;
            self.directory_times.insert(PathBuf::new(), mtime);
            return Ok(());
        };
        let normalized_path = parent_path.join(&name);
        let parent = self.open_parent(&parent_path, &path)?;
        if self.unpack_mode == UnpackMode::Layer && name.as_bytes().starts_with(WHITEOUT_PREFIX) {
            return self.create_whiteout(&parent, &name, &path);
        }
        match kind {
            tar::EntryType::Directory => {
                self.create_directory(entry, &parent, &name, &normalized_path)
            }
            tar::EntryType::Regular | tar::EntryType::Continuous | tar::EntryType::GNUSparse => {
                self.create_file(entry, sparse.as_ref(), &parent, &name, &path)
            }
            tar::EntryType::Symlink => self.create_symlink(entry, &parent, &name, &path),
            tar::EntryType::Link => self.create_hard_link(entry, &parent, &name, &path),
            tar::EntryType::Fifo if self.unpack_mode == UnpackMode::Layer => {
                self.remove_existing(&parent, &name, &path)?;
                fs::mknodat(&parent, &*name, FileType::Fifo, Mode::RUSR, 0)
                    .map_err(|e| build_path_error(&path, "create the fifo", e))?;
                let flags = OFlags::NONBLOCK | OFlags::NOFOLLOW | OFlags::CLOEXEC;
                let fifo = fs::openat(&parent, &*name, flags, Mode::empty())
                    .map_err(|e| build_path_error(&path, "open", e))?;
                self.set_attributes(entry, &fifo, &path)?;
                self.set_mtime(entry, &parent, &name)
            }
            // A layer packed from an overlayfs upper directory has whiteouts in this form.
            tar::EntryType::Char
                if self.unpack_mode == UnpackMode::Layer && is_device_zero(entry.header()) =>
            {
                self.remove_existing(&parent, &name, &path)?;
                fs::mknodat(&parent, &*name, FileType::CharacterDevice, Mode::empty(), 0)
                    .map_err(|e| build_path_error(&path, "create the whiteout", e))
            }
            tar::EntryType::Char | tar::EntryType::Block | tar::EntryType::Fifo => {
                // The runtime populates /dev, and device nodes from an image are a security risk.
                self.skipped_devices += 1;
                Ok(())
            }
            other => Err(Error::Invalid(format!(
                "archive entry {path:?} has unsupported type {other:?}"
            ))),
        }
    }

    /// Opens an entry's parent directory, creating it if the archive omitted it.
    fn open_parent(&mut self, parent: &Path, path: &Path) -> Result<OwnedFd, Error> {
        let resolved = self
            .root
            .create_dir_all(parent)
            .map_err(|e| build_path_error(path, "create the parent of", e))?;
        if resolved.created > 0 {
            self.depends_on_lower = true;
            self.count_entries(resolved.created as u64)?;
            self.lower
                .inherit_attributes(&self.root, &resolved)
                .map_err(|e| build_path_error(path, "copy attributes to the parent of", e))?;
        }
        Ok(resolved.directory)
    }

    fn create_directory<R: Read>(
        &mut self,
        entry: &mut tar::Entry<'_, R>,
        parent: &OwnedFd,
        name: &OsStr,
        normalized_path: &Path,
    ) -> Result<(), Error> {
        let mut hides_lower = false;
        match fs::statat(parent, name, AtFlags::SYMLINK_NOFOLLOW) {
            Ok(stat) if FileType::from_raw_mode(stat.st_mode).is_dir() => {}
            Ok(stat) => {
                // The name was whited out before: the new directory must not show the lower one's
                // content.
                hides_lower = is_whiteout(&stat);
                fs::unlinkat(parent, name, AtFlags::empty())
                    .map_err(|e| build_path_error(normalized_path, "replace", e))?;
                fs::mkdirat(parent, name, Mode::from_raw_mode(0o755))
                    .map_err(|e| build_path_error(normalized_path, "create", e))?;
            }
            Err(Errno::NOENT) => fs::mkdirat(parent, name, Mode::from_raw_mode(0o755))
                .map_err(|e| build_path_error(normalized_path, "create", e))?,
            Err(e) => return Err(build_path_error(normalized_path, "stat", e)),
        }
        let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let fd = fs::openat(parent, name, flags, Mode::empty())
            .map_err(|e| build_path_error(normalized_path, "open", e))?;
        if hides_lower {
            self.mark_opaque(&fd, normalized_path)?;
        }
        self.directory_times
            .insert(normalized_path.to_path_buf(), entry.header().mtime().unwrap_or(0));
        self.set_attributes(entry, &fd, normalized_path)
    }

    fn create_whiteout(
        &mut self,
        parent: &OwnedFd,
        name: &OsStr,
        path: &Path,
    ) -> Result<(), Error> {
        if name.as_bytes() == OPAQUE {
            return self.mark_opaque(parent, path);
        }
        let hidden = OsStr::from_bytes(&name.as_bytes()[WHITEOUT_PREFIX.len()..]);
        if hidden.as_bytes().starts_with(WHITEOUT_PREFIX) {
            // Skip aufs metadata (`.wh..wh.plnk`, `.wh..wh.orph`).
            return Ok(());
        }
        if hidden.is_empty() || hidden == "." || hidden == ".." {
            return Err(Error::Invalid(format!("invalid whiteout {path:?} in the archive")));
        }
        match fs::statat(parent, hidden, AtFlags::SYMLINK_NOFOLLOW) {
            // This layer also contains the name, so hide only lower content.
            Ok(stat) if FileType::from_raw_mode(stat.st_mode).is_dir() => {
                let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
                let fd = fs::openat(parent, hidden, flags, Mode::empty())
                    .map_err(|e| build_path_error(path, "open", e))?;
                self.mark_opaque(&fd, path)
            }
            Ok(_) => Ok(()),
            Err(Errno::NOENT) => {
                fs::mknodat(parent, hidden, FileType::CharacterDevice, Mode::empty(), 0)
                    .map_err(|e| build_path_error(path, "create the whiteout", e))
            }
            Err(e) => Err(build_path_error(path, "stat", e)),
        }
    }

    fn mark_opaque(&self, directory: &OwnedFd, path: &Path) -> Result<(), Error> {
        let mark = |attribute: &str| fs::fsetxattr(directory, attribute, b"y", XattrFlags::empty());
        // Rootless overlayfs uses the `user.` namespace (mount option `userxattr`).
        let marked = match mark("trusted.overlay.opaque") {
            Err(Errno::PERM) => mark("user.overlay.opaque"),
            result => result,
        };
        marked.map_err(|e| build_path_error(path, "mark as opaque", e))
    }

    fn create_file<R: Read>(
        &mut self,
        entry: &mut tar::Entry<'_, R>,
        sparse: Option<&SparseFile>,
        parent: &OwnedFd,
        name: &OsStr,
        path: &Path,
    ) -> Result<(), Error> {
        self.remove_existing(parent, name, path)?;
        let flags =
            OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let fd = fs::openat(parent, name, flags, Mode::from_raw_mode(0o600))
            .map_err(|e| build_path_error(path, "create", e))?;
        let mut file = File::from(fd);
        match sparse {
            Some(sparse) => self.copy_extents(entry, sparse, &mut file, path)?,
            None => {
                self.count_bytes(entry.size())?;
                self.copy(entry, &mut file, path)?;
            }
        }
        self.set_attributes(entry, &file, path)?;
        self.set_mtime(entry, parent, name)
    }

    fn create_symlink<R: Read>(
        &self,
        entry: &tar::Entry<'_, R>,
        parent: &OwnedFd,
        name: &OsStr,
        path: &Path,
    ) -> Result<(), Error> {
        let target = parse_link_target(entry, &self.pax, path)?;
        self.remove_existing(parent, name, path)?;
        fs::symlinkat(&*target, parent, name)
            .map_err(|e| build_path_error(path, "create the link", e))?;
        if let (true, UnpackMode::Layer) = (self.is_root, self.unpack_mode) {
            let (uid, gid) = parse_owner(entry)?;
            ignore_unmapped_id(fs::chownat(
                parent,
                name,
                Some(uid),
                Some(gid),
                AtFlags::SYMLINK_NOFOLLOW,
            ))
            .map_err(|e| build_path_error(path, "set the owner of", e))?;
        }
        self.set_mtime(entry, parent, name)
    }

    fn create_hard_link<R: Read>(
        &self,
        entry: &tar::Entry<'_, R>,
        parent: &OwnedFd,
        name: &OsStr,
        path: &Path,
    ) -> Result<(), Error> {
        let target = PathBuf::from(parse_link_target(entry, &self.pax, path)?);
        let invalid = |reason: &str| {
            Error::Invalid(format!(
                "invalid hard link {path:?} in the archive: it points at {target:?}, {reason}"
            ))
        };
        let Some((directory, target_name)) = split_path(&target)? else {
            return Err(invalid("the root"));
        };
        let target_parent = self.root.open_dir(&directory).map_err(|e| match e {
            Errno::NOENT => invalid("which is not in the same layer"),
            e => build_path_error(&target, "open the directory of", e),
        })?;
        match (
            fs::statat(&target_parent, &*target_name, AtFlags::SYMLINK_NOFOLLOW),
            fs::statat(parent, name, AtFlags::SYMLINK_NOFOLLOW),
        ) {
            (Err(Errno::NOENT), _) => return Err(invalid("which is not in the same layer")),
            // The link already exists.
            (Ok(target_stat), Ok(link_stat))
                if target_stat.st_ino == link_stat.st_ino
                    && target_stat.st_dev == link_stat.st_dev =>
            {
                return Ok(());
            }
            (Ok(target_stat), _) if FileType::from_raw_mode(target_stat.st_mode).is_dir() => {
                return Err(invalid("a directory"));
            }
            _ => {}
        }
        self.remove_existing(parent, name, path)?;
        fs::linkat(&target_parent, &*target_name, parent, name, AtFlags::empty())
            .map_err(|e| build_path_error(path, "create the hard link", e))?;
        // As in containerd, the link's header overrides the mode and owner of the file.
        let stat = fs::statat(parent, name, AtFlags::SYMLINK_NOFOLLOW)
            .map_err(|e| build_path_error(path, "stat", e))?;
        let (mode, (uid, gid)) =
            (entry.header().mode().map_err(to_archive_error)?, parse_owner(entry)?);
        let differs = (stat.st_mode & 0o7777, stat.st_uid, stat.st_gid)
            != (mode & 0o7777, uid.as_raw(), gid.as_raw());
        if differs && FileType::from_raw_mode(stat.st_mode).is_file() {
            let file = fs::openat(parent, name, OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())
                .map_err(|e| build_path_error(path, "open", e))?;
            self.set_attributes(entry, &file, path)?;
        }
        Ok(())
    }

    /// Recursively removes an earlier entry with the same name.
    fn remove_existing(&self, parent: &OwnedFd, name: &OsStr, path: &Path) -> Result<(), Error> {
        match fs::unlinkat(parent, name, AtFlags::empty()) {
            Ok(()) | Err(Errno::NOENT) => Ok(()),
            Err(Errno::ISDIR) => {
                // Go through the descriptor to avoid resolving the untrusted path again.
                let directory =
                    PathBuf::from(format!("/proc/self/fd/{}", parent.as_raw_fd())).join(name);
                piecework_fs::remove_tree(&directory)
                    .map_err(|e| Error::io(format!("replace {}", path.display()), e))
            }
            Err(e) => Err(build_path_error(path, "replace", e)),
        }
    }

    /// Copies `source` to `file` and returns its length. All-zero chunks become holes.
    fn copy<R: Read>(
        &mut self,
        source: &mut R,
        file: &mut File,
        path: &Path,
    ) -> Result<u64, Error> {
        let write_error = |e: io::Error| Error::io(format!("write {}", path.display()), e);
        let mut total = 0;
        let mut hole = false;
        loop {
            let count = source.read(&mut self.buffer).map_err(to_archive_error)?;
            if count == 0 {
                break;
            }
            let bytes = &self.buffer[..count];
            hole = bytes.iter().all(|byte| *byte == 0);
            if hole {
                file.seek(SeekFrom::Current(count as i64)).map_err(write_error)?;
            } else {
                file.write_all(bytes).map_err(write_error)?;
            }
            total += count as u64;
        }
        if hole {
            let end = file.stream_position().map_err(write_error)?;
            file.set_len(end).map_err(write_error)?;
        }
        Ok(total)
    }

    /// Writes each extent of a sparse file at its offset.
    fn copy_extents<R: Read>(
        &mut self,
        entry: &mut tar::Entry<'_, R>,
        sparse: &SparseFile,
        file: &mut File,
        path: &Path,
    ) -> Result<(), Error> {
        let write_error = |e: io::Error| Error::io(format!("write {}", path.display()), e);
        self.count_bytes(sparse.size)?;
        for (offset, length) in sparse.read_extents(entry).map_err(to_archive_error)? {
            file.seek(SeekFrom::Start(offset)).map_err(write_error)?;
            if self.copy(&mut entry.by_ref().take(length), file, path)? != length {
                return Err(to_archive_error(io::ErrorKind::UnexpectedEof.into()));
            }
        }
        file.set_len(sparse.size).map_err(write_error)
    }

    /// Sets the owner first, since chown clears setuid bits and capabilities, then the mode and
    /// xattrs.
    fn set_attributes<R: Read>(
        &self,
        entry: &tar::Entry<'_, R>,
        fd: &impl AsFd,
        path: &Path,
    ) -> Result<(), Error> {
        let mode = entry.header().mode().map_err(to_archive_error)? & 0o7777;
        if self.unpack_mode == UnpackMode::Plain {
            return fs::fchmod(fd, Mode::from_raw_mode(mode & 0o700 | 0o600))
                .map_err(|e| build_path_error(path, "set the mode of", e));
        }
        if self.is_root {
            let (uid, gid) = parse_owner(entry)?;
            ignore_unmapped_id(fs::fchown(fd, Some(uid), Some(gid)))
                .map_err(|e| build_path_error(path, "set the owner of", e))?;
        }
        fs::fchmod(fd, Mode::from_raw_mode(mode))
            .map_err(|e| build_path_error(path, "set the mode of", e))?;
        for (attribute, value) in self.pax.filter_by_prefix("SCHILY.xattr.") {
            let is_acl = attribute.starts_with(b"system.posix_acl_");
            // Skip attributes that affect the host, such as `trusted.overlay.redirect` and
            // `security.selinux`.
            if attribute != b"security.capability" && !is_acl && !is_user_xattr(attribute) {
                continue;
            }
            if value.len() > MAX_XATTR_BYTES {
                return Err(Error::Invalid(format!(
                    "archive entry {path:?} has an oversized extended attribute ({} bytes)",
                    value.len()
                )));
            }
            match fs::fsetxattr(fd, OsStr::from_bytes(attribute), value, XattrFlags::empty()) {
                Ok(()) => {}
                // A file system without attributes, or no privilege for file capabilities: the file
                // works without them.
                Err(Errno::NOTSUP | Errno::PERM) => {
                    tracing::debug!(
                        path = %path.display(),
                        "an extended attribute could not be set"
                    )
                }
                // The ACL names a user that this user namespace does not map.
                Err(Errno::INVAL) if is_acl => {
                    tracing::debug!(path = %path.display(), "an ACL could not be set")
                }
                Err(e) => return Err(build_path_error(path, "set an attribute of", e)),
            }
        }
        Ok(())
    }

    fn set_mtime<R: Read>(
        &self,
        entry: &tar::Entry<'_, R>,
        parent: &OwnedFd,
        name: &OsStr,
    ) -> Result<(), Error> {
        let times = to_timestamps(entry.header().mtime().unwrap_or(0));
        fs::utimensat(parent, name, &times, AtFlags::SYMLINK_NOFOLLOW)
            .map_err(|e| build_path_error(Path::new(name), "set the time of", e))
    }

    fn finish(&mut self) -> Result<(), Error> {
        for (path, time) in std::mem::take(&mut self.directory_times) {
            let fd = match self.root.open_dir(&path) {
                Ok(fd) => fd,
                // Replaced by a later entry.
                Err(_) => continue,
            };
            fs::futimens(&fd, &to_timestamps(time))
                .map_err(|e| build_path_error(&path, "set the time of", e))?;
        }
        Ok(())
    }
}

fn is_device_zero(header: &tar::Header) -> bool {
    matches!((header.device_major(), header.device_minor()), (Ok(Some(0)), Ok(Some(0))))
}

fn to_timestamps(seconds: u64) -> Timestamps {
    let time = Timespec { tv_sec: i64::try_from(seconds).unwrap_or(0), tv_nsec: 0 };
    Timestamps { last_access: time, last_modification: time }
}

fn parse_owner<R: Read>(entry: &tar::Entry<'_, R>) -> Result<(Uid, Gid), Error> {
    let narrow = |id: u64| {
        u32::try_from(id)
            .ok()
            // To chown, -1 means "unchanged", which leaves the file with root.
            .map(|id| if id == u32::MAX { 0 } else { id })
            .ok_or_else(|| Error::Invalid(format!("invalid owner ID {id} in the archive")))
    };
    let uid = narrow(entry.header().uid().map_err(to_archive_error)?)?;
    let gid = narrow(entry.header().gid().map_err(to_archive_error)?)?;
    Ok((Uid::from_raw(uid), Gid::from_raw(gid)))
}

fn parse_link_target<R: Read>(
    entry: &tar::Entry<'_, R>,
    pax: &PaxRecords,
    path: &Path,
) -> Result<OsString, Error> {
    let name = pax
        .get("linkpath")
        .map(std::borrow::Cow::Borrowed)
        .or_else(|| entry.link_name_bytes())
        .ok_or_else(|| Error::Invalid(format!("archive link {path:?} has no target")))?;
    if name.is_empty() || name.contains(&0) || name.len() > crate::limits::MAX_PATH_BYTES {
        return Err(Error::Invalid(format!("archive link {path:?} has an invalid target")));
    }
    Ok(OsString::from_vec(name.into_owned()))
}

/// Returns whether this is a `user.` xattr that overlayfs does not interpret.
pub fn is_user_xattr(attribute: &[u8]) -> bool {
    attribute.starts_with(b"user.") && !attribute.starts_with(b"user.overlay.")
}

/// Ignores the `EINVAL` from chown for IDs unmapped in this user namespace. Such files stay owned
/// by root.
///
/// # Errors
///
/// Passes through any other error.
pub fn ignore_unmapped_id(chown_result: Result<(), Errno>) -> Result<(), Errno> {
    match chown_result {
        Err(Errno::INVAL) => Ok(()),
        result => result,
    }
}

/// Returns whether the file is an overlayfs whiteout: character device 0:0.
pub fn is_whiteout(stat: &fs::Stat) -> bool {
    FileType::from_raw_mode(stat.st_mode).is_char_device() && stat.st_rdev == 0
}
