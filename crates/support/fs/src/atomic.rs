//! Atomic file replacement.

use std::{
    fs::{File, Permissions},
    io::{self, ErrorKind, Write},
    os::unix::fs::{OpenOptionsExt, PermissionsExt},
    path::Path,
};

/// Whether a write must survive a power loss.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// The file and its directory entry are flushed to disk before the call returns.
    Synced,
    /// Nothing is flushed. After a power loss the file may be stale, truncated or missing.
    Unsynced,
}

/// Creates or replaces `path` so that readers see either the old or the new contents.
///
/// The file gets exactly `mode`, regardless of the umask. A symbolic link at `path` is replaced,
/// not followed. A crash can leave a `.tmp*` file behind in the same directory.
///
/// # Errors
///
/// Returns the underlying OS error. `path` is unchanged unless only the final directory sync
/// failed.
pub fn write_atomic(
    path: &Path,
    contents: &[u8],
    mode: u32,
    durability: Durability,
) -> io::Result<()> {
    let directory =
        path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    // `tempfile_in` would wrap errors, which hides `raw_os_error` from callers.
    let create = |path: &Path| File::options().write(true).create_new(true).mode(0o600).open(path);
    let (mut file, temporary) = tempfile::Builder::new().make_in(directory, create)?.into_parts();
    file.write_all(contents)?;
    file.set_permissions(Permissions::from_mode(mode))?;
    if durability == Durability::Synced {
        file.sync_all()?;
    }
    // Executing a file that is still open for writing fails with ETXTBSY.
    drop(file);
    temporary.persist(path)?;
    match durability {
        Durability::Synced => sync_directory(directory),
        Durability::Unsynced => Ok(()),
    }
}

pub(crate) fn sync_directory(path: &Path) -> io::Result<()> {
    // A writable directory may be unreadable, and some filesystems cannot sync directories.
    match File::open(path).and_then(|directory| directory.sync_all()) {
        Err(error)
            if matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::InvalidInput) =>
        {
            Ok(())
        }
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::symlink};

    use super::*;

    #[test]
    fn replaces_contents_and_mode() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        for (contents, mode, durability) in
            [("old and long", 0o400, Durability::Synced), ("new", 0o666, Durability::Unsynced)]
        {
            write_atomic(&path, contents.as_bytes(), mode, durability).unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), contents);
            assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, mode);
        }
        assert_eq!(fs::read_dir(&directory).unwrap().count(), 1);
    }

    #[test]
    fn does_not_follow_symlinks() {
        let directory = tempfile::tempdir().unwrap();
        let link = directory.path().join("link");
        let target = directory.path().join("target");
        fs::write(&target, "old").unwrap();
        symlink(&target, &link).unwrap();
        write_atomic(&link, b"new", 0o600, Durability::Unsynced).unwrap();
        assert_eq!(fs::read(&target).unwrap(), b"old");
        assert_eq!(fs::read(&link).unwrap(), b"new");
    }

    #[test]
    fn failure_removes_temporary_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("directory");
        fs::create_dir(&path).unwrap();
        let error = write_atomic(&path, b"new", 0o600, Durability::Synced).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::IsADirectory);
        assert_eq!(fs::read_dir(&directory).unwrap().count(), 1);
    }
}
