//! Files that only their owner reads: keys, certificates, access.
//!
//! In: paths and texts. Out: files of mode 0600 in directories of mode 0700. Never: half a text under the file's name.

use std::{
    fs::{self, DirBuilder, Permissions},
    io::{self, ErrorKind},
    os::unix::fs::{DirBuilderExt, PermissionsExt},
    path::Path,
};

use crate::atomic::{Durability, sync_directory, write_atomic};

/// Makes the directory and what is missing above it, or narrows the mode of one that is there. What was made is on the disk.
pub fn make_directory(path: &Path) -> io::Result<()> {
    let path = &std::path::absolute(path)?;
    let missing = path.ancestors().take_while(|directory| !directory.exists()).count();
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    path.ancestors().skip(1).take(missing).try_for_each(sync_directory)?;
    fs::set_permissions(path, Permissions::from_mode(0o700))
}

/// The text of a file; None when there is none.
pub fn read(path: &Path) -> io::Result<Option<String>> {
    match fs::read_to_string(path) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Replaces the file as a whole: readers see the old text or the new one. Afterwards the new one is on the disk.
pub fn write(path: &Path, text: &str) -> io::Result<()> {
    write_atomic(path, text.as_bytes(), 0o600, Durability::Synced)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_private_and_replaced_as_a_whole() {
        let parent = tempfile::tempdir().unwrap();
        let directory = parent.path().join("a/b");
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        make_directory(&directory).unwrap();
        fs::set_permissions(&directory, Permissions::from_mode(0o755)).unwrap();
        make_directory(&directory).unwrap();
        assert_eq!(mode(&directory), 0o700);

        // Two names that differ in what looks like an extension only.
        let (key, certificate) = (directory.join("node.key"), directory.join("node.crt"));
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
