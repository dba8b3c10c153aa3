//! Updates a volume's files atomically, using upstream's layout.
//!
//! Files live in a numbered directory behind the `..data` symlink, and each top-level entry links
//! through `..data`. Swapping that symlink means that readers always see one complete version.

use std::{
    collections::BTreeSet,
    fs,
    io::{self, ErrorKind, Write},
    os::{
        fd::{AsFd, BorrowedFd, OwnedFd},
        unix::fs::{PermissionsExt, fchown, symlink},
    },
    path::{Path, PathBuf},
};

use piecework_fs::remove_tree;
use rustix::{
    fs::{CWD, Mode, OFlags, fchmod, mkdirat, openat, symlinkat},
    io::Errno,
};

use super::setup::GROUP_DIRECTORY_MODE;
use crate::resolve::volumes::VolumeFile;

const DATA_LINK: &str = "..data";
const FIRST_VERSION: &str = "..1";
const TEMP_DATA_LINK: &str = "..data_tmp";
const DIRECTORY_MODE: u32 = 0o755;
// The sticky bit, which no item can have, marks a file that is only a mount point.
const PLACEHOLDER_BIT: u32 = 0o1000;

/// Updates the volume at `path` to contain exactly `files`. Unchanged content is not rewritten.
///
/// # Errors
///
/// Fails if a filesystem operation fails. Calling it again completes the update.
pub fn write(path: &Path, files: &[VolumeFile], group: Option<u32>) -> io::Result<()> {
    match fs::create_dir(path) {
        Ok(()) => return write_first(path, files, group),
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
        Err(_) => return fs::create_dir_all(path).and_then(|()| write_first(path, files, group)),
    }
    let current = fs::read_link(path.join(DATA_LINK)).ok();
    if current.as_ref().is_some_and(|current| is_up_to_date(&path.join(current), files, group)) {
        // An interrupted write or a full disk may have left links missing.
        return sync_links(path, files);
    }
    let version = current
        .as_deref()
        .and_then(Path::to_str)
        .and_then(|name| name.strip_prefix("..")?.parse::<u64>().ok())
        .unwrap_or(0)
        + 1;
    let name = format!("..{version}");
    let new = path.join(&name);
    // Remove leftovers of an interrupted write.
    remove(&new)?;
    write_version(CWD, &new, files, group)?;
    remove(&path.join(TEMP_DATA_LINK))?;
    symlink(&name, path.join(TEMP_DATA_LINK))?;
    fs::rename(path.join(TEMP_DATA_LINK), path.join(DATA_LINK))?;
    sync_links(path, files)?;
    for entry in fs::read_dir(path)? {
        let entry = entry?.file_name();
        let text = entry.to_string_lossy();
        if text.starts_with("..") && text != DATA_LINK && *text != name {
            remove(&path.join(&entry))?;
        }
    }
    Ok(())
}

/// Writes the first version of a new volume. `DATA_LINK` is created last, so an interrupted write
/// is redone.
fn write_first(path: &Path, files: &[VolumeFile], group: Option<u32>) -> io::Result<()> {
    let volume = open_directory(CWD, path, group)?;
    write_version(volume.as_fd(), Path::new(FIRST_VERSION), files, group)?;
    for name in list_top_level_entries(files) {
        symlinkat(Path::new(DATA_LINK).join(&name), &volume, &name)?;
    }
    Ok(symlinkat(FIRST_VERSION, &volume, DATA_LINK)?)
}

/// Creates a version directory with the files.
fn write_version(
    parent: BorrowedFd<'_>,
    name: &Path,
    files: &[VolumeFile],
    group: Option<u32>,
) -> io::Result<()> {
    mkdirat(parent, name, Mode::RWXU)?;
    let version = open_directory(parent, name, group)?;
    files.iter().try_for_each(|file| write_file(version.as_fd(), file, group))
}

/// Reads a file from the current version.
pub fn read(path: &Path, file: &str) -> Option<Vec<u8>> {
    fs::read(path.join(DATA_LINK).join(file)).ok()
}

/// Returns the names of the volumes under `volumes` that have been written.
pub fn list_written(volumes: &Path) -> BTreeSet<String> {
    let entries = fs::read_dir(volumes).into_iter().flatten().flatten();
    entries
        .filter(|entry| entry.path().join(DATA_LINK).exists())
        .filter_map(|entry| entry.file_name().into_string().ok())
        .collect()
}

/// Creates an empty file to mount over. It does not count as a change of the volume's content.
pub(super) fn create_placeholder(path: &Path) -> io::Result<()> {
    fs::File::create(path)?.set_permissions(fs::Permissions::from_mode(PLACEHOLDER_BIT | 0o644))
}

pub(super) fn create_directory(path: &Path, group: Option<u32>) -> io::Result<()> {
    fs::create_dir_all(path)?;
    open_directory(CWD, path, group).map(drop)
}

/// Opens a new directory and sets its mode and group.
fn open_directory(parent: BorrowedFd<'_>, name: &Path, group: Option<u32>) -> io::Result<OwnedFd> {
    let directory = openat(parent, name, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
    fchmod(
        &directory,
        Mode::from(if group.is_some() { GROUP_DIRECTORY_MODE } else { DIRECTORY_MODE }),
    )?;
    if group.is_some() {
        fchown(&directory, None, group)?;
    }
    Ok(directory)
}

fn compute_mode(file: &VolumeFile, group: Option<u32>) -> u32 {
    file.mode | if group.is_some() { 0o040 } else { 0 }
}

fn is_up_to_date(directory: &Path, files: &[VolumeFile], group: Option<u32>) -> bool {
    let is_unchanged = |file: &VolumeFile| {
        let path = directory.join(&file.path);
        let existing = fs::metadata(&path).map(|metadata| metadata.permissions().mode() & 0o777);
        existing.is_ok_and(|existing| existing == compute_mode(file, group))
            && fs::read(&path).is_ok_and(|content| content == file.content)
    };
    count_files(directory).is_ok_and(|count| count == files.len()) && files.iter().all(is_unchanged)
}

fn count_files(directory: &Path) -> io::Result<usize> {
    let mut total = 0;
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        total += if entry.file_type()?.is_dir() {
            count_files(&entry.path())?
        } else {
            usize::from(entry.metadata()?.permissions().mode() & PLACEHOLDER_BIT == 0)
        };
    }
    Ok(total)
}

fn write_file(directory: BorrowedFd<'_>, file: &VolumeFile, group: Option<u32>) -> io::Result<()> {
    let mut parent = PathBuf::new();
    for part in file.path.parent().into_iter().flat_map(Path::components) {
        parent.push(part);
        match mkdirat(directory, &parent, Mode::RWXU) {
            Ok(()) => drop(open_directory(directory, &parent, group)?),
            Err(Errno::EXIST) => {}
            Err(error) => return Err(error.into()),
        }
    }
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    let mut handle = fs::File::from(openat(directory, &file.path, flags, Mode::RUSR | Mode::WUSR)?);
    handle.write_all(&file.content)?;
    if group.is_some() {
        fchown(&handle, None, group)?;
    }
    if file.owner.is_some() {
        match fchown(&handle, file.owner, None) {
            // In rootless mode the UID may be unmapped. The container start reports that.
            Err(error) if error.kind() == ErrorKind::InvalidInput => {}
            result => result?,
        }
    }
    // Set the mode last, because `chown` may clear bits.
    handle.set_permissions(fs::Permissions::from_mode(compute_mode(file, group)))
}

fn list_top_level_entries(files: &[VolumeFile]) -> BTreeSet<PathBuf> {
    files
        .iter()
        .filter_map(|file| file.path.components().next())
        .map(|first| PathBuf::from(first.as_os_str()))
        .collect()
}

/// Creates a symlink for each top-level entry and removes stale ones. Other entries are mount
/// points (`mount_points`).
fn sync_links(path: &Path, files: &[VolumeFile]) -> io::Result<()> {
    let desired = list_top_level_entries(files);
    for name in &desired {
        match symlink(Path::new(DATA_LINK).join(name), path.join(name)) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            outcome => outcome?,
        }
    }
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        let name = PathBuf::from(entry.file_name());
        if entry.file_type()?.is_symlink()
            && !name.to_string_lossy().starts_with("..")
            && !desired.contains(&name)
        {
            remove(&path.join(&name))?;
        }
    }
    Ok(())
}

fn remove(path: &Path) -> io::Result<()> {
    match fs::symlink_metadata(path) {
        Ok(existing) if existing.is_dir() => remove_tree(path),
        Ok(_) => fs::remove_file(path),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn file(path: &str, content: &str) -> VolumeFile {
        VolumeFile { path: path.into(), content: content.into(), mode: 0o440, owner: None }
    }

    #[test]
    fn replaces_versions_atomically() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("u/v");
        let names = || {
            let mut names: Vec<String> = fs::read_dir(&path)
                .unwrap()
                .map(|entry| entry.unwrap().file_name().into_string().unwrap())
                .collect();
            names.sort();
            names.join(" ")
        };
        write(&path, &[file("a", "1"), file("d/b", "2")], None).unwrap();
        assert_eq!(names(), "..1 ..data a d");
        assert_eq!(
            (
                fs::read_to_string(path.join("a")).unwrap(),
                fs::read_to_string(path.join("d/b")).unwrap()
            ),
            ("1".into(), "2".into())
        );
        assert_eq!(fs::metadata(path.join("a")).unwrap().permissions().mode() & 0o777, 0o440);
        assert_eq!(read(&path, "a").unwrap(), b"1");
        // An open file keeps its old content across an update.
        let open = fs::File::open(path.join("a")).unwrap();
        write(&path, &[file("a", "1"), file("d/b", "2")], None).unwrap();
        assert_eq!(names(), "..1 ..data a d", "nothing changed");
        write(&path, &[file("a", "one"), file("c", "3")], None).unwrap();
        assert_eq!(names(), "..2 ..data a c");
        assert_eq!(fs::read_to_string(path.join("a")).unwrap(), "one");
        assert_eq!(io::read_to_string(open).unwrap(), "1");
        write(&path, &[], None).unwrap();
        assert_eq!(names(), "..3 ..data");
    }

    #[test]
    fn recovers_from_interrupted_write() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("v");
        write(&path, &[file("a", "1")], None).unwrap();
        fs::create_dir(path.join("..2")).unwrap();
        fs::write(path.join("..2/half"), "x").unwrap();
        symlink("..2", path.join("..data_tmp")).unwrap();
        write(&path, &[file("a", "2")], None).unwrap();
        assert_eq!(fs::read_to_string(path.join("a")).unwrap(), "2");
        assert!(
            !path.join("..2/half").exists()
                && !path.join("..data_tmp").exists()
                && !path.join("..1").exists()
        );
    }
}
