//! Saves and copies directory trees as tar archives, with their links, modes and owners.

use std::{
    collections::BTreeMap,
    ffi::OsStr,
    fs::{self, File},
    io::{self, BufReader, BufWriter, ErrorKind, Read, Seek, Write},
    os::{
        fd::AsRawFd,
        unix::fs::{MetadataExt, OpenOptionsExt},
    },
    path::{Path, PathBuf},
};

use rustix::{
    fs::{OFlags, syncfs},
    process::{getegid, geteuid},
};
use tar::{Archive, Builder, EntryType, Header};

use crate::{convert_walk_error, walk_tree};

/// Writes the entries of `root` that `is_wanted` selects to an unnamed file in `scratch`, and
/// returns that at its start. The tree may be in use. Sockets, pipes and devices are left out.
pub fn pack_tree(
    root: &Path,
    scratch: &Path,
    is_wanted: impl Fn(&OsStr) -> bool,
) -> io::Result<File> {
    let root = root.canonicalize()?;
    let mut archive = Builder::new(BufWriter::new(tempfile::tempfile_in(scratch)?));
    let mut links = BTreeMap::new();
    let entries = walk_tree(&root).min_depth(1).into_iter();
    for entry in entries.filter_entry(|entry| entry.depth() != 1 || is_wanted(entry.file_name())) {
        let appended = entry.map_err(convert_walk_error).and_then(|entry| {
            append(&mut archive, &root, entry.path(), &mut links).map_err(|error| {
                io::Error::new(error.kind(), format!("{}: {error}", entry.path().display()))
            })
        });
        match appended {
            // A program has deleted it since it was listed.
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            appended => appended?,
        }
    }
    let mut file = archive.into_inner()?.into_inner()?;
    file.rewind().map(|()| file)
}

/// `links` has the first name of each file that has several.
fn append(
    archive: &mut Builder<impl Write>,
    root: &Path,
    path: &Path,
    links: &mut BTreeMap<(u64, u64), PathBuf>,
) -> io::Result<()> {
    let name = path.strip_prefix(root).unwrap_or(path);
    let mut metadata = path.symlink_metadata()?;
    let flags = (OFlags::NOFOLLOW | OFlags::NONBLOCK).bits().cast_signed();
    let open = || File::options().read(true).custom_flags(flags).open(path);
    let file = metadata.is_file().then(open).transpose()?;
    if let Some(file) = &file {
        // A container can replace a parent with a link to files that it must not get back.
        let opened = fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd()));
        if !opened.is_ok_and(|opened| opened.starts_with(root)) {
            return Err(io::Error::other("it was moved while it was being read; try again"));
        }
        metadata = file.metadata()?;
    }
    let mut header = Header::new_gnu();
    header.set_metadata(&metadata);
    header.set_size(0);
    // The user's own files are root's in the user namespace, in which they may be unpacked.
    if metadata.uid() == geteuid().as_raw() && !geteuid().is_root() {
        header.set_uid(0);
        header.set_gid(if metadata.gid() == getegid().as_raw() { 0 } else { header.gid()? });
    }
    let inode = (metadata.dev(), metadata.ino());
    match (file, links.get(&inode).filter(|_| metadata.nlink() > 1)) {
        (Some(_), Some(first)) => {
            header.set_entry_type(EntryType::Link);
            archive.append_link(&mut header, name, first)
        }
        (Some(file), None) => {
            links.extend((metadata.nlink() > 1).then(|| (inode, name.to_owned())));
            header.set_size(metadata.len());
            let mut contents = file.take(metadata.len());
            archive.append_data(&mut header, name, &mut contents)?;
            match contents.limit() {
                0 => Ok(()),
                _ => Err(io::Error::other("it shrank while it was being read; try again")),
            }
        }
        _ if metadata.is_symlink() => archive.append_link(&mut header, name, path.read_link()?),
        _ if metadata.is_dir() => archive.append_data(&mut header, name, io::empty()),
        _ => Ok(()),
    }
}

/// Durably unpacks a file from [`pack_tree`] into a new directory in `parent`, which is removed on
/// drop. The files belong to the caller, unless that is root and `keeps_owners` is set.
pub fn unpack_tree(file: File, parent: &Path, keeps_owners: bool) -> io::Result<tempfile::TempDir> {
    crate::private::make_directory(parent)?;
    let target = tempfile::tempdir_in(parent)?;
    let mut archive = Archive::new(BufReader::new(file));
    archive.set_preserve_permissions(true);
    archive.set_preserve_ownerships(keeps_owners && geteuid().is_root());
    archive.unpack(target.path())?;
    syncfs(File::open(target.path())?)?;
    Ok(target)
}

/// Copies the entries of `from` that `is_wanted` selects to the new directory `to`, which appears
/// only when it is whole. The copy belongs to the caller, as a network filesystem may require.
pub fn copy_tree(from: &Path, to: &Path, is_wanted: impl Fn(&OsStr) -> bool) -> io::Result<()> {
    let packed = pack_tree(from, &from.with_file_name(""), is_wanted)?;
    let parent = to.with_file_name("");
    let copy = unpack_tree(packed, &parent, false)?;
    fs::rename(copy.path(), to)?;
    crate::atomic::sync_directory(&parent)
}

#[cfg(test)]
mod tests {
    use std::os::unix::{
        fs::{PermissionsExt, lchown, symlink},
        net::UnixListener,
    };

    use super::*;

    #[test]
    fn a_copy_has_links_modes_and_empty_directories() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name);
        for name in ["from/a/empty", "from/unwanted"] {
            fs::create_dir_all(path(name)).unwrap();
        }
        fs::write(path("from/a/file"), "text").unwrap();
        fs::set_permissions(path("from/a/file"), fs::Permissions::from_mode(0o751)).unwrap();
        fs::hard_link(path("from/a/file"), path("from/a/same")).unwrap();
        symlink("/missing", path("from/a/link")).unwrap();
        let _socket = UnixListener::bind(path("from/a/socket")).unwrap();

        copy_tree(&path("from"), &path("new/to"), |name| name != "unwanted").unwrap();
        assert_eq!(fs::read_to_string(path("new/to/a/same")).unwrap(), "text");
        let file = path("new/to/a/file").metadata().unwrap();
        assert_eq!((file.mode() & 0o777, file.nlink()), (0o751, 2));
        assert_eq!(path("new/to/a/link").read_link().unwrap(), Path::new("/missing"));
        assert!(path("new/to/a/empty").is_dir() && !path("new/to/unwanted").exists());
        assert_eq!(fs::read_dir(path("new")).unwrap().count(), 1);
    }

    #[test]
    fn root_gets_the_owners_back() {
        let root = tempfile::tempdir().unwrap();
        let file = root.path().join("file");
        fs::write(&file, "").unwrap();
        // This fails for other users, whose files stay their own.
        let _ = lchown(&file, Some(1234), None);
        let packed = pack_tree(root.path(), root.path(), |_| true).unwrap();
        let copy = unpack_tree(packed, root.path(), true).unwrap();
        let read_owner = |path: &Path| path.metadata().unwrap().uid();
        assert_eq!(read_owner(&copy.path().join("file")), read_owner(&file));
    }
}
