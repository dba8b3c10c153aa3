//! Owner-only storage for keys, certificates and credentials.
//!
//! Files have mode 0600 and directories have mode 0700.

use std::{
    fs::{self, DirBuilder, Permissions},
    io::{self, ErrorKind},
    os::unix::fs::{DirBuilderExt, PermissionsExt},
    path::Path,
};

use crate::atomic::{Durability, sync_directory, write_atomic};

/// Durably creates a directory and any missing parents, or restricts the mode of an existing one.
pub fn make_directory(path: &Path) -> io::Result<()> {
    let path = &std::path::absolute(path)?;
    let missing = path.ancestors().take_while(|directory| !directory.exists()).count();
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    path.ancestors().skip(1).take(missing).try_for_each(sync_directory)?;
    fs::set_permissions(path, Permissions::from_mode(0o700))
}

/// Reads a file, or returns `None` if it does not exist.
///
/// # Errors
///
/// Fails if the file is unreadable or not UTF-8.
pub fn read(path: &Path) -> io::Result<Option<String>> {
    match fs::read_to_string(path) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Atomically and durably replaces a file.
///
/// # Errors
///
/// See [`write_atomic`].
pub fn write(path: &Path, text: &str) -> io::Result<()> {
    write_atomic(path, text.as_bytes(), 0o600, Durability::Synced)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_private_and_fully_replaced() {
        let parent = tempfile::tempdir().unwrap();
        let directory = parent.path().join("a/b");
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        make_directory(&directory).unwrap();
        fs::set_permissions(&directory, Permissions::from_mode(0o755)).unwrap();
        make_directory(&directory).unwrap();
        assert_eq!(mode(&directory), 0o700);

        // The names differ only in their extension.
        let key = directory.join("node.key");
        let certificate = directory.join("node.crt");
        assert_eq!(read(&key).unwrap(), None);
        for text in ["old and long", "new"] {
            write(&key, text).unwrap();
            write(&certificate, "other").unwrap();
            assert_eq!(read(&key).unwrap().as_deref(), Some(text));
        }
        assert_eq!(mode(&key), 0o600);
        assert_eq!(fs::read_dir(&directory).unwrap().count(), 2);
    }
}
